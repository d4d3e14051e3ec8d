"""Forwards IP packets between TUN devices, with delay, loss and limited bandwidth.

A delaying TCP proxy would hide slow start and retransmissions, and not every kernel has netem. This program delays the
packets themselves. It is a separate process, so that the benchmark's threads cannot stall it.

Each argument is ADDRESS=DESCRIPTOR. Each line of the standard input describes a link in JSON, and is acknowledged with
an empty line. The program exits when its standard input closes.
"""

import contextlib
import heapq
import itertools
import json
import os
import pathlib
import random
import select
import socket
import sys
import time

# A bottleneck drops the packets that would have to wait longer.
MAX_QUEUE_S = 0.1
MTU = 1500


class Link:
    """One direction of a link. All its packets share the bandwidth."""

    def __init__(self, delay_s=0, mbit=None, loss=0):
        self.delay_s = delay_s
        self.seconds_per_byte = 8 / (mbit * 1e6) if mbit else 0
        self.loss = loss
        self.busy_until = 0

    def schedule(self, size, now):
        """Returns the arrival time of a packet, or None if the packet is dropped."""
        if self.busy_until - now > MAX_QUEUE_S or random.random() < self.loss:
            return None
        self.busy_until = max(self.busy_until, now) + size * self.seconds_per_byte
        return self.busy_until + self.delay_s


class Forwarder:
    def __init__(self, devices):
        self.devices = devices
        # The key is the source and the destination, as they follow each other in an IPv4 header.
        self.links = {source + destination: Link() for source in devices for destination in devices}
        self.in_flight = []
        self.sequence = itertools.count()

    def run(self):
        while True:
            timeout = max(0, self.in_flight[0][0] - time.monotonic()) if self.in_flight else None
            for source in select.select([sys.stdin, *self.devices.values()], [], [], timeout)[0]:
                if source is not sys.stdin:
                    self.receive(source)
                elif line := sys.stdin.readline():
                    self.set_link(**json.loads(line))
                    print(flush=True)
                else:
                    return
            self.deliver()

    def set_link(self, sources, destinations, **properties):
        link = Link(**properties)
        for source, destination in itertools.product(sources, destinations):
            self.links[socket.inet_aton(source) + socket.inet_aton(destination)] = link

    def receive(self, device):
        packet = os.read(device, MTU)
        link = self.links.get(packet[12:20])
        if link and (arrival := link.schedule(len(packet), time.monotonic())):
            heapq.heappush(self.in_flight, (arrival, next(self.sequence), packet))

    def deliver(self):
        now = time.monotonic()
        while self.in_flight and self.in_flight[0][0] <= now:
            _, _, packet = heapq.heappop(self.in_flight)
            os.write(self.devices[packet[16:20]], packet)


if __name__ == "__main__":
    # A real network does not slow down when the hosts are busy. With autogroups, Linux ranks sessions before processes.
    os.setsid()
    with contextlib.suppress(OSError):
        os.nice(-15)
        pathlib.Path("/proc/self/autogroup").write_text("-15")

    pairs = (argument.split("=") for argument in sys.argv[1:])
    Forwarder({socket.inet_aton(address): int(descriptor) for address, descriptor in pairs}).run()
