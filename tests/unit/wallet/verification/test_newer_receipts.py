"""Current apps accept what later protocol levels add to receipts and never report it as forged."""

import msgspec
import pytest

from tallystick.network.wire.genesis import genesis_from_json
from tallystick.network.wire.reason_codes import FIRST_BY_NUMBER, RejectReason, reason_from_number
from tallystick.wallet.core.outcomes import Interim, Rejected, Settled
from tallystick.wallet.verification.response_checks import Checker
from tests.verifier.published import PUBLISHED, case_file_bytes, case_genesis_bytes


def load_receipt_vector(name: str) -> tuple[bytes, Checker]:
    (case,) = [vector for vector in PUBLISHED["receipts"] if vector["name"] == f"version 2: {name}"]
    return case_file_bytes(case), Checker(genesis_from_json(case_genesis_bytes(case)))


def test_unknown_reason_gets_numbered_code() -> None:
    reason = reason_from_number(FIRST_BY_NUMBER)
    assert isinstance(reason, RejectReason)
    assert (reason.code, reason.number, reason.on_ledger) == ("REASON_200", 200, True)
    assert reason_from_number(FIRST_BY_NUMBER) is reason
    assert (reason_from_number(0), reason_from_number(FIRST_BY_NUMBER - 1)) == (None, None)


@pytest.mark.parametrize(
    ("name", "outcome", "says"),
    [
        ("a reason of a later release", Rejected, "rejected (REASON_200)"),
        ("it waits for a reason of a later release", Interim, "held (REASON_65535)"),
        ("it ended for a cause of a later release", Settled, "settled"),
        ("a kind of a later release", Settled, "settled"),
    ],
)
def test_receipts_from_later_releases_are_accepted(name: str, outcome: type, says: str) -> None:
    content, checker = load_receipt_vector(name)
    result = checker.receipt_of_place("node", msgspec.json.decode(content))
    assert isinstance(result, outcome)
    assert says in str(result)
