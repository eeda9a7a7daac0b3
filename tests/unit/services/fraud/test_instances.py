"""Instances of the fraud service share their rules, models and work through the database."""

import asyncio
import shutil
from dataclasses import replace

import pytest
from sqlalchemy import func, select

from localnet.waiting import wait_until_async
from tallystick.common.errors import OperationalError
from tallystick.network.proofs.governance_records import ScoreRule
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.network.wire.transactions.controls import Assessment
from tallystick.services.compliance.alerts import AlertSource, NewAlert, raise_alerts
from tallystick.services.database.tables.fraud import FILES, IN_FLIGHT, SNAPSHOT_FILE
from tallystick.services.fraud import service
from tallystick.services.fraud.config import MonitoredBank
from tallystick.services.fraud.health import FraudServiceStatus
from tallystick.services.fraud.model_approval import LOG_FILE, DecisionLogReader
from tallystick.services.fraud.models.model_store import load_model
from tallystick.services.fraud.monitoring.monitor import start_monitor
from tallystick.services.fraud.monitoring.rule_store import RuleStore
from tallystick.services.fraud.replay import replay_scores
from tallystick.services.fraud.shared_files import LogConflict, SharedFiles, read_file, store_files
from tallystick.services.sql.connections import open_database
from tallystick.services.sql.leases import Lease, LeaseLost
from tests.books.ledgers import ALDER, make_test_genesis
from tests.unit.services.books.installation import Installation
from tests.unit.services.fraud.bank import HIGH_SCORE, fraud_harness
from tests.unit.services.fraud.model_approvers import ModelApprovers, bank
from tests.unit.services.fraud.rule_files import build_rule_file, parse_text
from tests.unit.services.fraud.trained_models import strict_model

__all__ = ["bank"]  # fixtures


class Host(ModelApprovers):
    """A machine with its own directories."""

    def __init__(self, folder, database):
        super().__init__(folder)
        monitoring = (MonitoredBank(ALDER, self.config.people),)
        self.config = replace(self.config, rules=folder / "rules", monitoring=monitoring)
        self.files = SharedFiles(self.config, database)
        self.store = RuleStore(self.config.rules, monitoring[0], {})

    def activate_rules(self) -> str:
        text = build_rule_file("amount > 1", bank=ALDER).encode()
        version = self.store.propose(text, "draft", "anna", self.keys["anna"])
        self.store.activate(version, "ben", self.keys["ben"])
        return version

    async def load_active_version(self) -> str:
        await self.files.refresh()
        monitor = start_monitor(self.config, make_test_genesis(), None, self.files.open)
        return monitor.active[ALDER].version


@pytest.fixture
def hosts(bank, tmp_path):
    return [Host(tmp_path / name, bank.books.database) for name in ("first", "second")]


async def test_rules_and_models_reach_a_host_without_directories(hosts, tmp_path):
    first, second = hosts
    version, model = first.activate_rules(), first.register_model("card")
    assert await first.load_active_version() == await second.load_active_version() == version
    assert load_model(second.config.models, model, second.files.open).digest.hex() == model
    assert not (tmp_path / "second").exists()

    second.files.update_directories()
    newer_version = second.activate_rules()
    assert await second.load_active_version() == await first.load_active_version() == newer_version
    first.files.update_directories()
    assert first.store.load(first.store.read_state().active).version == newer_version


async def test_restore_keeps_rules_models_approvals_and_snapshot(url, tmp_path):
    site, snapshot = Installation(url, tmp_path), bytes(range(256))
    async with site.running() as books:
        host = Host(tmp_path / "lost", books.database)
        version, model = host.activate_rules(), host.register_model("card")
        host.record_decision("approved", model, "ben")
        await host.files.refresh()
        await books.database.write_durably(store_files, {SNAPSHOT_FILE: snapshot})
        backup = await asyncio.to_thread(site.back_up)
        await books.database.write_durably(lambda connection: connection.execute(FILES.delete()))
    shutil.rmtree(tmp_path / "lost")
    await site.restore(backup)
    async with site.running() as books:
        host = Host(tmp_path / "new", books.database)
        assert await host.load_active_version() == version
        models, open_file = host.config.models, host.files.open
        approvals = DecisionLogReader(models, host.config.keys, {}, open_file=open_file)
        assert approvals.read_state().active == model
        assert load_model(models, model, open_file).digest.hex() == model
        assert await books.database.read(read_file, SNAPSHOT_FILE) == snapshot


async def test_diverging_or_forged_log_is_reported_and_not_imported(hosts):
    first, second = hosts
    version = first.activate_rules()
    await first.files.refresh()
    second.activate_rules()
    with pytest.raises(OperationalError, match="Move the directory away"):
        await second.load_active_version()
    assert isinstance(second.files.errors[second.store.folder], LogConflict)
    log = first.store.folder / LOG_FILE
    log.write_bytes(log.read_bytes() * 2)
    with pytest.raises(OperationalError, match="no valid signature"):
        await first.load_active_version()
    shutil.rmtree(second.config.rules)
    assert await second.load_active_version() == version


async def test_standby_follows_recorded_results_and_continues_them(bank):
    active = bank.stream
    await bank.start()
    standby, ledger = bank.stream, bank.fake_ledger
    standby.is_recording = False
    await active._run_step()
    ledger.seal(ledger.make_transfer(bank.alice, bank.bob, 1))
    await bank.index_new_blocks()
    assert await standby._run_step()
    assert (len(standby.scorer.history), standby.progress.payments) == (0, 0)
    await active.write_results()  # It is still the history's writer.

    await standby.take_over(lambda _: None)
    await standby._run_step()
    report = await replay_scores(bank.books, lambda _: strict_model())
    assert (standby.progress.payments, report.payments, report.differ) == (1, 15, ())


async def test_successor_counts_payments_in_flight_and_predecessor_is_fenced(server, monkeypatch):
    database = open_database(server.create_database())
    text = build_rule_file("sent_24h > 150", fields='asset = "USD"\naction = "hold"', bank=ALDER)

    async def start_instance():
        await bank.start()
        bank.answers._monitor.active = {ALDER: parse_text(text)}
        lease = Lease(database, "fraud", 0.001)
        await wait_until_async(lambda: database.write(lease._claim))
        await bank.stream.take_over(lease.check_held)
        await bank.catch_up()
        return bank.answers

    async def is_held(handler, payment):
        (raw,) = await handler.score_payments([payment], ledger.now_ms, budget_s=60)
        return Assessment.from_value(TRANSACTION.decode(raw).value).monitoring_hold

    try:
        async with fraud_harness(database, ScoreRule(HIGH_SCORE)) as bank:
            ledger = bank.fake_ledger
            payments = [ledger.make_transfer(bank.alice, bank.bob, 100_00) for _ in range(2)]
            first = await start_instance()
            with monkeypatch.context() as patch:
                patch.setattr(database, "write", None)  # a database failover can lose such a write
                assert await is_held(first, payments[0]) is False
            second = await start_instance()
            with pytest.raises(LeaseLost):
                await is_held(first, payments[1])
            assert await is_held(second, payments[1]) is True
            ledger.seal(*payments)
            await bank.catch_up()
            count = select(func.count()).select_from(IN_FLIGHT)
            assert await database.read(lambda connection: connection.scalar(count)) == 0
    finally:
        await database.close()


OWN = {"validators": {"own": True, "fallback": False}}
FALLBACK = {"validators": {"own": False, "fallback": True}}


@pytest.mark.parametrize(
    ("holder", "standby", "is_taken"),
    [
        (FALLBACK, OWN, True),
        (OWN, FALLBACK, False),
        (FALLBACK, FALLBACK, False),
        ({"validators": {"own": False, "fallback": False}}, FALLBACK, True),
        (OWN | {"key_problem": "no signer"}, FALLBACK, True),
        (OWN | {"rule_errors": 1}, FALLBACK, True),
    ],
)
async def test_less_impaired_standby_takes_the_lease(server, holder, standby, is_taken):
    database = open_database(server.create_database())
    try:
        first, second = (
            Lease(database, "fraud", 600, FraudServiceStatus(**status).measure_impairment)
            for status in (holder, standby)
        )
        assert await first.try_acquire()
        assert await second.try_acquire() == is_taken
        assert await first.try_acquire() != is_taken
    finally:
        await database.close()


async def test_service_refuses_to_start_without_rules_that_have_raised_alerts(
    bank, hosts, tmp_path, monkeypatch
):
    async def add_alert(key, digest=None):
        alert = NewAlert(AlertSource.RULE, ALDER, key, "Any title", 0, position=7, digest=digest)
        await database.write(raise_alerts, [alert])

    def stop(_):
        raise InterruptedError("started")

    async def start(host):
        await service.serve_fraud(
            replace(host.config, listen="", state=tmp_path / "state"), bank.books, None, stop
        )

    monkeypatch.setattr(service, "tune_garbage_collector", lambda _: None)
    database = bank.books.database
    await add_alert("limit 7")
    await add_alert("a credit without a message", bytes(32))
    with pytest.raises(InterruptedError):
        await start(hosts[0])
    await add_alert("7 Large payment")
    with pytest.raises(OperationalError, match="rules have raised alerts, but none is active"):
        await start(hosts[0])
    hosts[1].activate_rules()
    with pytest.raises(InterruptedError):
        await start(hosts[1])
