"""Compares which generated properties files Kafka and quorate accept, and what they write."""

import random
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from files.generate import Case, Files
from files.intended_differences import explanation
from files.sides import Quorate, StockKafka, make_stores
from harness.steps import check, step
from verdicts.shrink import fewest

LINES_MAX = 40  # differences to report
BATCH = 50  # files that each side checks before it waits for the other


class FilesSuite:
    """Generated `server.properties` for `format` and `start` of both sides."""

    NAME = "files"
    CONTROLLER_KINDS = ("quorate",)
    NEEDS_CLIENTS = False

    def __init__(self, context):
        self.context = context
        self.sides = []
        self.pool = ThreadPoolExecutor(max_workers=2)

    def stop(self):
        """Ends the JVM."""
        for side in self.sides[:1]:
            side.close()
        self.pool.shutdown()

    @step("both sides accept a valid file", setup=True)
    def start(self):
        stores = make_stores(self.context.directory("stores"))
        stock = StockKafka(self.context.workspace / "stock", stores, self.context.kafka)
        self.sides = [stock, Quorate(self.context.workspace / "ours", stores, self.context.kafka, self.context.quorate)]
        outcomes = self._outcomes(Files(self.context.kafka).good())
        check(all(outcome.verdict == "accepts" for outcome in outcomes), " / ".join(map(str, outcomes)))
        check(not differ(*outcomes), " / ".join(str(outcome.files) for outcome in outcomes))
        return "both accept it"

    @step("both sides accept the same files and write the same data", needs=["start"])
    def generated(self):
        seed = self.context.seed or random.SystemRandom().randrange(1 << 32)
        print(
            f"     checks/interop/run {self.context.kafka.version} --only files --seed {seed} --files {self.context.files} repeats this run",
            flush=True,
        )
        lines, verdicts, intended_differences = {}, Counter(), Counter()
        for case, stock, ours in self._judged(seed):
            verdicts[stock.verdict] += 1
            if not differ(stock, ours):
                continue
            if reason := explanation(self.context.kafka, stock, ours):
                intended_differences[reason] += 1
                continue
            if not differ(*self._outcomes(case)):
                print(f"     differed once, but not when repeated: {case} || stock {stock} || ours {ours}", flush=True)
                continue
            smallest, stock, ours = self._shrunk(case, stock, ours)
            key = smallest.lines[0].partition("=")[0] if smallest.lines else ""
            kind = key, *(outcome.text.rpartition(": ")[2] for outcome in (stock, ours))
            if kind not in lines:
                lines[kind] = f"{smallest} || stock {stock} || ours {ours}"
                print(f"     difference: {lines[kind]}", flush=True)
            if len(lines) >= LINES_MAX:
                break
        for reason, count in intended_differences.most_common():
            print(f"     intended difference, {count} times: {reason}", flush=True)
        count = sum(verdicts.values())
        counts = ", ".join(f"Kafka {verdict} {times}" for verdict, times in verdicts.most_common())
        check(not lines, f"{len(lines)} differences in {count} files of seed {seed}")
        return f"no unexplained difference in {count} files of seed {seed}: {counts}"

    def _judged(self, seed):
        """The files of a seed with the outcomes of both sides."""
        files = Files(self.context.kafka)
        cases = [files.case(random.Random(f"{seed}:{number}")) for number in range(self.context.files)]
        for start in range(0, len(cases), BATCH):
            batch = cases[start : start + BATCH]
            yield from zip(batch, *self.pool.map(lambda side: [side.outcome(case) for case in batch], self.sides))

    def _outcomes(self, case):
        return list(self.pool.map(lambda side: side.outcome(case), self.sides))

    def _shrunk(self, case, stock, ours):
        """The fewest changed lines with which the outcomes still differ in the same way."""
        wanted, best = (stock.verdict, ours.verdict), (case, stock, ours)
        end = time.monotonic() + 20
        good = Files.good().lines

        def differs(changed):
            nonlocal best
            if time.monotonic() > end:
                return False
            keys = {line.partition("=")[0] for line in changed}
            smaller = Case([line for line in good if line.partition("=")[0] not in keys] + changed, case.flags)
            outcomes = self._outcomes(smaller)
            if (
                (outcomes[0].verdict, outcomes[1].verdict) != wanted
                or not differ(*outcomes)
                or explanation(self.context.kafka, *outcomes)
            ):
                return False
            best = (Case(changed, case.flags), *outcomes)
            return True

        fewest([line for line in case.lines if line not in good], differs)
        return best


def differ(stock, ours):
    """Whether only one side accepts the file, or they wrote different data."""
    return stock.verdict != ours.verdict or stock.files != ours.files
