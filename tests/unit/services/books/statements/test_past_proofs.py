"""A statement can be proven for any indexed period, even if no proofs were collected at the
time.
"""

import pytest

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.statement_file import compute_asset_totals
from tallystick.network.proofs.statement_verifier import verify_statement
from tallystick.network.wire.errors import Refused
from tallystick.services.books.statements.historical_proofs import jobs
from tallystick.services.books.statements.historical_proofs.jobs import (
    add_proof_job,
    find_proof_job,
)
from tallystick.services.books.statements.historical_proofs.replay import generate_proofs
from tallystick.services.books.statements.proofs import build_proven_statement
from tallystick.services.database.queries.statements import fetch_statement_totals
from tallystick.services.database.visibility import Viewer
from tallystick.services.sql.connections import Database
from tallystick.wallet.history.receipt_checks import check_period
from tests.books.ledgers import ALDER, UPGRADE_BLOCKS, FakeLedger, load_books
from tests.unit.network.proofs.sample_statement import get_fixture

BANK = Viewer("Alder Bank", participant=ALDER)
FIRST_HEIGHT = UPGRADE_BLOCKS + 5
"""The block after the one that funds Alice."""


async def test_past_period_is_proven_by_replaying_blocks(database: Database) -> None:
    fake_ledger, account = get_fixture().fake_ledger, get_fixture().alice.account
    books = await load_books(database, fake_ledger)
    last_height = len(fake_ledger.blocks) - 2
    with pytest.raises(Refused, match="No proofs are stored for this account yet"):
        await build_proven_statement(books, BANK, account, FIRST_HEIGHT, last_height)
    await database.write_durably(add_proof_job, account, FIRST_HEIGHT, last_height)
    progress: list[tuple[int, int]] = []
    assert (
        await generate_proofs(
            database, fake_ledger.genesis, lambda *heights: progress.append(heights)
        )
        > 2
    )
    proven = await build_proven_statement(books, BANK, account, FIRST_HEIGHT, last_height)
    verification = verify_statement(proven, fake_ledger.genesis)
    assert verification.ok, verification
    begin, end = (proven.records[index].block.header.height for index in (0, -1))
    assert (begin, end) == (FIRST_HEIGHT - 1, last_height)
    indexed_totals = await books.run_query(
        fetch_statement_totals, BANK, account, FIRST_HEIGHT, last_height
    )
    assert {total.asset: total.closing_minor for total in compute_asset_totals(proven)} == {
        total.asset.code: total.closing_minor for total in indexed_totals
    }
    assert progress[-1] == (last_height, last_height)
    job = await database.read(find_proof_job, account, FIRST_HEIGHT, last_height)
    assert job is not None
    assert not job.is_open
    assert await generate_proofs(database, fake_ledger.genesis) == 0, "nothing is left to be made"


async def test_statement_can_start_at_genesis(database: Database) -> None:
    fake_ledger, account = get_fixture().fake_ledger, get_fixture().alice.account
    books = await load_books(database, fake_ledger)
    await database.write_durably(add_proof_job, account, 1, FIRST_HEIGHT + 4)
    await generate_proofs(database, fake_ledger.genesis)
    proven = await build_proven_statement(books, BANK, account, 1, FIRST_HEIGHT + 4)
    assert proven.records[0].value is None, "the account did not exist yet"
    assert verify_statement(proven, fake_ledger.genesis).ok


async def test_first_day_is_covered_if_account_was_funded_in_block_1(database: Database) -> None:
    fake_ledger = FakeLedger(level=1)  # at a later level, block 1 is an upgrade
    root = fake_ledger.get_root_holder(ALDER)
    fake_ledger.seal(fake_ledger.make_issue(root, 5_00))
    fake_ledger.seal(fake_ledger.make_issue(root, 2_00))
    books = await load_books(database, fake_ledger)
    await database.write_durably(add_proof_job, root.account, 1, 2)
    await generate_proofs(database, fake_ledger.genesis)
    proven = await build_proven_statement(books, BANK, root.account, 1, 2)
    check_period(proven, "2026-01-05", "UTC", indexed_height=2)
    assert [(row.opening_minor, row.in_minor) for row in compute_asset_totals(proven)] == [
        (5_00, 2_00)
    ]


async def test_divergent_replay_fails_proof_job(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake_ledger = FakeLedger()
    alice = fake_ledger.open(ALDER)
    fake_ledger.seal(fake_ledger.make_issue(alice, 5_00))
    await load_books(database, fake_ledger)
    await database.write_durably(add_proof_job, alice.account, 1, 2)
    monkeypatch.setattr(
        "tallystick.services.books.statements.historical_proofs.replay.compute_link",
        lambda *_: b"another",
    )
    with pytest.raises(OperationalError, match="block 1 with this release does not reproduce"):
        await generate_proofs(database, fake_ledger.genesis)
    failed_job = await database.read(find_proof_job, alice.account, 1, 2)
    assert failed_job is not None
    assert "block 1 with this release does not reproduce" in failed_job.error_message
    results = [await database.write_durably(add_proof_job, alice.account, 1, 2) for _ in range(2)]
    assert [job.is_open for job in results] == [False, True], "it is reported once, then retried"


async def test_open_proof_jobs_are_limited(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    await load_books(database, get_fixture().fake_ledger)
    monkeypatch.setattr(jobs, "OPEN_MAX", 2)
    for last_height in (5, 6, 5):  # duplicates count once
        await database.write_durably(add_proof_job, b"\x01" * 20, 2, last_height)
    with pytest.raises(Refused, match="are already being generated"):
        await database.write_durably(add_proof_job, b"\x01" * 20, 2, 7)
