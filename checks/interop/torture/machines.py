"""A virtual machine for each controller: its own disk, network interface and clock, each of which can fail.

A machine is a process that sleeps in its own network and mount namespace. Its interfaces, mounts and loop devices are
removed when the process exits, however the harness ends.
"""

import contextlib
import ctypes
import fcntl
import glob
import os
import pathlib
import struct

from harness import procs
from harness.procs import Server, wait_until
from harness.steps import Failed, Skipped

DISK_MIB = 1024  # the image is sparse
PORT = 9093
_NOWHERE = "02:00:00:00:ff:ff"  # no interface has this address
_SLOW = "rate 64kbit burst 8kb latency 2s".split()
_SHUT_DOWN = 0x8004587D  # EXT4_IOC_SHUTDOWN
_SYNC_FIRST, _SYNC_NOTHING = 0, 2
_CLONE_NEWNET = 0x40000000


def command(*words):
    """Runs a system command that has to succeed."""
    code, out = procs.run([str(word) for word in words], seconds=30)
    if code != 0:
        raise Failed(f"{' '.join(map(str, words))} ended with {code}: {out.strip()}")
    return out


def faketime_library():
    """The libfaketime library, if it is installed."""
    return next(iter(glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")), None)


class Namespace:
    """A process that sleeps in its own namespaces."""

    def __init__(self, context, name):
        self.server = context.server(
            Server(name, ["unshare", "--net", "--mount", "sleep", "infinity"], context.log(name))
        )
        self.server.start()
        own = os.readlink("/proc/self/ns/mnt")

        def is_ready():
            if not self.server.alive():
                raise Skipped(f"namespaces need root: {self.server.text().strip()}")
            return os.readlink(f"/proc/{self.pid}/ns/mnt") != own

        wait_until(is_ready, 10, f"namespaces of {name}", every=0.02)

    @property
    def pid(self):
        return self.server.process.pid

    def inside(self, *words):
        """The command that runs these words in the namespaces."""
        return ["nsenter", f"--target={self.pid}", "--net", "--mount", f"--wdns={os.getcwd()}", "--", *words]

    def command(self, *words):
        return command(*self.inside(*words))


class Switch(Namespace):
    """The network that connects the machines and the clients."""

    def __init__(self, context):
        super().__init__(context, "switch")
        self.command("ip", "link", "add", "bridge", "type", "bridge")
        self.command("ip", "address", "add", "10.77.0.254/24", "dev", "bridge")
        self.command("ip", "link", "set", "bridge", "up")

    def enter(self):
        """Moves the calling thread, and no other, to this network."""
        with open(f"/proc/{self.pid}/ns/net") as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), _CLONE_NEWNET):
                raise Failed(f"setns: {os.strerror(ctypes.get_errno())}")


class Machine(Namespace):
    """The machine of the controller with this id."""

    def __init__(self, context, switch, node_id):
        super().__init__(context, f"machine-{node_id}")
        self.node_id = node_id
        self.ip = address_of(node_id)
        self.image = context.workspace / f"disk-{node_id}"
        self.home = None
        self.clock = context.workspace / f"clock-{node_id}"
        self.has_own_clock = False
        self.has_failed_disk = False
        self.may_exit = False  # whether a disk fault has allowed the controller to exit since its last start
        self.is_cut_off = False
        self.is_slow = False
        port = f"port-{node_id}"
        switch.command("ip", "link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", self.pid)
        switch.command("ip", "link", "set", port, "master", "bridge", "up")
        self.command("ip", "address", "add", f"{self.ip}/24", "dev", "eth0")
        self.command("ip", "link", "set", "eth0", "up")
        self.command("ip", "link", "set", "lo", "up")
        self.command(
            "mount", "-t", "tmpfs", "tmpfs", "/dev/shm"
        )  # libfaketime leaves files there when its process is killed

    def install(self, node):
        """Moves a formatted controller with its files to this machine."""
        self.home = node.properties.parent
        with open(self.image, "wb") as image:
            image.truncate(DISK_MIB << 20)
        command("mkfs.ext4", "-q", "-m", 0, "-d", self.home, self.image)
        self.mount()
        node.server.argv = self.inside(*node.server.argv)
        library = faketime_library()
        if library and node.kind == "quorate":  # a JVM hangs with it
            self.has_own_clock = True
            self.set_clock(0)
            node.server.env = {
                **(node.server.env or os.environ),
                "LD_PRELOAD": library,
                "FAKETIME_TIMESTAMP_FILE": str(self.clock),
                "FAKETIME_CACHE_DURATION": "1",
                "FAKETIME_DONT_FAKE_MONOTONIC": "1",
                "NO_FAKE_STAT": "1",
            }

    def path(self, path):
        """The path at which the harness finds a file of this machine."""
        return pathlib.Path(f"/proc/{self.pid}/root{path}")

    # -- disk ---------------------------------------------------------------------------------
    def mount(self):
        self.command("mount", "-o", "loop", self.image, self.home)

    def fill_disk(self):
        """Fills the disk completely, unless it has failed."""
        if self.has_failed_disk:
            return
        self.may_exit = True
        with open(self.path(self.home / "filler"), "wb") as filler:
            size, step = 0, DISK_MIB << 20
            while step >= 1024:
                try:
                    os.posix_fallocate(filler.fileno(), size, step)
                    size += step
                except OSError:
                    step //= 2

    def fail_disk(self):
        """Fails every write and sync from now on."""
        self.may_exit = True
        self._shut_down(_SYNC_FIRST)

    def lose_power(self, server):
        """Kills the server and drops its unsynced data.

        The server is paused first, because ext4 reports success for a sync that is in progress when it is shut down.
        """
        server.pause()
        self._shut_down(_SYNC_NOTHING)
        server.kill()

    def _shut_down(self, mode):
        self.has_failed_disk = True
        disk = os.open(self.path(self.home), os.O_RDONLY)
        try:
            fcntl.ioctl(disk, _SHUT_DOWN, struct.pack("I", mode))
        finally:
            os.close(disk)

    def replace_disk(self):
        """Mounts the disk again, with the synced data. No process may use it."""
        self.command("umount", self.home)
        self.mount()
        self.has_failed_disk = False

    # -- network ------------------------------------------------------------------------------
    def drop_packets_to(self, others):
        """Drops all packets from this machine to the others."""
        self.is_cut_off = True
        for other in others:
            self.command("ip", "neighbour", "replace", other.ip, "lladdr", _NOWHERE, "dev", "eth0", "nud", "permanent")

    def slow_down(self):
        """Limits this machine to sending 8 KB a second."""
        self.is_slow = True
        self.command("tc", "qdisc", "replace", "dev", "eth0", "root", "tbf", *_SLOW)

    def heal_network(self):
        if self.is_cut_off:
            self.command("ip", "neighbour", "flush", "dev", "eth0", "nud", "permanent")
        if self.is_slow:
            self.command("tc", "qdisc", "delete", "dev", "eth0", "root")
        self.is_cut_off = self.is_slow = False

    # -- clock --------------------------------------------------------------------------------
    def set_clock(self, seconds):
        """Sets the clock to so many seconds after the real time."""
        new = self.clock.with_suffix(".new")
        new.write_text(f"{seconds:+d}\n")
        new.rename(self.clock)

    def heal(self, server):
        """Ends all faults of this machine except a wrong clock, and resumes the server."""
        self.heal_network()
        if self.has_failed_disk:
            server.kill()
            self.replace_disk()
        with contextlib.suppress(FileNotFoundError):
            self.path(self.home / "filler").unlink()
        server.resume()


def address_of(node_id):
    return f"10.77.0.{node_id}"
