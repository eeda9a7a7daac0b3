"""The fraud service applies only approved rules, and stores each of their alerts exactly once."""

import asyncio
from types import SimpleNamespace

import pytest
from sqlalchemy import delete, select

from localnet.waiting import wait_until_async
from tallystick.common.errors import OperationalError
from tallystick.services.database.store.fraud_dispositions import (
    DispositionRecord,
    store_disposition,
)
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.fraud import SCORED_RANGES
from tallystick.services.fraud import service
from tallystick.services.fraud.config import FraudConfig, MonitoredBank
from tallystick.services.fraud.feature_settings import FeatureSettings
from tallystick.services.fraud.health import FraudServiceStatus
from tallystick.services.fraud.monitoring.backtest import Backtest, replay_ledger
from tallystick.services.fraud.monitoring.monitor import start_monitor
from tallystick.services.fraud.monitoring.rule_store import RuleStore
from tallystick.services.fraud.score_recorder import ResultBuffer, read_recorded_position
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.services.fraud.stream_scorer import ScoringStream
from tallystick.wallet.keys.signers import LocalSigner
from tests.books.ledgers import ALDER, BIRCH, FakeLedger, load_books, make_test_genesis
from tests.unit.services.fraud.bank import outcome_position
from tests.unit.services.fraud.rule_files import build_rule_file, parse_text

KEYS = {name: LocalSigner(name.encode().ljust(32, b".")) for name in ("anna", "ben", "cora", "dan")}
STAFF = {ALDER: ("anna", "ben"), BIRCH: ("cora", "dan")}
INCOMING = 'asset = "USD"\ndirection = "incoming"\ntier = 2'


@pytest.fixture
def config(tmp_path):
    banks = tuple(
        MonitoredBank(bank, {name: KEYS[name].key.hex() for name in names})
        for bank, names in STAFF.items()
    )
    return FraudConfig(
        tmp_path / "models",
        listen="127.0.0.1:0",
        state=tmp_path / "state",
        rules=tmp_path / "rules",
        monitoring=banks,
    )


def open_rule_store(config, bank=ALDER):
    return RuleStore(config.rules, config.monitoring[list(STAFF).index(bank)], {})


def activate_rules(config, text, bank=ALDER):
    store, (author, approver) = open_rule_store(config, bank), STAFF[bank]
    version = store.propose(text.encode(), "draft", author, KEYS[author])
    store.activate(version, approver, KEYS[approver])
    return version


@pytest.fixture
async def ledger(database, config):
    """The books after Alice has paid Bob 10, 200 and 300 USD, and the alerts that are due."""
    fake_ledger = FakeLedger()
    alice, bob = fake_ledger.open(ALDER), fake_ledger.open(BIRCH)
    fake_ledger.seal(fake_ledger.make_issue(alice, 1_000_00))
    _, medium, large = fake_ledger.seal(
        *(
            fake_ledger.make_transfer(alice, bob, amount_minor)
            for amount_minor in (10_00, 200_00, 300_00)
        )
    )
    activate_rules(config, build_rule_file("amount > 100", bank=ALDER))
    activate_rules(
        config, build_rule_file("received_24h > 500", fields=INCOMING, bank=BIRCH), BIRCH
    )
    return await load_books(database, fake_ledger), [
        (outcome_position(medium), ALDER, alice.account),
        (outcome_position(large), ALDER, alice.account),
        (outcome_position(large), BIRCH, bob.account),
    ]


async def read_alerts(books):
    query = select(ALERTS.c.position, ALERTS.c.bank, ALERTS.c.account).order_by(ALERTS.c.number)
    return await books.database.read(
        lambda connection: [tuple(row) for row in connection.execute(query)]
    )


async def test_alerts_are_stored_once_despite_crash_and_rescoring(ledger, config):
    books, expected = ledger

    async def run_stream(*, crashes=False):
        buffer = ResultBuffer(await books.database.read(read_recorded_position), 7_500)
        monitor = start_monitor(config, books.genesis)
        stream = ScoringStream(books, PaymentScorer(), buffer, monitor=monitor)
        assert await stream.process_next_batch()
        if not crashes:
            await stream.write_results()
        return await read_alerts(books)

    assert await run_stream(crashes=True) == []
    assert await run_stream() == await run_stream() == expected
    await books.database.write(
        lambda connection: connection.execute(delete(SCORED_RANGES)) and None
    )
    activate_rules(config, build_rule_file("amount > 150", bank=ALDER))
    assert await run_stream() == expected


async def test_service_recreates_alerts_lost_in_restore(ledger, config, monkeypatch):
    books, expected = ledger
    monkeypatch.setattr(service, "tune_garbage_collector", lambda _: None)
    monkeypatch.setattr("tallystick.services.fraud.stream_scorer.HEALTH_REPORT_INTERVAL_S", 0)
    task = asyncio.create_task(service.serve_fraud(config, books, None, lambda _: None))
    for _ in range(2):

        async def read_alerts_while_running():
            assert not task.done(), task.exception()
            return await read_alerts(books)

        alerts = await wait_until_async(read_alerts_while_running)
        assert alerts == expected
        await books.database.write(
            lambda connection: [
                connection.execute(delete(table)) for table in (ALERTS, SCORED_RANGES)
            ]
        )
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_ledger_backtest_uses_only_own_bank_labels(ledger):
    books, ((medium, *_), (large, *_), _) = ledger
    for disposition in (
        DispositionRecord(medium, ALDER, False),
        DispositionRecord(large, ALDER, True),
    ):
        await books.database.write(store_disposition, disposition, "anna", 0)
    payer_backtest = Backtest(parse_text(build_rule_file("amount > 100", bank=ALDER)))
    payee_backtest = Backtest(
        parse_text(build_rule_file("amount > 100", fields=INCOMING, bank=BIRCH))
    )
    for backtest in (payer_backtest, payee_backtest):
        await replay_ledger(backtest, books, FeatureSettings())
    assert (
        payer_backtest.flagged.payments,
        payer_backtest.flagged.precision,
        payer_backtest.recall(payer_backtest.flagged),
    ) == (2, 0.5, 1)
    assert (payee_backtest.flagged.payments, payee_backtest.flagged.precision) == (2, None)
    assert await read_alerts(books) == []


def test_activation_needs_second_officer_and_current_proposal(config):
    store, text = open_rule_store(config), build_rule_file("amount > 1", bank=ALDER).encode()
    abandoned = store.propose(text, "draft", "anna", KEYS["anna"])
    current = store.propose(text, "draft", "ben", KEYS["ben"])
    for version, name, error in (
        (current, "ben", "a different person must approve it"),
        (current, "cora", "not the key of 'cora'"),
        (abandoned, "ben", "not the current proposal"),
    ):
        with pytest.raises(OperationalError, match=error):
            store.activate(version, name, KEYS[name])
    assert start_monitor(config, make_test_genesis()).active == {}
    with pytest.raises(OperationalError, match=f"has rules for bank {ALDER}"):
        open_rule_store(config, BIRCH).propose(text, "draft", "cora", KEYS["cora"])


def test_officer_can_roll_back_but_not_disable_monitoring(config):
    first, second = (
        activate_rules(config, build_rule_file(f"amount > {n}", bank=ALDER)) for n in (1, 2)
    )
    monitor = start_monitor(config, make_test_genesis())
    assert monitor.active[ALDER].version == second
    open_rule_store(config).roll_back("anna", KEYS["anna"])
    monitor.reload()
    assert monitor.active[ALDER].version == first
    with pytest.raises(OperationalError, match="no earlier rule set"):
        open_rule_store(config).roll_back("anna", KEYS["anna"])


def test_modified_rule_file_keeps_old_rules_and_blocks_start(config):
    first = activate_rules(config, build_rule_file("amount > 1", bank=ALDER))
    monitor = start_monitor(config, make_test_genesis())
    second = activate_rules(config, build_rule_file("amount > 2", bank=ALDER))
    open_rule_store(config).path(second).write_text(build_rule_file("amount > 999", bank=ALDER))
    birch_version = activate_rules(config, build_rule_file("amount > 3", bank=BIRCH), BIRCH)
    monitor.reload()
    assert {bank: rule_set.version for bank, rule_set in monitor.active.items()} == {
        ALDER: first,
        BIRCH: birch_version,
    }
    assert list(monitor.errors) == [ALDER]
    with pytest.raises(OperationalError, match="was modified after it was proposed"):
        start_monitor(config, make_test_genesis())


def test_service_is_not_ready_while_active_rule_file_is_missing(config):
    monitor = start_monitor(config, make_test_genesis())
    status = FraudServiceStatus(is_caught_up=True)
    stream = SimpleNamespace(monitor=monitor, progress=status, scorer=PaymentScorer())
    version = activate_rules(config, build_rule_file("amount > 1", bank=ALDER))
    rule_file = open_rule_store(config).path(version)
    moved_file = rule_file.rename(config.rules / "moved")
    service._apply_active_rules(stream)
    assert status.instance_causes == ["monitoring rules are missing or invalid"]
    moved_file.rename(rule_file)
    service._apply_active_rules(stream)
    assert status.instance_causes == []
