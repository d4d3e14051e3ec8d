"""A TCP proxy in front of a server, like a sidecar."""

import contextlib
import socket
import threading

from .procs import free_ports


class Proxy:
    """Accepts connections at `address`, and forwards them to `target`. Both are free ports.

    Before it forwards data or a close, it calls `wait_for_link` with the ports of the client and the proxy.
    """

    def __init__(self, wait_for_link=lambda ports: None):
        self._wait_for_link = wait_for_link
        port = free_ports(2)
        self._ports = port, port + 1
        self.address, self.target = (f"127.0.0.1:{port}" for port in self._ports)
        self.accepted_count = 0
        self._listener = None
        self._sockets = []

    def listen(self):
        self._listener = socket.create_server(("127.0.0.1", self._ports[0]))
        threading.Thread(target=self._accept, args=[self._listener], daemon=True).start()
        return self

    def close_listener(self):
        _close(self._listener)

    def close_connections(self):
        sockets, self._sockets = self._sockets, []
        for one in sockets:
            _close(one)

    def _accept(self, listener):
        with contextlib.suppress(OSError):
            while True:
                client, (_, client_port) = listener.accept()
                self.accepted_count += 1
                self._connect(client, client_port)

    def _connect(self, client, client_port):
        try:
            server = socket.create_connection(("127.0.0.1", self._ports[1]))
        except OSError:
            return _close(client)

        self._sockets += [client, server]

        def wait_for_link():
            return self._wait_for_link((client_port, self._ports[0]))

        for ends in ((client, server), (server, client)):
            threading.Thread(target=_forward, args=[*ends, wait_for_link], daemon=True).start()


def _forward(source, sink, wait_for_link):
    with contextlib.suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(1 << 16):
            wait_for_link()
            sink.sendall(data)
    wait_for_link()
    _close(source)
    _close(sink)


def _close(one):
    """Only a shutdown wakes the thread that waits on the socket."""
    with contextlib.suppress(OSError):
        one.shutdown(socket.SHUT_RDWR)
    one.close()
