"""Held payments over HTTP are visible to the payee's bank only after they settle, and to the payer
in every list.
"""

import json
from collections.abc import Iterator

import pytest

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import TRANSACTION
from tests.security.stage import OTHER, OWN, Stage, payment_of

WAITS = (Status.HELD, False, RejectReason.A_PERSON_DECIDES.number)
DENIED = (Status.REJECTED, True, RejectReason.DENIED.number)
LAPSED = (Status.EXPIRED, True, RejectReason.NOBODY_DECIDED.number)
SETTLED = (Status.SETTLED, True, 0)


@pytest.fixture(scope="module")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    with Stage(tmp_path_factory.mktemp("waits")) as started:
        started.node.ledger.raws.append(payment_of(OWN, OTHER, 5))
        yield started


@pytest.mark.parametrize("path", ["/v1/receipts/{}/{}", "/v1/transactions/{}/{}"])
def test_a_payees_bank_hears_the_same_of_a_payment_that_waits_as_of_none(
    stage: Stage, path: str
) -> None:
    payment = TRANSACTION.decode(stage.node.ledger.raws[-1])
    payee, payer = (stage.issuer.token("read:own", bank) for bank in (3, 2))
    place = path.format(OWN.hex(), payment.id.hex())
    none = stage.edge.call("GET", path.format(OWN.hex(), "00" * 32), token=payee)
    for said in (WAITS, DENIED, LAPSED):
        stage.node.ledger.said = said
        told = stage.edge.call("GET", place, token=payee)
        assert (told.status, told.code) == (none.status, none.code) == (403, "FOREIGN_ACCOUNT")
        assert stage.edge.call("GET", place, token=payer).status == 200
    stage.node.ledger.said = SETTLED
    assert stage.edge.call("GET", place, token=payee).status == 200


def test_a_payment_that_ended_later_is_among_the_used_ids(stage: Stage) -> None:
    """Its body is in an earlier block, so its receipt is fetched separately."""
    ledger = stage.node.ledger
    ledger.said, ledger.waited = SETTLED, 1
    ids = [TRANSACTION.decode(raw).id.hex() for raw in (stage.settled, ledger.raws[-1])]
    for some, with_receipt in ((ids, [stage.settled.hex()]), (ids[1:], [])):
        body = json.dumps({"ids": some}).encode()
        path = f"/v1/accounts/{OWN.hex()}/ids?receipts=yes"
        reply = stage.edge.call("POST", path, body, stage.issuer.token("read:own", 2))
        assert reply.status == 200
        assert (reply.document["used"], reply.document["transactions"]) == (some, with_receipt)
        assert len(reply.document["bundles"]) == len(with_receipt)
