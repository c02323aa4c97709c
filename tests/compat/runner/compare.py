"""Compares the results of both clusters, and holds the differences to the documented list."""

import re
from dataclasses import dataclass
from fnmatch import fnmatchcase

from .clients import Outcome, Result
from .processes import Failure

PAGE = "docs/internals/kafka-comparison.md"
HEADING = "## Intended differences"
# A call that ran out of time was not refused. INVALID_TRANSACTION_TIMEOUT is a refusal.
TIMED_OUT = re.compile(r"(?<!invalid_transaction_)time(d.)?out|deadline", re.IGNORECASE)


@dataclass(frozen=True)
class Difference:
    scenario: str
    # A shell pattern for the names of steps.
    steps: str
    # The only result that rivven-node may give there.
    ours: str


def parse_differences(page: str) -> list[Difference]:
    """Reads the rows `| reason | scenario | steps | result |` of the page's section."""
    if HEADING not in page:
        raise Failure(f"{PAGE} has no section {HEADING!r}")
    section = page.split(HEADING)[1].split("\n## ")[0]
    differences = []
    for table in re.findall(r"(?:^\|.*\n?)+", section, re.MULTILINE):
        for row in table.splitlines()[2:]:
            reason, *cells = row.strip().strip("|").split("|")
            quoted = [re.findall(r"`([^`]+)`", cell) for cell in cells]
            if not reason.strip() or len(quoted) != 3 or not all(quoted) or len(quoted[2]) > 1:
                raise Failure(f"{PAGE}: expected | reason | `scenario` | `step` | `result` | {row}")
            scenarios, steps, [ours] = quoted
            differences += [Difference(name, step, ours) for name in scenarios for step in steps]
    return differences


def show(result: Result | None) -> str:
    if result is None:
        return "no result"
    return f"{result.value}  ({result.detail})" if result.detail else result.value


def incomplete(side: str, outcome: Outcome) -> list[str]:
    if outcome.unfinished:
        return [f"did not finish on {side}: {outcome.unfinished}"]
    return [] if outcome.steps else [f"produced no result on {side}"]


def mistakes(kafka: Outcome) -> list[str]:
    """Where Kafka did not do what the scenario expects. Failing twice is not being equal."""
    found = incomplete("Kafka", kafka)
    for step, result in kafka.steps.items():
        failed = result.value.startswith("error ")
        if failed != result.refused or (failed and TIMED_OUT.search(result.value)):
            expected = "a refusal" if result.refused else "success"
            found.append(f"{step}: the scenario expects {expected}, but Kafka gave {show(result)}")
    return found


def problems(kafka: Outcome, ours: Outcome, listed: list[Difference]) -> list[str]:
    """Everything that is wrong with one scenario. `listed` holds its intended differences."""
    found = mistakes(kafka) + incomplete("rivven-node", ours)
    unused = set(listed)
    for step in kafka.steps | ours.steps:
        theirs, mine = kafka.steps.get(step), ours.steps.get(step)
        if (theirs is None and kafka.unfinished) or (mine is None and ours.unfinished):
            continue
        rows = [row for row in listed if fnmatchcase(step, row.steps)]
        unused -= set(rows)
        both = f"\n    Kafka:       {show(theirs)}\n    rivven-node: {show(mine)}"
        if theirs is None or mine is None:
            found.append(f"{step}: ran on one side only{both}")
        elif theirs.value == mine.value:
            if rows:
                found.append(f"{step}: {PAGE} lists a difference, but both gave {mine.value}")
        elif not rows:
            found.append(f"{step}: differs{both}")
        elif any(row.ours != mine.value for row in rows):
            found.append(f"{step}: {PAGE} lists the result {rows[0].ours}{both}")
    if not kafka.unfinished and not ours.unfinished:
        found += sorted(f"{PAGE} lists {row.steps!r}, which is no step" for row in unused)
    return found
