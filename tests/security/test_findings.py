"""AML findings, including fraud scores, go to the payer's bank but not to a customer app that
submits the payment.
"""

from pathlib import Path

import msgspec
import pytest

from tallystick.network.proofs.json_format import receipt_to_document
from tallystick.network.proofs.receipts import BUNDLE, receipt_of, without_findings
from tallystick.network.wire.transactions.codec import body_id
from tallystick.node.core.effects import Answer
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tests.security.stage import OWN, Stage
from tests.unit.wallet.test_second_receipts import raised


@pytest.mark.parametrize(("scopes", "is_told"), [("submit", True), ("submit read:accounts", False)])
def test_the_answer_to_a_submission_has_findings_for_the_bank_alone(
    tmp_path: Path, scopes: str, is_told: bool
) -> None:
    reader, height = LedgerReader(raised().ledger), len(raised().blocks)
    whole = reader.receipt(height, 0)
    assert whole.findings is not None
    wanted = whole if is_told else without_findings(whole)
    with Stage(tmp_path) as stage:
        raw, ledger = stage.settled, stage.node.ledger
        ledger.receipt, ledger.bundle = reader.receipt, reader.bundle
        stage.node.answers[raw] = Answer("final", body_id(raw), height=height)
        token = stage.issuer.token(scopes, 2, accounts=[OWN.hex()])
        as_json = stage.edge.submit(token, raw)
        headers = {"Content-Type": "application/msgpack"}
        body = msgspec.msgpack.encode((3, 1_000, [raw]))
        as_msgpack = stage.edge.call("POST", "/v1/transactions", body, token, headers)
    assert as_json.document["results"][0]["receipt"] == receipt_to_document(wanted)
    bundle = BUNDLE.decode(msgspec.msgpack.decode(as_msgpack.body)[1][0])
    assert receipt_of(whole.transaction, bundle.block, bundle.items[0]) == wanted
