"""Approvals survive a restart, a restore and a rebuild, and are erased with the account holder."""

import asyncio
from pathlib import Path

from sqlalchemy import select

from tallystick.network.wire.transactions import Transfer
from tallystick.network.wire.transactions.codec import encode
from tallystick.services.books.index.rebuild import rebuild_tables
from tallystick.services.database.queries.approvals import list_approvals
from tallystick.services.database.store.approvals import (
    Step,
    StepAction,
    StoredApproval,
    save_approvals,
)
from tallystick.services.database.tables.user_data import APPROVALS
from tallystick.wallet.core.tx_builder import Terms, build_envelope
from tests.books.customers import BANK_VIEWER
from tests.unit.services.books.installation import Installation


async def store_approval(site: Installation, number: int) -> StoredApproval:
    async with site.running() as books:
        now_ms = await books.run_query(lambda snapshot: snapshot.as_of.time_ms)
        digest = bytes([number]) * 32
        envelope = build_envelope(Terms.of(books.genesis), site.erika.account, digest, now_ms, None)
        raw = encode(Transfer(*envelope, site.max.account, "USD", 100))
        step = Step(StepAction.PREPARED, "anna", now_ms, b"a", b"signature")
        approval = StoredApproval(digest, BANK_VIEWER.bank, raw, (b"a", b"b"), 2, (step,))
        await books.database.write_durably(save_approvals, books.keys, [approval])
        return approval


async def read_open_approvals(site: Installation) -> list[StoredApproval]:
    async with site.running() as books:
        page = await books.run_query(list_approvals, BANK_VIEWER, True, None, 0)
        return [view.stored for view in page.approvals]


async def test_approvals_survive_restart_restore_and_rebuild(url: str, tmp_path: Path) -> None:
    site = Installation(url, tmp_path)
    first = await store_approval(site, 1)
    backup = await asyncio.to_thread(site.back_up)
    second = await store_approval(site, 2)
    assert await read_open_approvals(site) == [second, first]
    await site.restore(backup)
    assert await read_open_approvals(site) == [first]
    async with site.running() as books:
        await rebuild_tables(books.database, books.genesis, lambda *_: None, grace_s=0)
    third = await store_approval(site, 3)
    assert await read_open_approvals(site) == [third, first]


async def test_erasing_the_account_holder_deletes_approvals(url: str, tmp_path: Path) -> None:
    site = Installation(url, tmp_path)
    await store_approval(site, 1)
    await site.erase_erika()
    async with site.running() as books:
        assert await books.database.read(lambda db: db.execute(select(APPROVALS)).all()) == []
