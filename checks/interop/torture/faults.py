"""The faults. Each affects some machines, until `Machine.heal` ends it. The seed determines type, machines and
duration."""

import random

CLOCK_S = 30 * 86_400  # the largest jump of a clock


class Faults:
    """Injects the same sequence of faults for the same seed."""

    def __init__(self, seed, machines, nodes):
        self.random = random.Random(seed)
        self.machines = machines
        self.servers = {node_id: node.server for node_id, node in nodes.items()}
        self.kinds = [
            self.kill,
            self.pause,
            self.fill_disk,
            self.fail_disk,
            self.lose_power,
            self.drop_packets,
            self.slow_down,
        ]
        self.clocks = [node_id for node_id, machine in machines.items() if machine.has_own_clock]
        if self.clocks:
            self.kinds.append(self.set_clock)
        self.counts = {kind.__name__.replace("_", " "): 0 for kind in self.kinds}

    def inject(self):
        """Injects one fault; returns its description."""
        kind = self.random.choice(self.kinds)
        self.counts[kind.__name__.replace("_", " ")] += 1
        return kind()

    def pause_s(self, longest):
        """The length of the next pause: 0, or up to `longest`."""
        return self.random.choice((0, self.random.uniform(0, longest)))

    def choose_machines(self, *counts):
        """A random selection of machines, of one of these sizes."""
        return sorted(self.random.sample(list(self.machines), self.random.choice(counts)))

    def kill(self):
        chosen = self.choose_machines(1, 1, 2, 3)
        for node_id in chosen:
            self.servers[node_id].kill()
        return f"kill -9 of {listed(chosen)}"

    def pause(self):
        chosen = self.choose_machines(1, 1, 2)
        for node_id in chosen:
            self.servers[node_id].pause()
        return f"SIGSTOP of {listed(chosen)}"

    def fill_disk(self):
        chosen = self.choose_machines(1, 1, 2)
        for node_id in chosen:
            self.machines[node_id].fill_disk()
        return f"the disk is full at {listed(chosen)}"

    def fail_disk(self):
        chosen = self.choose_machines(1, 1, 2)
        for node_id in chosen:
            self.machines[node_id].fail_disk()
        return f"the disk fails at {listed(chosen)}"

    def lose_power(self):
        chosen = self.choose_machines(1, 2, 3)
        for node_id in chosen:
            self.machines[node_id].lose_power(self.servers[node_id])
        return f"power failure with loss of unsynced data at {listed(chosen)}"

    def drop_packets(self):
        one, *others = self.random.sample(list(self.machines), self.random.choice((2, 3)))
        both_ways = self.random.random() < 0.5
        self.machines[one].drop_packets_to([self.machines[other] for other in others])
        if both_ways:
            for other in others:
                self.machines[other].drop_packets_to([self.machines[one]])
        return f"packets from {one} to {listed(others)} are lost{', in both directions' if both_ways else ''}"

    def slow_down(self):
        chosen = self.choose_machines(1, 2, 3)
        for node_id in chosen:
            self.machines[node_id].slow_down()
        return f"a slow link at {listed(chosen)}"

    def set_clock(self):
        chosen = self.random.choice(self.clocks)
        seconds = self.random.randint(-CLOCK_S, CLOCK_S)
        self.machines[chosen].set_clock(seconds)
        return f"the clock of {chosen} is off by {seconds} s"


def listed(node_ids):
    return ", ".join(map(str, node_ids))
