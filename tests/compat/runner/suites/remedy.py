"""The advice of each finding works as printed."""

import re

from ..mirroring.link import expect
from ..remedies import advice, applications, bucket, disks, mirrors, outages, settings
from ..toolchain import ROOT
from . import Stage

# Importing a module registers its scenarios.
MODULES = (applications, bucket, disks, mirrors, outages, settings)


def every_finding_is_staged_or_listed(_: Stage) -> None:
    causes = set(
        re.findall(r"^## `(\w+)`", (ROOT / "docs/reference/findings.md").read_text(), re.M)
    )
    page = (ROOT / "docs/internals/verification.md").read_text()
    table = page.partition("| Finding without a scenario |")[2].partition("\n\n")[0]
    listed = re.findall(r"`(\w+)`", " ".join(re.findall(r"^\|(.*?)\|", table, re.M)))
    expect("the findings without a scenario", sorted(causes - advice.STAGED), sorted(listed))


SCENARIOS = advice.SCENARIOS | {"every-finding": every_finding_is_staged_or_listed}
