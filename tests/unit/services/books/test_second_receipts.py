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
from tallystick.services.books.cursor import Place
from tallystick.services.books.database import Database
from tallystick.services.books.queries import payment
from tallystick.services.books.receipt_redaction import receipt_for
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR, CENTRAL, Town, filled_books, town_genesis
from tests.books.runs import runs_of

BANKS = {"payer's": Viewer("a", participant=ALDER), "payee's": Viewer("b", participant=BIRCH)}


def raised() -> tuple[Town, Place]:
    """Return a level 2 ledger and the position of a payment that nearly reached a limit."""
    town = Town(replace(town_genesis(), governor=CENTRAL))
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.seal(town.issues(alice, 30_000_00))
    town.raise_level()
    (paid, _) = town.seal(town.pays(alice, bob, CAP_MINOR), town.pays(alice, bob, CAP_MINOR + 1))
    return town, Place(paid.height, paid.index)


async def test_the_payers_bank_sees_what_the_rules_saw_and_the_payees_bank_does_not(
    database: Database,
) -> None:
    town, place = raised()
    books = await filled_books(database, town)
    payer, payee = [await books.ask(payment, viewer, place) for viewer in BANKS.values()]
    assert [(each.rule, each.observed_minor) for each in payer.findings] == [(1, CAP_MINOR), (4, CAP_MINOR)]  # fmt: skip
    assert payee.findings == ()
    assert payee.status is Status.SETTLED


async def test_both_banks_get_a_receipt_that_verifies_and_only_one_has_findings(
    database: Database,
) -> None:
    town, place = raised()
    books = await filled_books(database, town)
    shown = {}
    for name, viewer in BANKS.items():
        found = await books.ask(payment, viewer, place)
        receipt = await books.ask(receipt_for, viewer, found)
        assert isinstance(receipt, Receipt2)
        assert Verifier(town.genesis).receipt(receipt).ok
        shown[name] = receipt.findings is not None
    assert shown == {"payer's": True, "payee's": False}


def test_findings_that_the_outcomes_do_not_commit_to_are_refused() -> None:
    town, place = raised()
    (data,) = runs_of(town)
    run = BLOCK_RUN.decode(data)
    block = run.blocks[place.height - 1]
    first, second = block.findings
    for findings in ((second, first), (first, b""), (first,), (first, second[:-1] + b"\x00")):
        blocks = (*run.blocks[: place.height - 1], replace(block, findings=findings))
        false = msgspec.msgpack.encode(replace(run, blocks=blocks))
        checker = BlockRangeVerifier(town.genesis, 0, town.blocks[0].header.parent_link)
        with pytest.raises(Refused, match="do not match the commitments in its outcomes"):
            checker.take(false)
