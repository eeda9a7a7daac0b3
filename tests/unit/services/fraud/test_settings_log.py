"""Thresholds and kinds of customer reach the live scores, and replays survive their changes."""

import asyncio

import pytest

from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.genesis import genesis_hash
from tallystick.services.fraud import service
from tallystick.services.fraud.config import feature_settings, load_config
from tallystick.services.fraud.feature_settings import FeatureSettings
from tallystick.services.fraud.payment_record import CustomerKind, ObservedPayment, PaymentResult
from tallystick.services.fraud.profile_snapshot import load_state, save_state
from tallystick.services.fraud.replay import replay
from tallystick.services.fraud.score_recorder import recorded_until
from tallystick.services.fraud.settings_log import SettingsLog
from tallystick.services.fraud.settings_source import SettingsSource
from tests.unit.services.fraud.made import strict
from tests.unit.services.fraud.test_stream_scorer import Office, bank

__all__ = ["bank"]


def configured(folder, text):
    (folder / "fraud.toml").write_text(text)
    return load_config(folder / "fraud.toml")


def test_thresholds_and_kinds_are_read_as_an_operator_writes_them(tmp_path):
    (tmp_path / "c.csv").write_text(f"Name;Account;Customer type\nA;0x{'AB' * 20};Company\n")
    text = "customers = 'c.csv'\n[thresholds]\nusd = 10000\nEUR = '15.000,00'\nJPY = '2,000,000'"
    found = feature_settings(configured(tmp_path, text))
    assert found.thresholds == {"USD": 10_000_00, "EUR": 15_000_00, "JPY": 2_000_000}
    assert found.kinds == {b"\xab" * 20: CustomerKind.BUSINESS}
    with pytest.raises(OperationalError, match=r"thresholds: USD: '10\.000' may mean"):
        feature_settings(configured(tmp_path, "[thresholds]\nUSD = '10.000'"))


def test_payments_keep_their_settings_when_they_are_scored_again(tmp_path):
    SettingsLog(tmp_path).record(FeatureSettings({"USD": 1}, {b"a": CustomerKind.PERSON}), 10)
    for _ in range(2):  # the database was restored to position 5
        SettingsLog(tmp_path).record(FeatureSettings({"USD": 2}), 5)
    log = SettingsLog(tmp_path)
    payments = (
        ObservedPayment(at, 0, b"a", b"b", "USD", 1, PaymentResult.SETTLED) for at in (10, 11)
    )
    found = [(each.threshold_minor, each.payer_kind) for each in map(log.apply, payments)]
    assert found == [(0, CustomerKind.UNKNOWN), (2, CustomerKind.UNKNOWN)]
    first, _second = sorted(tmp_path.iterdir())
    first.unlink()
    with pytest.raises(OperationalError, match="restore it from a backup"):
        SettingsLog(tmp_path)


async def test_a_changed_customers_file_applies_to_later_payments_and_replays(bank, tmp_path):
    customers, watch = tmp_path / "c.csv", bank.stream.watch
    customers.write_text("account,kind\n")
    config = configured(tmp_path, "customers = 'c.csv'\n[thresholds]\nUSD = 100")
    source = SettingsSource(config, bank.books, bank.stream._record)
    watch.settings = source.log
    await bank.catch_up()
    assert watch._last[-1].payee_kind == CustomerKind.UNKNOWN
    for kind in ("business", "not a kind"):
        customers.write_text(f"account,kind\n{bank.bob.account.hex()},{kind}\n")
        await source.reload()
    await bank.pay(50_00)
    await bank.catch_up()
    assert (watch._last[-1].payee_kind, watch._last[-1].amount_of_threshold) == (1, 50)
    assert not (
        await replay(bank.books, lambda _: strict(), SettingsLog(config.settings_log))
    ).differ
    assert (await replay(bank.books, lambda _: strict())).differ


async def test_the_service_rebuilds_a_version_1_state_for_a_version_2_model(
    bank, tmp_path, monkeypatch
):
    monkeypatch.setattr(service, "tune_collector", lambda _: None)
    office, network = Office(tmp_path), genesis_hash(bank.town.genesis)
    office.decides("approved", office.made("card"), "ben")
    await bank.catch_up()
    bank.stream.watch.memory.version = 1
    save_state(office.config.state, network, bank.stream.watch)
    ready = asyncio.Event()
    running = asyncio.create_task(
        service.serve_fraud(office.config, bank.books, None, lambda _: ready.set())
    )
    waiting = asyncio.create_task(ready.wait())
    await asyncio.wait((running, waiting), return_when=asyncio.FIRST_COMPLETED)
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
    until = await bank.books.database.read(recorded_until)
    assert load_state(office.config.state, network, until).memory.version == 2
