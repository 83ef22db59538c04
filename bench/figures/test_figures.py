import unittest

import case_tables
import markdown
import pages
import suite_tables


class FiguresTest(unittest.TestCase):
    def test_rows_are_read_from_every_table_among_other_output(self) -> None:
        first = [{"Event": "None", "Remarks": ""}]
        second = [{"Nodes": "3"}, {"Nodes": "6"}]
        output = f"Starting\n{markdown.table(first)}\n\n{markdown.table(second)}\nDone\n"
        self.assertEqual(markdown.read_rows(output), first + second)

    def test_ratio_is_taken_within_each_run(self) -> None:
        own = [{"ops_per_s": rate} for rate in (10, 40, 90)]
        other = [{"ops_per_s": rate} for rate in (10, 10, 60)]
        self.assertEqual(suite_tables.ratio(own, other), "1.50 (1.00–4.00)")

    def test_each_proxy_has_its_own_total(self) -> None:
        self.assertEqual(case_tables.total(["– / 2 / 0", "– / 11 / 1"]), "–/13/1")

    def test_edited_figure_is_replaced_and_other_text_stays(self) -> None:
        page = pages.filled("A\n<!-- figures: stores -->\nedited\n<!-- end of figures -->\nZ")
        self.assertNotIn("edited", page)
        self.assertRegex(page, r"(?s)^A\n.*NATS.*\nZ$")
        self.assertEqual(pages.filled(page), page)
