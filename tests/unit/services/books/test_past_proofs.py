"""A statement can be proven for any indexed period, even if no proofs were collected at the
time.
"""

import pytest

from tallystick.network.proofs.statement_file import totals_of
from tallystick.network.proofs.statement_verifier import verify_statement
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.services.books.database import Database
from tallystick.services.books.historical_proofs import jobs
from tallystick.services.books.historical_proofs.jobs import add_proof_job, find_proof_job
from tallystick.services.books.historical_proofs.replay import make_proofs
from tallystick.services.books.queries import statement
from tallystick.services.books.statement_proofs import prove
from tallystick.services.books.visibility import Viewer
from tallystick.wallet.history.receipt_checks import check_period
from tests.books.ledgers import ALDER, Town, filled_books
from tests.unit.network.proofs.test_statement_verifier import kept

BANK = Viewer("Alder Bank", participant=ALDER)


async def test_a_past_time_is_proven_by_executing_its_blocks_again(database: Database) -> None:
    town, account = kept().town, kept().alice.account
    books = await filled_books(database, town)
    last = len(town.blocks) - 2
    with pytest.raises(Refused, match="No proofs are stored for this account yet"):
        await prove(books, BANK, account, 5, last)
    await database.keep(add_proof_job, account, 5, last)
    told: list[tuple[int, int]] = []
    assert await make_proofs(database, town.genesis, lambda *heights: told.append(heights)) > 2
    made = await prove(books, BANK, account, 5, last)
    verdict = verify_statement(made, town.genesis)
    assert verdict.ok, verdict
    begin, end = (made.records[at].block.header.height for at in (0, -1))
    assert (begin, end) == (4, last)
    said = await books.ask(statement, BANK, account, 5, last)
    assert {each.asset: each.closing_minor for each in totals_of(made)} == {each.asset.code: each.closing_minor for each in said}  # fmt: skip
    assert told[-1] == (last, last)
    done = await database.read(find_proof_job, account, 5, last)
    assert done is not None
    assert not done.is_open
    assert await make_proofs(database, town.genesis) == 0, "nothing is left to be made"


async def test_a_statement_may_begin_with_the_network(database: Database) -> None:
    town, account = kept().town, kept().alice.account
    books = await filled_books(database, town)
    await database.keep(add_proof_job, account, 1, 9)
    await make_proofs(database, town.genesis)
    made = await prove(books, BANK, account, 1, 9)
    assert made.records[0].value is None, "the account did not exist yet"
    assert verify_statement(made, town.genesis).ok


async def test_first_day_is_covered_if_account_was_funded_in_block_1(database: Database) -> None:
    town = Town()
    root = town.root(ALDER)
    town.seal(town.issues(root, 5_00))
    town.seal(town.issues(root, 2_00))
    books = await filled_books(database, town)
    await database.keep(add_proof_job, root.account, 1, 2)
    await make_proofs(database, town.genesis)
    proven = await prove(books, BANK, root.account, 1, 2)
    check_period(proven, "2026-01-05", "UTC", reached=2)
    assert [(row.opening_minor, row.in_minor) for row in totals_of(proven)] == [(5_00, 2_00)]


async def test_blocks_that_execute_differently_here_prove_nothing(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    town = Town()
    alice = town.open(ALDER)
    town.seal(town.issues(alice, 5_00))
    await filled_books(database, town)
    await database.keep(add_proof_job, alice.account, 1, 2)
    monkeypatch.setattr(
        "tallystick.services.books.historical_proofs.replay.link_of", lambda *_: b"another"
    )
    with pytest.raises(OperationalError, match="block 1 with this release does not reproduce"):
        await make_proofs(database, town.genesis)
    failed = await database.read(find_proof_job, alice.account, 1, 2)
    assert failed is not None
    assert "block 1 with this release does not reproduce" in failed.why
    said = [await database.keep(add_proof_job, alice.account, 1, 2) for _ in range(2)]
    assert [each.is_open for each in said] == [False, True], "it is told once, then tried again"


async def test_wishes_at_once_are_bounded(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    await filled_books(database, kept().town)
    monkeypatch.setattr(jobs, "OPEN_MAX", 2)
    for last in (5, 6, 5):  # duplicates count once
        await database.keep(add_proof_job, b"\x01" * 20, 2, last)
    with pytest.raises(Refused, match="are already being generated"):
        await database.keep(add_proof_job, b"\x01" * 20, 2, 7)
