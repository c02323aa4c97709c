"""The comparison must fail whenever it should. Every run starts with these tests."""

import unittest

from .clients import Outcome, Result
from .compare import HEADING, Difference, parse_differences, problems
from .processes import Failure


def outcome(refused=False, **steps):
    return Outcome({step: Result(value, "", refused) for step, value in steps.items()}, "")


class Comparison(unittest.TestCase):
    def check(self, kafka, ours, listed, hint):
        found = problems(kafka, ours, [Difference("c/s", *row) for row in listed])
        self.assertEqual(len(found), 1 if hint else 0, found)
        self.assertIn(hint, "".join(found))

    def test_equal_results_and_listed_differences_pass(self):
        self.check(outcome(a="1", b1="2"), outcome(a="1", b1="3"), [("b*", "3")], "")
        self.check(outcome(True, a="error X"), outcome(True, a="error X"), [], "")

    def test_an_invalid_timeout_is_a_refusal(self):
        refused = outcome(True, a="error INVALID_TRANSACTION_TIMEOUT")
        self.check(refused, refused, [], "")

    def test_a_difference_must_be_listed_with_its_result(self):
        self.check(outcome(a="1"), outcome(a="2"), [], "differs")
        self.check(outcome(a="1"), outcome(a="2"), [("a", "3")], "lists the result 3")

    def test_a_listed_difference_must_occur(self):
        self.check(outcome(a="1"), outcome(a="1"), [("a", "1")], "both gave 1")
        self.check(outcome(a="1"), outcome(a="1"), [("b", "2")], "no step")

    def test_equal_failures_do_not_pass(self):
        self.check(outcome(a="error X"), outcome(a="error X"), [], "expects success")
        self.check(outcome(True, a="ok"), outcome(True, a="ok"), [], "expects a refusal")
        late = outcome(True, a="error TimeoutException")
        self.check(late, late, [], "expects a refusal")
        self.assertEqual(len(problems(outcome(), outcome(), [])), 2)

    def test_missing_results_fail(self):
        self.check(outcome(a="1"), Outcome(), [], "did not finish on rivven-node")
        self.check(outcome(a="1", b="2"), outcome(a="1"), [("b", "2")], "one side only")

    def test_a_row_needs_all_its_cells(self):
        table = f"{HEADING}\n\n| a | b | c | d |\n|-|-|-|-|\n"
        found = parse_differences(table + "| Why | `c/s` | `a`, `b*` | `1` |\n")
        self.assertEqual(found, [Difference("c/s", "a", "1"), Difference("c/s", "b*", "1")])
        for row in ("| | `c/s` | `a` | `1` |", "| Why | `c/s` | a | `1` |", "| Why | `c/s` |"):
            self.assertRaises(Failure, parse_differences, table + row)
