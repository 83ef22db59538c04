import unittest

from results import Runs
from targets import Target, against, evaluate


def verdict(metric: str, ours: list[float], theirs: list[float], errors: int = 0) -> list[str]:
    def runs(values: list[float]) -> Runs:
        return Runs([{"ops_per_s": 1, "errors": errors, "violations": 0, metric: it} for it in values])

    target = Target("title", *against("etcd", "claim"), 2, metric)
    return evaluate(target, {target.ours: runs(ours), target.theirs: runs(theirs)})[2:]


class TargetTest(unittest.TestCase):
    def test_throughput_target_is_a_minimum_for_the_median_ratio(self) -> None:
        self.assertEqual(verdict("ops_per_s", [1, 4, 27], [1, 2, 3]), ["2.00 (1.00–9.00)", "met"])
        self.assertEqual(verdict("ops_per_s", [19], [10]), ["1.90", "missed"])

    def test_runs_are_compared_in_pairs(self) -> None:
        self.assertEqual(verdict("ops_per_s", [4, 3, 6], [1, 2, 4]), ["1.50 (1.50–4.00)", "missed"])

    def test_latency_target_is_a_maximum(self) -> None:
        self.assertEqual(verdict("p99_ms", [19], [10]), ["1.90", "met"])
        self.assertEqual(verdict("p99_ms", [21], [10]), ["2.10", "missed"])

    def test_failures_are_visible(self) -> None:
        self.assertEqual(verdict("ops_per_s", [3], [1], errors=1), ["3.00", "met, with errors"])
        self.assertEqual(verdict("ops_per_s", [3], [0]), ["", "a run failed"])
