"""CreateAcls, DescribeAcls and DeleteAcls."""

from ..pair import KEPT, Case

HOSTS = [
    "*",
    "10.0.0.1",
    "::1",
    "localhost",
    "",
    " *",
    "10.0.0.0/8",
    "10.0.0.1/33",
    "0.0.0.0/0",
    "::/0",
    "10.0.0.1/8",
    "a/b",
    "*.a",
    "nosuchhost.invalid",
]
PRINCIPALS = [
    "User:alice", "User:*", "User:", "Group:a", ":a", ":", "alice", "", "User:a:b", "user:alice", "User:CN=a,O=b", "User:é", " User:alice", "RegexPrincipal:a.*", "*",
]  # fmt: skip
NUMBERS = ["resourceType", "resourcePatternType", "operation", "permissionType"]
ACLS = 10
FILTERS = 6


class Acls:
    """Cases that create, describe and delete ACLs."""

    def __init__(self, *_):
        pass

    def case(self, rng):
        acls = [self._acl(rng, n) for n in range(ACLS)]
        stay = rng.random() < KEPT
        undo = [_exact(acl) for acl in acls if not stay or "§" not in acl["resourceName"]]
        is_odd = rng.random() < 0.06  # a stock controller closes the connection or fails over, which takes a second
        if is_odd:
            acls[-1][rng.choice(NUMBERS)] = rng.choice([0, 1, 16, -1])
        if rng.random() < 0.3:
            acls.append(dict(rng.choice(acls)))
        version = rng.choice([1, 2, 3, 3, 3])
        case = [("CreateAcls", version, {"creations": acls})]
        filters = [self._filter(rng, rng.choice(acls), is_odd and n == 0) for n in range(FILTERS)]
        case += [("DescribeAcls", version, entry) for entry in filters[:2]]
        case.append(("DeleteAcls", version, {"filters": filters}))
        return Case(case, [("DeleteAcls", 3, {"filters": undo})])

    def _acl(self, rng, n):
        kind = rng.choice([2, 2, 3, 4, 5, 6, 7])
        name = f"r{n}-§" if rng.random() < 0.95 else rng.choice(["", "*", "kafka-cluster", " ", "é"])
        if kind == 4 and rng.random() < 0.9:
            name = "kafka-cluster"
        return {
            "resourceType": kind,
            "resourceName": name,
            "resourcePatternType": rng.choice([3, 3, 3, 4]),
            "principal": rng.choice(PRINCIPALS) if rng.random() < 0.2 else "User:alice",
            "host": rng.choice(HOSTS) if rng.random() < 0.3 else "*",
            "operation": rng.randint(2, 15),
            "permissionType": rng.choice([2, 3]),
        }

    def _filter(self, rng, acl, is_odd):
        """A filter that matches the ACL, or nearly does."""
        found = _exact(acl)
        if "§" in acl["resourceName"]:  # wider filters would match ACLs of other cases
            for name, anything in (
                ("resourceTypeFilter", 1),
                ("principalFilter", None),
                ("hostFilter", None),
                ("operation", 1),
                ("permissionType", 1),
            ):
                if rng.random() < 0.4:
                    found[name] = anything
            found["patternTypeFilter"] = rng.choice([found["patternTypeFilter"], 1, 2, 3, 4])
            if rng.random() < 0.2:
                found["resourceNameFilter"] += rng.choice(["x", " ", "-more"])
        if is_odd:
            found[rng.choice(["resourceTypeFilter", "patternTypeFilter", "operation", "permissionType"])] = rng.choice(
                [0, 9, 16, -1]
            )
        return found


def _exact(acl):
    """The filter that matches only this ACL."""
    return {
        "resourceTypeFilter": acl["resourceType"],
        "resourceNameFilter": acl["resourceName"],
        "patternTypeFilter": acl["resourcePatternType"],
        "principalFilter": acl["principal"],
        "hostFilter": acl["host"],
        "operation": acl["operation"],
        "permissionType": acl["permissionType"],
    }
