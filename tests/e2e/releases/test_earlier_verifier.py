"""An earlier release's verifier agrees with the current one on formats that it knows, and refuses
all others.
"""

import json
import subprocess
from pathlib import Path
from typing import Any

from localnet.releases import unpack_previous_release

PUBLISHED: dict[str, Any] = json.loads(
    (Path(__file__).parents[2] / "vectors" / "receipts.json").read_bytes()
)
VERIFY_SCRIPT = """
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


def expected_verdict(case: dict[str, Any]) -> str:
    expectation = case["expect"]
    return (
        "VERIFIED"
        if expectation["verified"]
        else str(expectation.get("refused") or expectation["step"])
    )


def test_earlier_verifier_refuses_only_version_2_receipts(
    tmp_path: Path,
) -> None:
    python = unpack_previous_release(tmp_path)
    cases = [case for case in PUBLISHED["receipts"] if "file" in case]
    script_input = json.dumps({"genesis": PUBLISHED["genesis"], "receipts": cases})
    result = subprocess.run(
        [python, "-P", "-c", VERIFY_SCRIPT],
        input=script_input,
        capture_output=True,
        text=True,
        check=True,
    )
    verdicts = dict(zip([case["name"] for case in cases], result.stdout.split(), strict=True))
    version_2_names = {
        name for name in verdicts if name.startswith(("version 2: ", "levels 4 to 6: "))
    }
    assert len(version_2_names) > 30
    assert {verdicts[name] for name in version_2_names} == {"MALFORMED"}
    version_1_verdicts = {
        case["name"]: expected_verdict(case)
        for case in cases
        if case["name"] not in version_2_names
    }
    assert {name: verdicts[name] for name in version_1_verdicts} == version_1_verdicts
