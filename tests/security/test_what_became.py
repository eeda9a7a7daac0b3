"""Responses have plain status fields, so clients need not parse receipts to see that a payment was
rejected or held.
"""

from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.node.api.outcome_summary import summarize_outcome
from tests.security.stage import OTHER, OWN, Stage, transfer_of

NO_MONEY = RejectReason.INSUFFICIENT_FUNDS
TOLD = {
    (Status.SETTLED, True, 0): ("final", "settled", None),
    (Status.REJECTED, True, NO_MONEY.number): ("final", "rejected", "INSUFFICIENT_FUNDS"),
    (Status.EXPIRED, True, RejectReason.SETTLE_BY_PASSED.number): ("final", "expired", "SETTLE_BY_PASSED"),
    (Status.QUEUED, False, NO_MONEY.number): ("waiting", "queued", "INSUFFICIENT_FUNDS"),
    (Status.HELD, False, RejectReason.ROLLING_TOTAL.number): ("waiting", "held", "ROLLING_TOTAL"),
}  # fmt: skip
"""Maps a receipt's outcome to the state, status and reason in the response."""


@pytest.fixture(scope="module")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    with Stage(tmp_path_factory.mktemp("became")) as started:
        yield started


@pytest.mark.parametrize("said", TOLD, ids=lambda said: said[0].name)
def test_both_routes_say_what_became_of_a_payment(
    stage: Stage, said: tuple[Status, bool, int]
) -> None:
    stage.node.ledger.said = said
    sent = stage.edge.submit(stage.issuer.token("submit", 2), stage.settled, wait="final")
    settled = TRANSACTION.decode(stage.settled)
    path = f"/v1/transactions/{OWN.hex()}/{settled.id.hex()}"
    asked = stage.edge.call("GET", path, token=stage.issuer.token("read:own", 2))
    for told in (sent.document["results"][0], asked.document):
        assert (told["state"], told["status"], told["reason"]) == TOLD[said]


def test_a_reason_of_a_later_release_is_told_as_its_number(stage: Stage) -> None:
    outcome = replace(stage.node.ledger.receipt(1, 0).outcome, status=Status.REJECTED, reason=9999)
    assert (summarize_outcome(outcome).status, summarize_outcome(outcome).reason) == (
        "rejected",
        "9999",
    )


def test_what_is_not_ordered_yet_has_no_status(stage: Stage) -> None:
    reply = stage.edge.submit(stage.issuer.token("submit", 2), transfer_of(OWN, OTHER, 9))
    (result,) = reply.document["results"]
    assert (result["state"], result["status"]) == ("received", None)
