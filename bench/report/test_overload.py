import unittest

from overload import COLUMNS, step_row


class OverloadTest(unittest.TestCase):
    def test_goodput_is_compared_with_the_peak_capacity_of_its_run(self) -> None:
        rest = {**dict.fromkeys(COLUMNS.values(), 0), "errors": 0}
        steps = [
            {**rest, "load": load, "capacity": capacity, "goodput": goodput}
            for load, capacity, goodput in [(0.5, 100, 50), (2, 95, 90), (5, 75, 72)]
        ]
        verdicts = [step_row([{"steps": steps}], index)[-1] for index in range(3)]
        self.assertEqual(verdicts, ["", "0.90, met", "0.72, missed"])
