"""Tests for protocol level 2, where receipts commit to the AML findings and nodes store the
findings separately.
"""

from functools import cache

import msgspec
import pytest
from msgspec.structs import replace

from tallystick.common.time_units import DAY_S
from tallystick.network.proofs.aml_findings import Finding2, Unit
from tallystick.network.proofs.json_format import receipt_from_bytes, receipt_to_bytes
from tallystick.network.proofs.receipts import (
    BUNDLE,
    Bundle2,
    Outcome2,
    Receipt,
    Receipt2,
    build_receipt,
    strip_findings,
)
from tallystick.network.proofs.statement_file import build_statement
from tallystick.network.proofs.statement_verifier import verify_statement
from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX, Verifier
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BLOCK_RECORD, BlockRecord, BlockRecord2
from tallystick.node.core.sync.block_outlines import (
    build_outline,
    check_outline,
    strip_block_transactions,
)
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tests.books.ledgers import (
    ALDER,
    BIRCH,
    CAP_MINOR,
    CENTRAL,
    ROLLING_MINOR,
    FakeLedger,
    make_test_genesis,
)


@cache
def build_level_2_ledger() -> FakeLedger:
    """Return a ledger that was upgraded to protocol level 2.

    Heights 1 to 3 open and fund two accounts at level 1. Height 4 has a payment, and height 5 the
    upgrade. Height 6 has two payments, one of which an AML rule rejects.
    """
    fake_ledger = FakeLedger(replace(make_test_genesis(), governor=CENTRAL), level=1)
    alice, bob = fake_ledger.open(ALDER), fake_ledger.open(BIRCH)
    fake_ledger.seal(fake_ledger.make_issue(alice, 30_000_00))
    fake_ledger.seal(fake_ledger.make_transfer(alice, bob, 25_00))
    fake_ledger.upgrade_to(2)
    fake_ledger.seal(
        fake_ledger.make_transfer(alice, bob, 10_00),
        fake_ledger.make_transfer(alice, bob, CAP_MINOR + 1),
    )
    return fake_ledger


def read_receipt(height: int, index: int) -> Receipt:
    return LedgerReader(build_level_2_ledger().ledger).receipt(height, index)


def test_level_2_receipt_has_moved_amount_and_findings() -> None:
    receipt = read_receipt(6, 0)
    assert isinstance(receipt, Receipt2)
    assert receipt.outcome.moved_minor == (10_00,)
    assert receipt.findings is not None
    assert receipt.findings.findings == (
        Finding2(1, 1, 0, Unit.MINOR, 0, 10_00, CAP_MINOR, CAP_MINOR - 10_00),
        Finding2(4, 1, 0, Unit.MINOR, DAY_S, 35_00, ROLLING_MINOR, ROLLING_MINOR - 35_00),
    )
    verification = Verifier(build_level_2_ledger().genesis).receipt(receipt)
    assert verification.ok, verification
    assert verification.amount_minor == 10_00


def test_payee_receipt_hides_findings_and_verifies() -> None:
    full_receipt = read_receipt(6, 0)
    redacted = strip_findings(full_receipt)
    encoded = receipt_to_bytes(redacted)
    assert b"observed" in receipt_to_bytes(full_receipt)
    assert b"observed" not in encoded
    assert Verifier(build_level_2_ledger().genesis).receipt(receipt_from_bytes(encoded)).ok


def test_rejected_payment_receipt_has_zero_amount_and_names_rule() -> None:
    receipt = read_receipt(6, 1)
    assert isinstance(receipt.outcome, Outcome2)
    assert receipt.outcome.moved_minor == ()
    verification = Verifier(build_level_2_ledger().genesis).receipt(receipt)
    assert verification.ok
    assert verification.reason is RejectReason.CAP_PER_PAYMENT


@pytest.mark.parametrize("height", [4, 5])
def test_receipts_through_upgrade_block_are_version_1(height: int) -> None:
    receipt = read_receipt(height, 0)
    assert type(receipt) is Receipt
    assert receipt.outcome.version == 1
    assert Verifier(build_level_2_ledger().genesis).receipt(receipt).ok


def test_bundle_matches_individual_receipts() -> None:
    reader, bodies = (
        LedgerReader(build_level_2_ledger().ledger),
        build_level_2_ledger().records[5].bodies,
    )
    bundle = BUNDLE.decode(reader.build_bundle(6, [0, 1]))
    assert isinstance(bundle, Bundle2)
    for index, item in enumerate(bundle.items):
        assert build_receipt(bodies[index], bundle.block, item) == read_receipt(6, index)


def test_blocks_below_level_2_keep_storage_format() -> None:
    store = build_level_2_ledger().ledger.store
    rows = {
        height: store.get(schema.height_key(schema.BLOCK, height)) or b"" for height in (4, 5, 6)
    }
    assert {height: len(msgspec.msgpack.decode(row)) for height, row in rows.items()} == {
        4: 5,
        5: 5,
        6: 6,
    }
    record = BLOCK_RECORD.decode(rows[6])
    assert type(record) is BlockRecord2
    assert msgspec.msgpack.encode(record) == rows[6]


def test_statement_with_level_2_payments_verifies() -> None:
    fake_ledger = FakeLedger(level=1)
    alice, bob = fake_ledger.open(ALDER), fake_ledger.open(BIRCH)
    fake_ledger.seal(fake_ledger.make_issue(alice, 30_000_00))
    fake_ledger.upgrade_to(2)
    key = ACCOUNT_KEY_PREFIX + alice.account
    opening_proof = LedgerReader(fake_ledger.ledger).prove_record(key)
    (outcome,) = fake_ledger.seal(fake_ledger.make_transfer(alice, bob, 10_00))
    reader = LedgerReader(fake_ledger.ledger)
    receipts = [reader.receipt(outcome.height, outcome.index)]
    statement = build_statement(alice.account, [opening_proof, reader.prove_record(key)], receipts)
    verification = verify_statement(statement, fake_ledger.genesis)
    assert verification.ok, verification


def test_snapshot_block_outline_verifies_without_findings() -> None:
    record = build_level_2_ledger().records[5]
    assert type(strip_block_transactions(record)) is BlockRecord
    assert [outcome.reason for outcome in check_outline(build_outline(record))] == [0, 120]
