"""AML findings, including fraud scores, go to the payer's bank but not to a customer app that
submits the payment.
"""

from pathlib import Path

import msgspec
import pytest

from tallystick.network.proofs.json_format import receipt_to_document
from tallystick.network.proofs.receipts import BUNDLE, build_receipt, strip_findings
from tallystick.network.wire.transactions.codec import body_id
from tallystick.node.core.effects import Answer
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tests.books.ledgers import build_everyday_scenario
from tests.security.api_harness import OWN, NodeApiHarness


@pytest.mark.parametrize(("scopes", "is_told"), [("submit", True), ("submit read:accounts", False)])
def test_submission_response_includes_findings_only_for_bank(
    tmp_path: Path, scopes: str, is_told: bool
) -> None:
    day = build_everyday_scenario()
    reader, (height, _) = LedgerReader(day.fake_ledger.ledger), day.places["SETTLED"]
    full_receipt = reader.receipt(height, 0)
    assert full_receipt.findings is not None
    expected = full_receipt if is_told else strip_findings(full_receipt)
    with NodeApiHarness(tmp_path) as harness:
        raw, ledger = harness.settled, harness.node.ledger
        ledger.receipt, ledger.build_bundle = reader.receipt, reader.build_bundle
        harness.node.answers[raw] = Answer("final", body_id(raw), height=height)
        token = harness.issuer.token(scopes, 2, accounts=[OWN.hex()])
        as_json = harness.edge.submit(token, raw)
        headers = {"Content-Type": "application/msgpack"}
        body = msgspec.msgpack.encode((3, 1_000, [raw]))
        as_msgpack = harness.edge.call("POST", "/v1/transactions", body, token, headers)
    assert as_json.document["results"][0]["receipt"] == receipt_to_document(expected)
    bundle = BUNDLE.decode(msgspec.msgpack.decode(as_msgpack.body)[1][0])
    assert build_receipt(full_receipt.transaction, bundle.block, bundle.items[0]) == expected
