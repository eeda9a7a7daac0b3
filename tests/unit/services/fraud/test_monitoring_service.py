"""The fraud service applies only approved rules, and stores each of their alerts exactly once."""

import asyncio

import pytest
from sqlalchemy import delete, select

from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.store.alert_tables import ALERTS
from tallystick.services.books.store.fraud_dispositions import DispositionRecord, store_disposition
from tallystick.services.books.store.fraud_tables import STRETCHES
from tallystick.services.fraud import service
from tallystick.services.fraud.config import FraudConfig, MonitoredBank
from tallystick.services.fraud.feature_settings import FeatureSettings
from tallystick.services.fraud.monitoring.backtest import Backtest, replay_ledger
from tallystick.services.fraud.monitoring.monitor import start_monitor
from tallystick.services.fraud.monitoring.rule_store import RuleStore
from tallystick.services.fraud.score_recorder import ResultBuffer, recorded_until
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.services.fraud.stream_scorer import ScoringStream
from tallystick.wallet.keys.signers import LocalSigner
from tests.books.ledgers import ALDER, BIRCH, Town, filled_books, town_genesis
from tests.unit.services.fraud.bank import position
from tests.unit.services.fraud.test_monitoring_rules import parsed, rule_file

KEYS = {name: LocalSigner(name.encode().ljust(32, b".")) for name in ("anna", "ben", "cora", "dan")}
STAFF = {ALDER: ("anna", "ben"), BIRCH: ("cora", "dan")}
INCOMING = 'asset = "USD"\ndirection = "incoming"\ntier = 2'


@pytest.fixture
def config(tmp_path):
    banks = tuple(
        MonitoredBank(bank, {name: KEYS[name].key.hex() for name in names})
        for bank, names in STAFF.items()
    )
    return FraudConfig(tmp_path / "models", listen="127.0.0.1:0", state=tmp_path / "state", rules=tmp_path / "rules", monitoring=banks)  # fmt: skip


def store_of(config, bank=ALDER):
    return RuleStore(config.rules, config.monitoring[list(STAFF).index(bank)], {})


def activate(config, text, bank=ALDER):
    store, (author, approver) = store_of(config, bank), STAFF[bank]
    version = store.propose(text.encode(), "draft", author, KEYS[author])
    store.activate(version, approver, KEYS[approver])
    return version


@pytest.fixture
async def ledger(database, config):
    """The books after Alice has paid Bob 10, 200 and 300 USD, and the alerts that are due."""
    town = Town()
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.seal(town.issues(alice, 1_000_00))
    _, medium, large = town.seal(*(town.pays(alice, bob, each) for each in (10_00, 200_00, 300_00)))
    activate(config, rule_file("amount > 100", bank=ALDER))
    activate(config, rule_file("received_24h > 500", fields=INCOMING, bank=BIRCH), BIRCH)
    return await filled_books(database, town), [
        (position(medium), ALDER, alice.account),
        (position(large), ALDER, alice.account),
        (position(large), BIRCH, bob.account),
    ]


async def alerts_in(books):
    query = select(ALERTS.c.position, ALERTS.c.bank, ALERTS.c.account).order_by(ALERTS.c.number)
    return await books.database.read(lambda db: [tuple(row) for row in db.execute(query)])


async def test_alerts_are_stored_once_across_a_crash_a_restart_and_rescoring(ledger, config):
    books, expected = ledger

    async def run(*, crashes=False):
        record = ResultBuffer(await books.database.read(recorded_until), 7_500)
        monitor = start_monitor(config, books.genesis)
        stream = ScoringStream(books, PaymentScorer(), record, monitor=monitor)
        assert await stream.read_on()
        if not crashes:
            await stream.write()
        return await alerts_in(books)

    assert await run(crashes=True) == []
    assert await run() == await run() == expected
    await books.database.write(lambda db: db.execute(delete(STRETCHES)) and None)
    activate(config, rule_file("amount > 150", bank=ALDER))
    assert await run() == expected


async def test_the_service_raises_the_alerts_again_that_a_restore_has_lost(ledger, config, monkeypatch):  # fmt: skip
    books, expected = ledger
    monkeypatch.setattr(service, "tune_collector", lambda _: None)
    monkeypatch.setattr("tallystick.services.fraud.stream_scorer.HEALTH_REPORT_INTERVAL_S", 0)
    running = asyncio.create_task(service.serve_fraud(config, books, None, lambda _: None))
    for _ in range(2):
        while not (found := await alerts_in(books)):
            assert not running.done(), running.exception()
            await asyncio.sleep(0.01)
        assert found == expected
        await books.database.write(lambda db: [db.execute(delete(t)) for t in (ALERTS, STRETCHES)])
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running


async def test_a_backtest_on_the_ledger_uses_only_the_banks_own_labels(ledger):
    books, ((medium, *_), (large, *_), _) = ledger
    for said in (DispositionRecord(medium, ALDER, False), DispositionRecord(large, ALDER, True)):
        await books.database.write(store_disposition, said, "anna", 0)
    ours = Backtest(parsed(rule_file("amount > 100", bank=ALDER)))
    theirs = Backtest(parsed(rule_file("amount > 100", fields=INCOMING, bank=BIRCH)))
    for each in (ours, theirs):
        await replay_ledger(each, books, FeatureSettings())
    assert (ours.flagged.payments, ours.flagged.precision, ours.recall(ours.flagged)) == (2, 0.5, 1)
    assert (theirs.flagged.payments, theirs.flagged.precision) == (2, None)
    assert await alerts_in(books) == []


def test_only_a_second_officer_of_the_same_bank_activates_the_current_proposal(config):
    store, text = store_of(config), rule_file("amount > 1", bank=ALDER).encode()
    abandoned = store.propose(text, "draft", "anna", KEYS["anna"])
    copied = store.propose(text, "draft", "ben", KEYS["ben"])
    for version, name, error in (
        (copied, "ben", "a different person must approve it"),
        (copied, "cora", "not the key of 'cora'"),
        (abandoned, "ben", "not the current proposal"),
    ):
        with pytest.raises(OperationalError, match=error):
            store.activate(version, name, KEYS[name])
    assert start_monitor(config, town_genesis()).active == {}
    with pytest.raises(OperationalError, match=f"has rules for bank {ALDER}"):
        store_of(config, BIRCH).propose(text, "draft", "cora", KEYS["cora"])


def test_one_officer_can_roll_back_but_cannot_switch_monitoring_off(config):
    first, second = (activate(config, rule_file(f"amount > {n}", bank=ALDER)) for n in (1, 2))
    monitor = start_monitor(config, town_genesis())
    assert monitor.active[ALDER].version == second
    store_of(config).roll_back("anna", KEYS["anna"])
    monitor.reload()
    assert monitor.active[ALDER].version == first
    with pytest.raises(OperationalError, match="no earlier rule set"):
        store_of(config).roll_back("anna", KEYS["anna"])


def test_a_modified_file_keeps_the_previous_rules_and_prevents_a_start(config):
    first = activate(config, rule_file("amount > 1", bank=ALDER))
    monitor = start_monitor(config, town_genesis())
    second = activate(config, rule_file("amount > 2", bank=ALDER))
    store_of(config).path(second).write_text(rule_file("amount > 999", bank=ALDER))
    theirs = activate(config, rule_file("amount > 3", bank=BIRCH), BIRCH)
    monitor.reload()
    assert {bank: each.version for bank, each in monitor.active.items()} == {ALDER: first, BIRCH: theirs}  # fmt: skip
    assert list(monitor.errors) == [ALDER]
    with pytest.raises(OperationalError, match="was modified after it was proposed"):
        start_monitor(config, town_genesis())
