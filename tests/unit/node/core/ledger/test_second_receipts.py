"""Tests for protocol level 2, where receipts commit to the AML findings and nodes store the
findings separately.
"""

from functools import cache

import msgspec
import pytest
from msgspec.structs import replace

from tallystick.network.proofs.aml_findings import DAY_S, Finding2, Unit
from tallystick.network.proofs.json_format import receipt_from_bytes, receipt_to_bytes
from tallystick.network.proofs.receipts import (
    BUNDLE,
    Bundle2,
    Outcome2,
    Receipt,
    Receipt2,
    receipt_of,
    without_findings,
)
from tallystick.network.proofs.statement_file import statement_of
from tallystick.network.proofs.statement_verifier import verify_statement
from tallystick.network.proofs.verifier import ACCOUNT_KEY, Verifier
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BLOCK_RECORD, BlockRecord, BlockRecord2
from tallystick.node.core.sync.block_outlines import blanked, check_outline, outline_of
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR, CENTRAL, ROLLING_MINOR, Town, town_genesis


@cache
def raised() -> Town:
    """Return a ledger that was upgraded to protocol level 2.

    Heights 1 to 3 open and fund two accounts at level 1. Height 4 has a payment, and height 5 the
    upgrade. Height 6 has two payments, one of which an AML rule rejects.
    """
    town = Town(replace(town_genesis(), governor=CENTRAL))
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.seal(town.issues(alice, 30_000_00))
    town.seal(town.pays(alice, bob, 25_00))
    town.raise_level()
    town.seal(town.pays(alice, bob, 10_00), town.pays(alice, bob, CAP_MINOR + 1))
    return town


def receipt_at(height: int, index: int) -> Receipt:
    return LedgerReader(raised().ledger).receipt(height, index)


def test_a_payment_settles_after_the_raise_and_its_receipt_says_what_moved() -> None:
    receipt = receipt_at(6, 0)
    assert isinstance(receipt, Receipt2)
    assert receipt.outcome.moved_minor == (10_00,)
    assert receipt.findings is not None
    assert receipt.findings.findings == (
        Finding2(1, 1, 0, Unit.MINOR, 0, 10_00, CAP_MINOR, CAP_MINOR - 10_00),
        Finding2(4, 1, 0, Unit.MINOR, DAY_S, 35_00, ROLLING_MINOR, ROLLING_MINOR - 35_00),
    )
    verdict = Verifier(raised().genesis).receipt(receipt)
    assert verdict.ok, verdict
    assert verdict.amount_minor == 10_00


def test_a_payees_receipt_shows_nothing_of_the_payers_totals_and_verifies() -> None:
    whole = receipt_at(6, 0)
    shown = without_findings(whole)
    file = receipt_to_bytes(shown)
    assert b"observed" in receipt_to_bytes(whole)
    assert b"observed" not in file
    assert Verifier(raised().genesis).receipt(receipt_from_bytes(file)).ok


def test_a_rejected_payment_moves_nothing_and_names_the_rule() -> None:
    receipt = receipt_at(6, 1)
    assert isinstance(receipt.outcome, Outcome2)
    assert receipt.outcome.moved_minor == ()
    verdict = Verifier(raised().genesis).receipt(receipt)
    assert verdict.ok
    assert verdict.reason is RejectReason.CAP_PER_PAYMENT


@pytest.mark.parametrize("height", [4, 5])
def test_receipts_up_to_the_raise_and_the_raises_own_are_of_version_1(height: int) -> None:
    receipt = receipt_at(height, 0)
    assert type(receipt) is Receipt
    assert receipt.outcome.version == 1
    assert Verifier(raised().genesis).receipt(receipt).ok


def test_a_bundle_holds_the_same_receipts() -> None:
    reader, bodies = LedgerReader(raised().ledger), raised().records[5].bodies
    bundle = BUNDLE.decode(reader.bundle(6, [0, 1]))
    assert isinstance(bundle, Bundle2)
    for index, item in enumerate(bundle.items):
        assert receipt_of(bodies[index], bundle.block, item) == receipt_at(6, index)


def test_blocks_below_level_2_are_stored_in_the_form_that_they_always_had() -> None:
    store = raised().ledger.store
    rows = {
        height: store.get(schema.at_height(schema.BLOCK, height)) or b"" for height in (4, 5, 6)
    }
    assert {height: len(msgspec.msgpack.decode(row)) for height, row in rows.items()} == {
        4: 5,
        5: 5,
        6: 6,
    }
    record = BLOCK_RECORD.decode(rows[6])
    assert type(record) is BlockRecord2
    assert msgspec.msgpack.encode(record) == rows[6]


def test_a_statement_over_payments_of_level_2_is_complete() -> None:
    town = Town()
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.seal(town.issues(alice, 30_000_00))
    town.raise_level()
    key = ACCOUNT_KEY + alice.account
    before = LedgerReader(town.ledger).proven(key)
    (paid,) = town.seal(town.pays(alice, bob, 10_00))
    reader = LedgerReader(town.ledger)
    receipts = [reader.receipt(paid.height, paid.index)]
    statement = statement_of(alice.account, [before, reader.proven(key)], receipts)
    verdict = verify_statement(statement, town.genesis)
    assert verdict.ok, verdict


def test_who_joins_from_a_snapshot_believes_such_a_block_without_its_findings() -> None:
    record = raised().records[5]
    assert type(blanked(record)) is BlockRecord
    assert [each.reason for each in check_outline(outline_of(record))] == [0, 120]
