"""An earlier release's verifier agrees with the current one on formats that it knows, and refuses
all others.
"""

import json
import subprocess
from pathlib import Path
from typing import Any

from localnet.releases import earlier_release

PUBLISHED: dict[str, Any] = json.loads(
    (Path(__file__).parent.parent / "vectors" / "receipts.json").read_bytes()
)
SAYS = """
import json, sys
from tallystick.network.proofs.document import receipt_from_bytes
from tallystick.network.proofs.verify import Verifier
from tallystick.network.wire.faults import Refused
from tallystick.network.wire.genesis import genesis_from_json

asked = json.load(sys.stdin)
verifiers = {name: Verifier(genesis_from_json(file.encode())) for name, file in asked["genesis"].items()}
for case in asked["receipts"]:
    try:
        verdict = verifiers[case["genesis"]].receipt(receipt_from_bytes(case["file"].encode()))
    except Refused as refused:
        print(refused.reason.code)
    else:
        print("VERIFIED" if verdict.ok else verdict.failed.name)
"""
"""Script that prints one line per receipt: the refusal code, the failing step, or VERIFIED. It runs
in the earlier release, so it uses the module paths of that release.
"""


def expected(case: dict[str, Any]) -> str:
    said = case["expect"]
    return "VERIFIED" if said["verified"] else str(said.get("refused") or said["step"])


def test_an_earlier_verifier_refuses_every_receipt_of_version_2_and_no_other(
    tmp_path: Path,
) -> None:
    python = earlier_release(tmp_path)
    cases = [case for case in PUBLISHED["receipts"] if "file" in case]
    asked = json.dumps({"genesis": PUBLISHED["genesis"], "receipts": cases})
    told = subprocess.run(
        [python, "-P", "-c", SAYS], input=asked, capture_output=True, text=True, check=True
    )
    found = dict(zip([case["name"] for case in cases], told.stdout.split(), strict=True))
    second = {name for name in found if name.startswith(("version 2: ", "levels 4 to 6: "))}
    assert len(second) > 30
    assert {found[name] for name in second} == {"MALFORMED"}
    first = {case["name"]: expected(case) for case in cases if case["name"] not in second}
    assert {name: found[name] for name in first} == first
