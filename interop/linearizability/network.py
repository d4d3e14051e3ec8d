"""Partitions between processes on the loopback interface, without root.

Each controller is behind a proxy. Nodes learn the leader's address from each other, so all of them use the same proxy,
and the proxy has to find out in /proc which process has opened a connection.
"""

import contextlib
import os
import pathlib
import threading

from harness.proxy import Proxy


class Network:
    """The proxies, and the processes that are cut off from all others."""

    def __init__(self):
        self._proxies = []
        self._partition = None

    def add_proxy(self, find_server):
        """Returns a proxy that listens. `find_server()` returns the `Server` behind it."""

        def wait_for_link(ports):
            # The data arrives when the partition ends, as with TCP's retransmissions.
            while (partition := self._partition) and partition.cuts(find_server(), ports):
                partition.ended.wait()

        self._proxies.append(Proxy(wait_for_link).listen())
        return self._proxies[-1]

    @contextlib.contextmanager
    def partition(self, *servers):
        """In this block, the servers reach each other, but no other controller or worker. Clients reach all workers."""
        partition = self._partition = _Partition(servers)
        try:
            yield
        finally:
            self._partition = None
            partition.ended.set()

    def close(self):
        for proxy in self._proxies:
            proxy.close_listener()
            proxy.close_connections()


class _Partition:
    def __init__(self, isolated):
        self.ended = threading.Event()
        self._isolated = isolated
        self._is_from_isolated = {}

    def cuts(self, target, ports):
        """Whether the connection with these ports of the client and the proxy crosses the partition."""
        if ports not in self._is_from_isolated:
            # The list of sockets can miss one while others open and close.
            inode = _socket_inode(*ports) or _socket_inode(*ports)
            if not inode:
                return True
            self._is_from_isolated[ports] = any(_has_socket(server, inode) for server in self._isolated)
        return self._is_from_isolated[ports] != (target in self._isolated)


def _socket_inode(local_port, remote_port):
    """The inode of an open TCP socket, or 0."""
    local, remote = f":{local_port:04X}", f":{remote_port:04X}"
    with open("/proc/net/tcp") as sockets:
        for line in sockets:
            if local in line and (words := line.split())[1].endswith(local) and words[2].endswith(remote):
                return int(words[9])
    return 0


def _has_socket(server, inode):
    with contextlib.suppress(OSError):
        for descriptor in pathlib.Path(f"/proc/{server.process.pid}/fd").iterdir():
            with contextlib.suppress(OSError):
                if os.readlink(descriptor) == f"socket:[{inode}]":
                    return True
    return False
