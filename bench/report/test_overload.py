import unittest

from overload import COLUMNS, step_row


class OverloadTest(unittest.TestCase):
    def test_goodput_is_compared_with_the_capacity_of_its_own_step(self) -> None:
        rest = {**dict.fromkeys(COLUMNS.values(), 0), "errors": 0, "goodput": 90}
        steps = [
            {**rest, "load": load, "capacity": capacity}
            for load, capacity in [(0.5, 180), (2, 100), (5, 125)]
        ]
        verdicts = [step_row([{"steps": steps}], index)[-1] for index in range(3)]
        self.assertEqual(verdicts, ["", "0.90, met", "0.72, missed"])
