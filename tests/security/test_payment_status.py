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
from tests.security.api_harness import OTHER, OWN, NodeApiHarness, signed_transfer

INSUFFICIENT_FUNDS = RejectReason.INSUFFICIENT_FUNDS
EXPECTED_FIELDS = {
    (Status.SETTLED, True, 0): ("final", "settled", None),
    (Status.REJECTED, True, INSUFFICIENT_FUNDS.number): ("final", "rejected", "INSUFFICIENT_FUNDS"),
    (Status.EXPIRED, True, RejectReason.SETTLE_BY_PASSED.number): (
        "final",
        "expired",
        "SETTLE_BY_PASSED",
    ),
    (Status.QUEUED, False, INSUFFICIENT_FUNDS.number): ("waiting", "queued", "INSUFFICIENT_FUNDS"),
    (Status.HELD, False, RejectReason.ROLLING_TOTAL.number): ("waiting", "held", "ROLLING_TOTAL"),
}
"""Maps a receipt's outcome to the state, status and reason in the response."""


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeApiHarness]:
    with NodeApiHarness(tmp_path_factory.mktemp("became")) as harness:
        yield harness


@pytest.mark.parametrize("said", EXPECTED_FIELDS, ids=lambda said: said[0].name)
def test_submit_and_lookup_report_payment_status(
    api: NodeApiHarness, said: tuple[Status, bool, int]
) -> None:
    api.node.ledger.outcome_fields = said
    submit_response = api.edge.submit(api.issuer.token("submit", 2), api.settled, wait="final")
    settled = TRANSACTION.decode(api.settled)
    path = f"/v1/transactions/{OWN.hex()}/{settled.id.hex()}"
    lookup_response = api.edge.call("GET", path, token=api.issuer.token("read:own", 2))
    for result in (submit_response.document["results"][0], lookup_response.document):
        assert (result["state"], result["status"], result["reason"]) == EXPECTED_FIELDS[said]


def test_unknown_reason_is_reported_as_number(api: NodeApiHarness) -> None:
    outcome = replace(api.node.ledger.receipt(1, 0).outcome, status=Status.REJECTED, reason=9999)
    assert (summarize_outcome(outcome).status, summarize_outcome(outcome).reason) == (
        "rejected",
        "9999",
    )


def test_unordered_transaction_has_no_status(api: NodeApiHarness) -> None:
    response = api.edge.submit(api.issuer.token("submit", 2), signed_transfer(OWN, OTHER, 9))
    (result,) = response.document["results"]
    assert (result["state"], result["status"]) == ("received", None)
