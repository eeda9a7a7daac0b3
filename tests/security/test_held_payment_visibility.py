"""Held payments over HTTP are visible to the payee's bank only after they settle, and to the payer
in every list.
"""

import json
from collections.abc import Iterator

import pytest

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import TRANSACTION
from tests.security.api_harness import OTHER, OWN, NodeApiHarness, signed_holdable_payment

HELD = (Status.HELD, False, RejectReason.A_PERSON_DECIDES.number)
DENIED = (Status.REJECTED, True, RejectReason.DENIED.number)
EXPIRED = (Status.EXPIRED, True, RejectReason.NOBODY_DECIDED.number)
SETTLED = (Status.SETTLED, True, 0)


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeApiHarness]:
    with NodeApiHarness(tmp_path_factory.mktemp("waits")) as running:
        running.node.ledger.raws.append(signed_holdable_payment(OWN, OTHER, 5))
        yield running


@pytest.mark.parametrize("path", ["/v1/receipts/{}/{}", "/v1/transactions/{}/{}"])
def test_unsettled_payment_looks_unknown_to_payees_bank(harness: NodeApiHarness, path: str) -> None:
    payment = TRANSACTION.decode(harness.node.ledger.raws[-1])
    payee_token, payer_token = (harness.issuer.token("read:own", bank) for bank in (3, 2))
    payment_path = path.format(OWN.hex(), payment.id.hex())
    unknown_reply = harness.edge.call("GET", path.format(OWN.hex(), "00" * 32), token=payee_token)
    for outcome in (HELD, DENIED, EXPIRED):
        harness.node.ledger.outcome_fields = outcome
        reply = harness.edge.call("GET", payment_path, token=payee_token)
        assert (
            (reply.status, reply.code)
            == (unknown_reply.status, unknown_reply.code)
            == (403, "FOREIGN_ACCOUNT")
        )
        assert harness.edge.call("GET", payment_path, token=payer_token).status == 200
    harness.node.ledger.outcome_fields = SETTLED
    assert harness.edge.call("GET", payment_path, token=payee_token).status == 200


def test_used_ids_include_held_payment_that_was_finalized_later(harness: NodeApiHarness) -> None:
    """Its body is in an earlier block, so its receipt is fetched separately."""
    ledger = harness.node.ledger
    ledger.outcome_fields, ledger.waited = SETTLED, 1
    ids = [TRANSACTION.decode(raw).id.hex() for raw in (harness.settled, ledger.raws[-1])]
    for requested_ids, with_receipt in ((ids, [harness.settled.hex()]), (ids[1:], [])):
        body = json.dumps({"ids": requested_ids}).encode()
        path = f"/v1/accounts/{OWN.hex()}/ids?receipts=yes"
        reply = harness.edge.call("POST", path, body, harness.issuer.token("read:own", 2))
        assert reply.status == 200
        assert (reply.document["used"], reply.document["transactions"]) == (
            requested_ids,
            with_receipt,
        )
        assert len(reply.document["bundles"]) == len(with_receipt)
