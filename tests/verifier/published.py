"""Loads the published receipts as `docs/reference/wire-formats.md` describes, and converts the
JavaScript verifier's results to their format.
"""

from typing import Any, Final

import msgspec

import receipt_vectors

PUBLISHED: Final[dict[str, Any]] = msgspec.json.decode(receipt_vectors.VECTORS.read_bytes())
GENUINE: Final = [case for case in PUBLISHED["receipts"] if case["expect"]["verified"]]


def case_file_bytes(case: dict[str, Any]) -> bytes:
    if "file" in case:
        return str(case["file"]).encode()
    base_file, edit = case_file_bytes(PUBLISHED["receipts"][0]), case["edit"]
    offset, insert = edit["at"], bytes.fromhex(edit["insert"])
    return base_file[:offset] + insert + base_file[offset + edit["remove"] :]


def case_genesis_bytes(case: dict[str, Any]) -> bytes:
    return str(PUBLISHED["genesis"][case["genesis"]]).encode()


def to_published_form(result: dict[str, Any]) -> dict[str, Any]:
    """Convert a result of the JavaScript verifier to the format of the vector file."""
    if "refused" in result:
        assert result["refused"]["file"] == "receipt"
        return {"verified": False, "exit_code": 1, "refused": result["refused"]["code"]}
    summary = {"verified": result["ok"], "exit_code": result["exit_code"]}
    last_check = result["checks"][-1]
    assert [check["ok"] for check in result["checks"]][:-1] == [True] * (len(result["checks"]) - 1)
    assert last_check["ok"] is result["ok"]
    if not result["ok"]:
        return summary | {"step": last_check["name"], "sentence": last_check["sentence"]}
    field_names = ("assurance", "height", "time_ms", "status", "reason", "consumed")
    messages = [check["sentence"] for check in result["checks"]]
    return summary | {name: result[name] for name in field_names} | {"sentences": messages}
