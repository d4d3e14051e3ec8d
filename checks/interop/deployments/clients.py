"""Clients that keep writing, and remember what was acknowledged."""

import http.client
import random
import secrets
import socket
import ssl
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from harness.procs import wait_until
from harness.steps import check

PAUSE_SECONDS = 0.25
REQUEST_SECONDS = 30
ALTER_CLIENT_QUOTAS = 49


def http_request(address, method, path, body=None, seconds=REQUEST_SECONDS):
    """Makes one attempt on a new connection. Returns the status and the body, or None and the error."""
    connection = http.client.HTTPConnection(*address, timeout=seconds)
    try:
        connection.request(method, path, body)
        response = connection.getresponse()
        return response.status, response.read()
    except (OSError, http.client.HTTPException) as error:
        return None, repr(error).encode()
    finally:
        connection.close()


class Loop:
    """Calls a function repeatedly on a thread of its own."""

    def __init__(self, function):
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self._run, args=[function], daemon=True)
        self.thread.start()

    def _run(self, function):
        while not self.stopping.wait(PAUSE_SECONDS):
            function()

    def stop(self):
        self.stopping.set()
        self.thread.join()


class Writer:
    """Each write has a new key. Subclasses implement `send_next`."""

    def __init__(self):
        self.acknowledged = []
        self.failures = []
        self.loop = None

    def start(self):
        self.loop = Loop(self.send_next)

    def stop(self):
        if self.loop:
            self.loop.stop()

    def take_failures(self):
        """The failures since the last call. It first waits for new writes, so that no earlier request is still running."""
        count = len(self.acknowledged)
        wait_until(lambda: len(self.acknowledged) > count + 1, 4 * REQUEST_SECONDS, "acknowledged writes")
        failures, self.failures = self.failures, []
        return failures

    def check_no_failure(self):
        failures = self.take_failures()
        check(not failures, f"{len(failures)} failed requests: {failures[:5]}")
        return f"{len(self.acknowledged)} writes so far"


class TenantClient(Writer):
    """Writes a key, and reads an earlier one. It never retries."""

    def __init__(self, router, tenant, value_bytes=16):
        super().__init__()
        self.router = router
        self.tenant = tenant
        self.value_bytes = value_bytes
        self.wrong_reads = []

    def request(self, method, key, body=None):
        return http_request(self.router, method, f"/tenants/{self.tenant}/keys/{key}", body)

    def value_of(self, key):
        return key.encode() * (self.value_bytes // len(key))

    def write(self):
        key = secrets.token_hex(8)
        status, body = self.request("PUT", key, self.value_of(key))
        if status == 204:
            self.acknowledged.append(key)
        else:
            self.failures.append(("PUT", status, body))
        return status == 204

    def read(self, key):
        status, body = self.request("GET", key)
        is_correct = (status, body) == (200, self.value_of(key))
        if not is_correct:
            self.failures.append(("GET", status, body[:80]))
            if status in (200, 404):
                self.wrong_reads.append(key)
        return is_correct

    def send_next(self):
        self.write()
        if self.acknowledged:
            self.read(random.choice(self.acknowledged))

    def read_back(self):
        keys = list(self.acknowledged)
        with ThreadPoolExecutor(4) as pool:
            check(keys and all(pool.map(self.read, keys)), f"{self.tenant}: {self.failures[-3:]}")
        check(not self.wrong_reads, f"{self.tenant}: these keys were missing or wrong for a while: {self.wrong_reads}")
        return len(keys)


class QuotaClient(Writer):
    """Sets quotas of new users, which needs no broker. Like Kafka's clients, it retries until it finds the leader."""

    def __init__(self, controllers, certificates):
        super().__init__()
        self.controllers = controllers
        self.tls = ssl.create_default_context(cafile=certificates / "ca.pem")
        self.tls.load_cert_chain(certificates / "key.pem")

    def send_next(self):
        user = f"user-{secrets.token_hex(8)}"
        deadline = time.monotonic() + REQUEST_SECONDS
        while time.monotonic() < deadline:
            if any(self._set_quota(address, user) for address in self.controllers):
                self.acknowledged.append(user)
                return
            time.sleep(PAUSE_SECONDS)
        self.failures.append(user)

    def _set_quota(self, address, user):
        def string(text):
            return struct.pack(">h", len(text)) + text.encode()

        def array_of(item):
            return struct.pack(">i", 1) + item

        entity = array_of(string("user") + string(user))
        change = array_of(string("producer_byte_rate") + struct.pack(">d?", 1024, False))
        header = struct.pack(">hhi", ALTER_CLIENT_QUOTAS, 0, 1) + string("interop")
        request = header + array_of(entity + change) + struct.pack("?", False)

        try:
            plain = socket.create_connection(address, timeout=2)
            connection = self.tls.wrap_socket(plain, server_hostname="localhost")
            with connection, connection.makefile("rb") as response:
                connection.sendall(struct.pack(">i", len(request)) + request)
                _size, _correlation_id, _throttle_ms, count, error = struct.unpack(">iiiih", response.read(18))
        except OSError, struct.error:
            return False
        return (count, error) == (1, 0)
