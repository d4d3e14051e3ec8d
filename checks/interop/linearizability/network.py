"""Partitions between processes on the loopback interface, without root.

Each controller is behind a proxy. Nodes learn the leader's address from each other, so all of them use the same proxy,
and the proxy has to ask the kernel which process has opened a connection.
"""

import contextlib
import os
import pathlib
import socket
import struct
import threading

from harness.proxy import Proxy

# From linux/netlink.h, linux/sock_diag.h and linux/inet_diag.h.
_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST = 4, 20, 1
_HEADER_BYTES, _INODE_OFFSET = 16, 68
_ANY = 0xFFFFFFFF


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
            inode = _socket_inode(*ports)
            if not inode:
                # The client has closed it, so its origin is unknown. Its last data must not leak through.
                return True
            self._is_from_isolated[ports] = any(_has_socket(server, inode) for server in self._isolated)
        return self._is_from_isolated[ports] != (target in self._isolated)


def _socket_inode(local_port, remote_port):
    """The inode of an open TCP socket on the loopback interface, or 0; see sock_diag(7).

    /proc/net/tcp has the same, but with many sockets it is so slow that new connections time out, and are repeated.
    """
    loopback = socket.inet_aton("127.0.0.1").ljust(16, b"\0")
    request = struct.pack("=BBxxI", socket.AF_INET, socket.IPPROTO_TCP, _ANY)
    request += struct.pack("!HH", local_port, remote_port) + 2 * loopback + struct.pack("=III", 0, _ANY, _ANY)
    header = struct.pack("=IHHII", _HEADER_BYTES + len(request), _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST, 0, 0)

    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(header + request)
        response = kernel.recv(4096)
    _, kind = struct.unpack_from("=IH", response)
    return struct.unpack_from("=I", response, _HEADER_BYTES + _INODE_OFFSET)[0] if kind == _SOCK_DIAG_BY_FAMILY else 0


def _has_socket(server, inode):
    with contextlib.suppress(OSError):
        for descriptor in pathlib.Path(f"/proc/{server.process.pid}/fd").iterdir():
            with contextlib.suppress(OSError):
                if os.readlink(descriptor) == f"socket:[{inode}]":
                    return True
    return False
