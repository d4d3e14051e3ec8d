"""Certificates for listeners on this machine, signed by a CA of this run."""

from . import procs
from .steps import Failed


class Authority:
    """A certificate authority. `trust` is the file with its certificate."""

    def __init__(self, directory, name):
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.key = directory / f"{name}.key"
        self.trust = directory / f"{name}.pem"
        self._openssl("req", "-x509", "-keyout", self.key, "-out", self.trust, "-subj", f"/CN={name}", "-days", 2)

    def server(self, days=2):
        """A file with the private key and the certificate of a server at 127.0.0.1, valid for so many days."""
        return self.issue("server", "/CN=127.0.0.1", "subjectAltName=IP:127.0.0.1,DNS:localhost", days=days)

    def issue(self, name, subject, *extensions, days=2):
        """A file with a private key and its certificate. The subject and the extensions have OpenSSL's syntax."""
        key, certificate, both = (self.directory / f"{name}.{end}" for end in ("key", "crt", "pem"))
        self._openssl(
            "req", "-x509", "-keyout", key, "-out", certificate, "-utf8", "-subj", subject, "-days", days,
            "-CA", self.trust, "-CAkey", self.key,
            *[word for extension in extensions for word in ("-addext", extension)],
            "-addext", "basicConstraints=critical,CA:FALSE",
        )  # fmt: skip
        both.write_text(key.read_text() + certificate.read_text())
        return both

    @staticmethod
    def _openssl(command, *args):
        words = ["openssl", command, "-newkey", "rsa:2048", "-nodes", "-batch", *map(str, args)]
        code, out = procs.run(words, seconds=30)
        if code != 0:
            raise Failed(f"openssl ended with {code}: {out[-400:]}")
