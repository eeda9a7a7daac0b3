"""Only `status.comparison` gives an outgoing payment ACSC or AM05."""

import re

from tests.tidy.repository import ROOT

GATEWAY = ROOT / "services" / "iso"
CONSTRUCTION = re.compile(
    r'(Verdict|rejection_status)\([^()]*(\bSETTLED|DUPLICATE_UETR|"ACSC"|"AM05")'
)


def test_only_the_comparison_builds_acsc_and_am05():
    sources = {
        str(path.relative_to(GATEWAY))
        for path in GATEWAY.rglob("*.py")
        if CONSTRUCTION.search(path.read_text("utf-8"))
    }
    incoming = {source for source in sources if source.startswith("delivery/")}
    assert sources - incoming == {"status/comparison.py"}
