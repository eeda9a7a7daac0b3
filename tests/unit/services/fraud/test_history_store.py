"""The stored history gives the scores of one in memory, whatever happens to the service."""

import asyncio

import pytest
from msgspec.structs import replace
from sqlalchemy import delete, select, update

from tallystick.common.errors import InvariantError, OperationalError
from tallystick.network.wire.genesis import genesis_hash
from tallystick.services.database.tables.fraud import (
    HISTORIES,
    HISTORY_HEADS,
    SCORED_RANGES,
    SNAPSHOT_FILE,
)
from tallystick.services.fraud import stream_scorer
from tallystick.services.fraud.account_profile import AccountActivity
from tallystick.services.fraud.activity_store import activity_cache
from tallystick.services.fraud.features import HISTORY_EXPIRY_MS
from tallystick.services.fraud.history_store import stored_history, sweep
from tallystick.services.fraud.history_store.heads import Head
from tallystick.services.fraud.history_store.stored_history import (
    HistoryOwner,
    StoredHistory,
    do_nothing,
)
from tallystick.services.fraud.payment_record import Party
from tallystick.services.fraud.payment_source import fetch_payments_after
from tallystick.services.fraud.replay import replay_scores
from tallystick.services.fraud.score_recorder import RecordedScoresLost
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.services.fraud.shared_files import read_file, store_files
from tallystick.services.sql.leases import Lease, LeaseLost
from tests.unit.services.fraud.history_states import encode_snapshot
from tests.unit.services.fraud.model_approvers import bank
from tests.unit.services.fraud.simple_towns import generate_payments
from tests.unit.services.fraud.trained_models import strict_model

__all__ = ["bank"]  # fixtures


async def read_table(bank, table):
    query = select(table).order_by(*table.primary_key)
    return await bank.books.database.read(lambda connection: connection.execute(query).all())


async def execute(bank, statement):
    await bank.books.database.write(lambda connection: connection.execute(statement).rowcount)


async def pay_and_verify_scores(bank):
    await bank.pay(21_00)
    await bank.catch_up()
    assert (await replay_scores(bank.books, lambda _: strict_model())).differ == ()


def generate_linked_payments():
    """Return payments with linked accounts, and a pause in which every history expires."""
    payments = [labelled.payment for labelled in generate_payments(7, 16, 150)][:600]
    for index, payment in enumerate(payments):
        linked = payment.payer, payments[index // 2].payee
        party = None if index % 5 else Party(payment.payer, payment.payer, linked)
        time_ms = payment.time_ms + (HISTORY_EXPIRY_MS if index >= 300 else 0)
        payments[index] = replace(payment, bank=0, time_ms=time_ms, payer_party=party)
    return payments


async def test_scores_survive_eviction_expiry_restarts_and_failed_writes(bank, monkeypatch):
    def fail(_):
        raise OperationalError("the disk is full")

    monkeypatch.setattr(activity_cache, "ENTRIES_MAX", 20)
    monkeypatch.setattr(stored_history, "SWEEP_INTERVAL_S", 0)
    monkeypatch.setattr(sweep, "PAGE_SIZE", 50)
    payments, reference = generate_linked_payments(), PaymentScorer(strict_model())
    await bank.stream.open_history()
    for start in range(0, len(payments), 30):
        if start % 180 == 0:
            (head,) = await read_table(bank, HISTORY_HEADS)
            scorer = PaymentScorer(strict_model())
            stored = await StoredHistory.open(bank.books.database, Head(*head), scorer)
            assert len(stored.cache) == 0
        batch = payments[start : start + 30]
        await scorer.load_history(batch)
        assert scorer.process_payments(batch) == reference.process_payments(batch)
        with pytest.raises(OperationalError):
            await stored.write(write_results=fail)
        stored.cache.evict()
        await stored.write()
        stored.cache.evict()
        assert len(stored.cache) <= 20
    assert scorer.trees[0].dump() == reference.trees[0].dump()
    assert {row.activity is None for row in await read_table(bank, HISTORIES)} == {True, False}


async def test_slow_read_never_replaces_a_newer_entry(bank, monkeypatch):
    async def read_slowly(*arguments):
        rows = await read(*arguments)
        has_read.set()
        await may_return.wait()
        return rows

    stored, read = await bank.stream.open_history(), bank.books.database.read
    cache, has_read, may_return = stored.cache, asyncio.Event(), asyncio.Event()
    monkeypatch.setattr(activity_cache, "BYTES_MAX", 0)
    monkeypatch.setattr(bank.books.database, "read", read_slowly)
    load = asyncio.create_task(cache.load({b"key"}))
    await has_read.wait()
    cache[b"key"] = AccountActivity(1, 2)
    await stored.write()
    cache.evict()
    may_return.set()
    await load
    assert cache.get(b"key") == AccountActivity(1, 2)
    cache.evict()
    with pytest.raises(InvariantError, match="before it was loaded"):
        cache.get(b"key")


async def test_lost_acknowledgement_is_harmless_but_a_lost_write_is_detected(bank):
    stored = await bank.stream.open_history()
    earlier_head = stored.head
    await bank.catch_up()
    stored.head = earlier_head
    await pay_and_verify_scores(bank)
    await execute(bank, update(HISTORY_HEADS).values(position=stored.head.position - 1))
    with pytest.raises(RecordedScoresLost):
        await bank.stream.write_results()


async def test_instance_that_loses_the_lease_drops_its_history(bank):
    await bank.catch_up()
    await bank.pay(30_00)
    await bank.catch_up(records=False)
    bank.stream.is_recording = False
    await bank.stream._run_step()
    assert len(bank.stream.scorer.history) == 0
    with pytest.raises(LeaseLost):
        await bank.pay(31_00)
    await bank.stream.take_over(do_nothing)
    await pay_and_verify_scores(bank)


@pytest.mark.parametrize("source", ["database", "file", "corrupt", "version 1", "ahead"])
async def test_first_active_instance_builds_the_history_that_a_stored_database_lacks(
    bank, tmp_path, source
):
    await bank.catch_up()
    await execute(bank, update(HISTORY_HEADS).values(state="new", position=-1, written_ms=0))
    earlier, database = PaymentScorer(), bank.books.database
    earlier.process_payments((await bank.books.run_query(fetch_payments_after, -1, 9)).payments)
    earlier.history.started_ms = 1  # which only the snapshot can supply
    if source == "ahead":
        earlier.history.position = 2**60
    version = 1 if source == "version 1" else 2
    snapshot = encode_snapshot(genesis_hash(bank.books.genesis), earlier, version)
    stored = {"file": b"", "corrupt": snapshot[:-1]}.get(source, snapshot)
    await database.write(store_files, {SNAPSHOT_FILE: stored})
    (tmp_path / "state").write_bytes(snapshot)

    position = bank.stream.scorer.history.position
    await bank.start()
    bank.stream.is_recording, bank.stream.owner = False, HistoryOwner(state_file=tmp_path / "state")
    assert await bank.stream._run_step()
    assert len(await read_table(bank, HISTORY_HEADS)) == 1  # a standby writes nothing
    await bank.stream.take_over(do_nothing)
    assert await bank.stream._run_step()
    interrupted, head = await read_table(bank, HISTORY_HEADS)
    assert (interrupted.state, head.position) == ("retired", position)
    assert (head.started_ms == 1) == (source in ("database", "file"))
    await pay_and_verify_scores(bank)
    assert await database.read(read_file, SNAPSHOT_FILE) == stored


@pytest.mark.parametrize(
    "change",
    [delete(SCORED_RANGES), update(HISTORY_HEADS).values(gap_ends=b"[1]")],
    ids=["scores rewound", "gap filled and rescored by another service"],
)
async def test_old_history_serves_assessments_during_a_rebuild(bank, monkeypatch, change):
    await bank.catch_up()
    await execute(bank, change)
    monkeypatch.setattr(stream_scorer, "PAYMENTS_MAX", 5)
    monkeypatch.setattr(stored_history, "SWEEP_INTERVAL_S", 0)
    scored, score_batch = [], strict_model().score_batch
    monkeypatch.setattr(
        type(strict_model()),
        "score_batch",
        lambda _, rows: scored.extend(rows) or score_batch(rows),
    )
    for count in range(6):
        if count < 2:  # A restart continues both histories.
            await bank.start()
            await bank.stream.take_over(do_nothing)
        await bank.stream._run_step()
        await bank.stream.write_results()
        assert bank.stream.has_caught_up
        assert bank.stream.progress.is_history_incomplete == (count < 3)
        await bank.pay(20_00 + count)
        assert scored[-1].pair_payments_month == 14 + count
        await bank.index_new_blocks()
    await pay_and_verify_scores(bank)
    assert [head.number for head in await read_table(bank, HISTORY_HEADS)] == [2]
    assert {row.history for row in await read_table(bank, HISTORIES)} == {2}


@pytest.mark.parametrize("is_running", [True, False])
async def test_service_with_another_account_adopts_only_an_abandoned_history(bank, is_running):
    await bank.catch_up()
    if is_running:
        assert await Lease(bank.books.database, bank.stream.owner.lease_name, 600).try_acquire()
    await bank.start()
    bank.stream.owner = HistoryOwner("fraud other")
    await pay_and_verify_scores(bank)
    assert len(await read_table(bank, HISTORY_HEADS)) == (2 if is_running else 1)
