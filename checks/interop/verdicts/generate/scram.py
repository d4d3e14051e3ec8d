"""AlterUserScramCredentials."""

from ..pair import Case

MECHANISMS = [1, 1, 1, 2, 2, 2, 0, 3, -1]
ITERATIONS = [4096, 4096, 4096, 8192, 16384, 16385, 4095, 0, -1, 2147483647]
HASH_BYTES = {1: 32, 2: 64}
USERS = 8


class Scram:
    """Cases that set and delete credentials."""

    def __init__(self, *_):
        pass

    def case(self, rng):
        names = [f"{rng.choice(['u', 'u', 'u', 'é', 'a=b,', ' '])}{n}-§" for n in range(USERS)]
        return Case(self._request(rng, names) for _ in range(3))

    def _request(self, rng, names):
        chosen = [
            name if rng.random() < 0.97 else rng.choice(["", " ", names[0]]) for name in names if rng.random() < 0.8
        ]
        changes = {"deletions": [], "upsertions": []}
        for name in chosen:
            mechanism = rng.choice(MECHANISMS)
            if rng.random() < 0.3:
                changes["deletions"].append({"name": name, "mechanism": mechanism})
            if rng.random() < 0.75:
                salt = bytes(rng.choice([0, 1, 16, 16, 16, 300]))
                mechanism = mechanism if rng.random() < 0.8 else 3 - mechanism
                # Kafka stores a hash of any other length too, which quorate refuses on purpose.
                password = bytes(HASH_BYTES.get(mechanism, 16) if rng.random() < 0.85 else 0)
                changes["upsertions"].append({
                    "name": name,
                    "mechanism": mechanism,
                    "iterations": rng.choice(ITERATIONS),
                    "salt": salt,
                    "saltedPassword": password,
                })  # fmt: skip
        return "AlterUserScramCredentials", 0, changes
