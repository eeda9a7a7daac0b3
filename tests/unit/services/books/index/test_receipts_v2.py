"""At protocol level 2, the books service stores AML findings with outcomes and shows them only to
authorized viewers.
"""

import msgspec
import pytest
from msgspec.structs import replace

from tallystick.network.proofs.block_range import BLOCK_RUN
from tallystick.network.proofs.receipts import Receipt2, Status
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import Refused
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.queries.payments import get_payment
from tallystick.services.database.queries.receipt_redaction import fetch_visible_receipt
from tallystick.services.database.visibility import Viewer
from tallystick.services.sql.connections import Database
from tests.books.block_ranges import iter_encoded_ranges
from tests.books.ledgers import (
    ALDER,
    BIRCH,
    CAP_MINOR,
    FakeLedger,
    load_books,
)

BANKS = {"payer's": Viewer("a", participant=ALDER), "payee's": Viewer("b", participant=BIRCH)}


def make_level_2_ledger() -> tuple[FakeLedger, LedgerPosition]:
    """Return a level 2 ledger and the position of a payment that nearly reached a limit."""
    ledger = FakeLedger(level=1)
    alice, bob = ledger.open(ALDER), ledger.open(BIRCH)
    ledger.seal(ledger.make_issue(alice, 30_000_00))
    ledger.upgrade_to(2)
    (outcome, _) = ledger.seal(
        ledger.make_transfer(alice, bob, CAP_MINOR), ledger.make_transfer(alice, bob, CAP_MINOR + 1)
    )
    return ledger, LedgerPosition(outcome.height, outcome.index)


async def test_only_payers_bank_sees_findings(
    database: Database,
) -> None:
    ledger, position = make_level_2_ledger()
    books = await load_books(database, ledger)
    payer, payee = [
        await books.run_query(get_payment, viewer, position) for viewer in BANKS.values()
    ]
    assert [(finding.rule, finding.observed_minor) for finding in payer.findings] == [
        (1, CAP_MINOR),
        (4, CAP_MINOR),
    ]
    assert payee.findings == ()
    assert payee.status is Status.SETTLED


async def test_both_banks_get_valid_receipts_but_only_one_sees_findings(
    database: Database,
) -> None:
    ledger, position = make_level_2_ledger()
    books = await load_books(database, ledger)
    has_findings = {}
    for name, viewer in BANKS.items():
        entry = await books.run_query(get_payment, viewer, position)
        receipt = await books.run_query(fetch_visible_receipt, viewer, entry)
        assert isinstance(receipt, Receipt2)
        assert Verifier(ledger.genesis).receipt(receipt).ok
        has_findings[name] = receipt.findings is not None
    assert has_findings == {"payer's": True, "payee's": False}


def test_findings_not_matching_commitments_are_refused() -> None:
    ledger, position = make_level_2_ledger()
    (data,) = iter_encoded_ranges(ledger)
    block_range = BLOCK_RUN.decode(data)
    block = block_range.blocks[position.height - 1]
    first, second = block.findings
    for findings in ((second, first), (first, b""), (first,), (first, second[:-1] + b"\x00")):
        blocks = (*block_range.blocks[: position.height - 1], replace(block, findings=findings))
        tampered = msgspec.msgpack.encode(replace(block_range, blocks=blocks))
        checker = BlockRangeVerifier(ledger.genesis, 0, ledger.blocks[0].header.parent_link)
        with pytest.raises(Refused, match="do not match the commitments in its outcomes"):
            checker.verify_next_range(tampered)
