"""The fraud service records each payment exactly once despite crashes, and a replay gives the same
results.
"""

import asyncio
import json

import pytest
from sqlalchemy import delete, update

from tallystick.network.proofs.governance_records import ScoreRule
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.genesis import genesis_hash
from tallystick.network.wire.transactions import NewAsset
from tallystick.services.books.queries.fraud_alerts import last_health_report
from tallystick.services.books.store.fraud_tables import NOTICES, STRETCHES
from tallystick.services.fraud import score_recorder, service, stream_scorer
from tallystick.services.fraud.config import FraudConfig
from tallystick.services.fraud.model_approval import FILE, DecisionLogReader, decide
from tallystick.services.fraud.models.half_space_trees import DIGEST
from tallystick.services.fraud.models.model_store import TREES, save_model
from tallystick.services.fraud.profile_snapshot import load_state, save_state
from tallystick.services.fraud.replay import replay
from tallystick.services.fraud.score_recorder import HOURLY_MAX, recorded_until, stretches
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.wallet.keys.signers import LocalSigner
from tests.books.ledgers import CAP_MINOR, CENTRAL
from tests.unit.services.fraud.bank import HIGH, bank_in, position
from tests.unit.services.fraud.made import strict, trained


@pytest.fixture
async def bank(database):
    async with bank_in(database, ScoreRule(HIGH)) as found:
        yield found


def burst(bank, times=4):
    return bank.town.seal(*(bank.town.pays(bank.alice, bank.bob, CAP_MINOR) for _ in range(times)))


def loads(digest):
    return None if digest == DIGEST else strict()


async def test_a_transfer_is_scored_afterwards_and_stands_on_the_list_with_its_reasons(bank):
    last = burst(bank)[-1]
    await bank.catch_up()
    _, is_high, reasons = (await bank.notices())[position(last)]
    assert is_high
    assert "4 payments at or just below the per-payment limit within 24 hours" in reasons
    now, _ = await bank.books.database.read(last_health_report)
    assert (now.height, now.model, now.is_approved) == (last.height, strict().digest.hex(), True)


async def test_one_payer_does_not_fill_the_list(bank):
    first = position(burst(bank, 3 * HOURLY_MAX)[0])
    await bank.catch_up()
    assert len([each for each in await bank.notices() if each >= first]) == HOURLY_MAX


async def test_a_replay_finds_the_same_through_crashes_and_changes_of_the_model(bank, monkeypatch):
    monkeypatch.setattr(stream_scorer, "PAYMENTS_MAX", 3)
    monkeypatch.setattr(score_recorder, "SCORED_RANGE_MAX", 5)
    await bank.catch_up()
    lost = burst(bank)[-1]
    await bank.catch_up(records=False)
    await bank.start()  # restart before the result was written
    await bank.catch_up()
    assert position(lost) in await bank.notices()
    for counts in (None, strict()):
        bank.stream.watch.use(counts, None)
        burst(bank, 2)
        await bank.catch_up()
    found = await replay(bank.books, loads)
    assert (found.payments, found.models, found.differ) == (14 + 4 + 2, 2, ())


async def test_a_replay_leaves_out_a_payment_in_an_asset_that_was_founded_only_later(bank):
    bank.town.seal(bank.town.pays(bank.alice, bank.bob, 5, "GBP"))
    burst(bank, 1)
    await bank.catch_up()
    bank.town.seal(bank.town.changes(assets=(NewAsset("GBP", CENTRAL, 10**9),)))
    await bank.catch_up()
    assert (await replay(bank.books, loads)).differ == ()


async def test_a_replay_names_where_it_differs(bank, monkeypatch):
    monkeypatch.setattr(stream_scorer, "PAYMENTS_MAX", 5)
    monkeypatch.setattr(score_recorder, "SCORED_RANGE_MAX", 5)
    await bank.catch_up()
    second = (await bank.books.database.read(stretches))[1]
    changed = update(STRETCHES).where(STRETCHES.c.after == second.after).values(digest=b"other")
    await bank.books.database.write(lambda connection: connection.execute(changed) and None)
    assert [each.after for each in (await replay(bank.books, loads)).differ] == [second.after]


async def test_after_a_restart_the_past_is_not_scored_by_the_new_model(bank):
    burst(bank)
    await bank.start(PaymentScorer())
    await bank.catch_up()
    await bank.start()
    await bank.catch_up()
    assert (await bank.notices(), bank.stream.progress.payments) == ({}, 0)


async def test_nothing_is_lost_while_the_database_takes_nothing(bank, monkeypatch):
    last, database = burst(bank)[-1], bank.books.database
    await bank.books_learn()
    write, faults = database.write, ["the disk is full"] * 2

    async def failing(*arguments):
        if faults:
            raise OperationalError(faults.pop())
        assert bank.stream.progress.missing == ["the disk is full"]
        await write(*arguments)
        raise asyncio.CancelledError

    monkeypatch.setattr(stream_scorer, "RETRY_DELAY_S", 0)
    monkeypatch.setattr(database, "write", failing)
    with pytest.raises(asyncio.CancelledError):
        await bank.stream.follow()
    assert position(last) in await bank.notices()


async def test_a_saved_watch_goes_on_and_one_that_does_not_fit_is_made_anew(bank, tmp_path):
    await bank.catch_up()
    file, network = tmp_path / "fraud.state", genesis_hash(bank.town.genesis)
    until = await bank.books.database.read(recorded_until)
    save_state(file, network, bank.stream.watch)
    assert load_state(file, network, until).dump() == bank.stream.watch.dump()
    empty = PaymentScorer().dump()
    assert (
        load_state(file, network, until - 1).dump() == empty
    )  # the books database was restored from a backup
    assert load_state(file, bytes(32), until).dump() == empty
    assert load_state(tmp_path, network, until).dump() == empty
    file.write_bytes(file.read_bytes()[:-1])
    assert load_state(file, network, until).dump() == empty


class Office:
    """Two approvers and a model directory."""

    def __init__(self, folder):
        self.keys = {name: LocalSigner(name.encode().ljust(32, b".")) for name in ("anna", "ben")}
        people = {name: signer.key.hex() for name, signer in self.keys.items()}
        self.config = FraudConfig(folder / "models", listen="127.0.0.1:0", state=folder / "state", people=people)  # fmt: skip

    def made(self, card):
        name = save_model(self.config.models, trained(), "practice", b"[]", card)
        self.decides("made", name, "anna")
        return name

    def decides(self, what, name, by):
        decide(self.config.models, self.config.keys, what, name, by, self.keys[by])


async def test_only_an_approved_model_counts_and_only_as_it_was_approved(bank, tmp_path):
    office, watch = Office(tmp_path), bank.stream.watch
    approvals = DecisionLogReader(office.config.models, office.config.keys)

    def counts():
        service.use_approved(office.config, approvals, bank.stream)
        return watch.digest.hex(), watch.shadow and watch.shadow.digest.hex()

    first = office.made("the first")
    assert counts() == (DIGEST.hex(), first)
    office.decides("approved", first, "ben")
    assert counts() == (first, None)
    second = office.made("the second")
    (office.config.models / second / TREES).write_text("changed")
    assert counts() == (first, None)
    assert "the model has been modified" in bank.stream.progress.models_fault
    file = office.config.models / FILE
    whole = file.read_text()
    forged = json.loads(whole.splitlines()[1]) | {"model": second}
    for text, fault in (
        (whole + json.dumps(forged), "no valid signature"),
        ("", "modified or removed"),
    ):
        file.write_text(text)
        with pytest.raises(OperationalError, match=fault):
            counts()
        assert watch.digest.hex() == first
    file.write_text(whole)
    office.decides("back", "", "anna")
    assert counts()[0] == DIGEST.hex()


async def test_a_model_that_was_taken_back_counts_no_more_even_if_the_one_before_is_lost(bank, tmp_path):  # fmt: skip
    office = Office(tmp_path)
    approvals = DecisionLogReader(office.config.models, office.config.keys)
    first, second = office.made("the first"), office.made("the second")
    for each in (first, second):
        office.decides("approved", each, "ben")
    service.use_approved(office.config, approvals, bank.stream)
    (office.config.models / first / TREES).unlink()
    office.decides("back", "", "anna")
    with pytest.raises(OperationalError, match=first):
        service.use_approved(office.config, approvals, bank.stream)
    assert bank.stream.watch.digest == DIGEST


async def test_what_the_database_has_lost_under_a_running_service_is_scored_again(bank, tmp_path, monkeypatch):  # fmt: skip
    async def noticed():
        while position(last) not in await bank.notices():
            assert not living.done()
            await asyncio.sleep(0.01)

    def lose(connection):
        for table in (NOTICES, STRETCHES):
            connection.execute(delete(table))

    monkeypatch.setattr(service, "tune_collector", lambda _: None)
    monkeypatch.setattr(service, "load_state", lambda *_: PaymentScorer(strict()))
    monkeypatch.setattr(service, "use_approved", lambda *_: None)
    monkeypatch.setattr(stream_scorer, "HEALTH_REPORT_INTERVAL_S", 0)
    last = burst(bank)[-1]
    await bank.books_learn()
    config = Office(tmp_path).config
    living = asyncio.create_task(service.serve_fraud(config, bank.books, None, lambda _: None))
    await noticed()
    await bank.books.database.write(lose)
    await noticed()
    living.cancel()
    with pytest.raises(asyncio.CancelledError):
        await living
    assert (await replay(bank.books, loads)).differ == ()


async def test_a_service_that_is_told_to_stop_records_and_saves_what_it_knows(bank, tmp_path, monkeypatch):  # fmt: skip
    monkeypatch.setattr(service, "tune_collector", lambda _: None)
    config = Office(tmp_path).config
    living = asyncio.create_task(service.serve_fraud(config, bank.books, None, lambda _: None))
    while await bank.books.database.read(last_health_report) is None:
        assert not living.done()
        await asyncio.sleep(0.01)
    living.cancel()
    with pytest.raises(asyncio.CancelledError):
        await living
    until = await bank.books.database.read(recorded_until)
    assert (
        load_state(config.state, genesis_hash(bank.town.genesis), until).memory.position
        == until
        > 0
    )
