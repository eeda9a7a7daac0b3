"""Current apps accept what later protocol levels add to receipts and never report it as forged."""

import msgspec
import pytest

from tallystick.network.wire.genesis import genesis_from_json
from tallystick.network.wire.reason_codes import FIRST_BY_NUMBER, RejectReason, reason_of
from tallystick.wallet.core.outcomes import Interim, Rejected, Settled
from tallystick.wallet.verification.response_checks import Checker
from tests.verifier.published import PUBLISHED, file_of, genesis_of


def receipt(name: str) -> tuple[bytes, Checker]:
    (case,) = [each for each in PUBLISHED["receipts"] if each["name"] == f"version 2: {name}"]
    return file_of(case), Checker(genesis_from_json(genesis_of(case)))


def test_a_reason_that_nobody_knows_yet_is_one_and_has_its_number_for_a_name() -> None:
    later = reason_of(FIRST_BY_NUMBER)
    assert isinstance(later, RejectReason)
    assert (later.code, later.number, later.on_ledger) == ("REASON_200", 200, True)
    assert reason_of(FIRST_BY_NUMBER) is later
    assert (reason_of(0), reason_of(FIRST_BY_NUMBER - 1)) == (None, None)


@pytest.mark.parametrize(
    ("name", "outcome", "says"),
    [
        ("a reason of a later release", Rejected, "rejected (REASON_200)"),
        ("it waits for a reason of a later release", Interim, "held (REASON_65535)"),
        ("it ended for a cause of a later release", Settled, "settled"),
        ("a kind of a later release", Settled, "settled"),
    ],
)
def test_an_app_goes_on_with_what_it_can_judge(name: str, outcome: type, says: str) -> None:
    file, checker = receipt(name)
    found = checker.receipt_of_place("node", msgspec.json.decode(file))
    assert isinstance(found, outcome)
    assert says in str(found)
