"""AlterClientQuotas: entities, keys and numbers."""

from ..pair import Case
from .values import BLANKS

KEYS = ["producer_byte_rate", "consumer_byte_rate", "request_percentage", "controller_mutation_rate"]
IP_KEY = "connection_creation_rate"
NUMBERS = [
    0.0, -0.0, 1.0, 0.5, 1.5, 1.0000001, 1.000001, 1.0000011, 1.00001, 1e-7, 5e-324, -1.0, -0.5, 1024.0, 2147483647.0, 2147483648.0, 9007199254740993.0,
    9223372036854775807.0, 9.3e18, 1.7e308, float("inf"), float("-inf"), float("nan"), 100.0, 0.9999999, 0.9999995, 32768.0,
]  # fmt: skip
IPS = [
    "127.0.0.1", "10.0.0.1", "::1", "fe80::1", "fe80::1%1", "fe80::1%lo", "[::1]", "::ffff:1.2.3.4", "1.2.3", "1.2", "1", "256.1.1.1", "1.2.3.4.5",
    "0x7f.0.0.1", "0x7f000001", "010.0.0.1", "4294967295", "4294967296", "1.16777216", "localhost", "nosuchhost.invalid", "10.0.0.0/8", " 10.0.0.1",
    "10.0.0.1 ", "10.0.0.1:80", "::", "1::2::3", "0.0.0.0", "1.2.3.", ".1.2.3", "1..2", "-1.0.0.1", "+1.0.0.1", "::1.2.3.4", "[10.0.0.1]", "[::1", "",
    "\u0661.0.0.1", "1:2:3:4:5:6:7:8", "1:2:3:4:5:6:7", "1:2:3:4:5:6:7:8:9", "12345::", "g::1", "::1%", "1.65536", "1.2.65536",
]  # fmt: skip
ENTITIES = 12


class Quotas:
    """Cases that set and remove quotas."""

    def __init__(self, *_):
        pass

    def case(self, rng):
        entities = [self._entity(rng, n) for n in range(ENTITIES)]
        case = []
        for _ in range(2):
            entries = [{"entity": entity, "ops": self._operations(rng, entity)} for entity in entities]
            if rng.random() < 0.1:
                entries.append(rng.choice(entries))
            case.append(("AlterClientQuotas", 1, {"entries": entries, "validateOnly": rng.random() < 0.1}))
        shared = [
            entity for entity in entities if entity and all(part["entityName"] is None or "§" not in part["entityName"] for part in entity)
        ]  # fmt: skip
        shared = {
            str(sorted(str(part) for part in entity)): entity for entity in shared
        }  # duplicate entities are rejected
        undo = [
            {
                "entity": entity,
                "ops": [
                    {"key": key, "remove": True} for key in ([IP_KEY] if entity[0]["entityType"] == "ip" else KEYS)
                ],
            }
            for entity in shared.values()
        ]
        return Case(case, [("AlterClientQuotas", 1, {"entries": undo})] if undo else [])

    def _entity(self, rng, n):
        if rng.random() < 0.25:
            entity = [{"entityType": "ip", "entityName": rng.choice([None, *IPS])}]
        else:
            types = rng.choice([["user"], ["client-id"], ["user", "client-id"], ["client-id", "user"]])
            names = [None, f"q{n}-§", f"q{n}-§", f"q{n}-§", f"é{n}-§", f"a b%/{n}§", f"*{n}§"]
            entity = [{"entityType": kind, "entityName": rng.choice(names)} for kind in types]
        if rng.random() < 0.08:
            kind = rng.choice(["user", "client-id", "ip", "User", "", "group", "users"])
            entity.append({"entityType": kind, "entityName": rng.choice([None, f"q{n}-§", "", "10.0.0.9"])})
        if rng.random() < 0.04:
            entity[0]["entityName"] = ""
        if rng.random() < 0.04:
            entity[0]["entityName"] = rng.choice(BLANKS) + f"{n}§"
        return [] if rng.random() < 0.01 else entity

    def _operations(self, rng, entity):
        of_ip = any(part["entityType"] == "ip" for part in entity)
        operations = []
        for _ in range(rng.choice([1, 1, 1, 2, 3])):
            key = IP_KEY if of_ip != (rng.random() < 0.05) else rng.choice(KEYS)
            if rng.random() < 0.04:
                key = rng.choice(["", "none", key.upper(), key + " "])
            operations.append({"key": key, "value": rng.choice(NUMBERS), "remove": rng.random() < 0.15})
        return operations
