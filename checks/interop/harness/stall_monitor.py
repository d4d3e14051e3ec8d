"""Measures how long this machine stalls, so that timing checks do not blame the servers for it."""

import os
import threading
import time

INTERVAL_S = 0.1


class StallMonitor(threading.Thread):
    """Sleeps and syncs one byte to disk ten times a second, and measures the delay."""

    def __init__(self, directory):
        super().__init__(daemon=True)
        self.path = directory / "stall-monitor"
        self.stop_event = threading.Event()
        self.max_delay = 0.0
        self.began = time.monotonic()

    def run(self):
        with open(self.path, "wb", buffering=0) as file:
            while not self.stop_event.is_set():
                self.began = time.monotonic()
                time.sleep(INTERVAL_S)
                os.pwrite(file.fileno(), b"x", 0)
                os.fsync(file.fileno())
                self.max_delay = max(self.max_delay, self.current_delay())

    def current_delay(self):
        """The delay of the current round so far."""
        return max(0.0, time.monotonic() - self.began - INTERVAL_S)

    def take_max_delay(self):
        """The longest delay in seconds since the last call."""
        longest, self.max_delay = max(self.max_delay, self.current_delay()), 0.0
        return longest
