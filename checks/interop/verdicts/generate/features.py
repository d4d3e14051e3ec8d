"""UpdateFeatures. The changes are undone."""

from ..pair import Case

ASK = "ApiVersions", 4, {"clientSoftwareName": "verdicts", "clientSoftwareVersion": "1"}
UPGRADE = 1


class Features:
    """Cases that change the level of a feature, or validate a change."""

    def __init__(self, _, levels):
        self.levels = levels

    def case(self, rng):
        updates = [self._update(rng) for _ in range(rng.choice([1, 1, 2, 3]))]
        if rng.random() < 0.1:
            change = "UpdateFeatures", 0, {"featureUpdates": [self._old(rng, update) for update in updates]}
        else:
            body = {"featureUpdates": updates, "validateOnly": rng.random() < 0.7}
            change = "UpdateFeatures", rng.choice([1, 2, 2, 2]), body
        return Case(
            [change, ASK], [self._restore(name) for name in dict.fromkeys(update["feature"] for update in updates)]
        )

    def _update(self, rng):
        name = (
            rng.choice(list(self.levels))
            if rng.random() < 0.95
            else rng.choice(["", "none", "kraft.version ", "METADATA.VERSION"])
        )
        if name == "metadata.version":
            level = rng.choice(
                [0, 1, 6, 7, 8, 14, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 33, 34, 127, 32767, -1]
            )
        else:
            level = rng.choice([0, 0, 1, 1, 2, 3, -1, 32767, -32768])
        return {"feature": name, "maxVersionLevel": level, "upgradeType": rng.choice([1, 1, 1, 2, 2, 3, 3, 0, 4, -1])}

    @staticmethod
    def _old(rng, update):
        return {
            "feature": update["feature"],
            "maxVersionLevel": update["maxVersionLevel"],
            "allowDowngrade": rng.random() < 0.5,
        }

    def _restore(self, name):
        """Restores one feature in a request of its own, because a rejected feature fails all others of the request."""
        update = {"feature": name, "maxVersionLevel": self.levels.get(name, 0), "upgradeType": UPGRADE}
        return "UpdateFeatures", 2, {"featureUpdates": [update]}
