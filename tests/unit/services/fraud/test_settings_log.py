"""Thresholds and kinds of customer reach the live scores, and replays survive their changes."""

import pytest

from tallystick.common.errors import OperationalError
from tallystick.services.fraud.config import load_config
from tallystick.services.fraud.configured_data import load_feature_settings
from tallystick.services.fraud.feature_settings import FeatureSettings
from tallystick.services.fraud.payment_record import CustomerKind, ObservedPayment, PaymentResult
from tallystick.services.fraud.replay import replay_scores
from tallystick.services.fraud.settings_log import SettingsLog, load_settings_log
from tallystick.services.fraud.settings_source import SettingsSource
from tests.unit.services.fraud.model_approvers import bank
from tests.unit.services.fraud.trained_models import strict_model

__all__ = ["bank"]


def write_and_load_config(folder, text):
    (folder / "fraud.toml").write_text(text)
    return load_config(folder / "fraud.toml")


def test_thresholds_and_customer_types_accept_human_readable_formats(tmp_path):
    (tmp_path / "c.csv").write_text(f"Name;Account;Customer type\nA;0x{'AB' * 20};Company\n")
    text = "customers = 'c.csv'\n[thresholds]\nusd = 10000\nEUR = '15.000,00'\nJPY = '2,000,000'"
    settings = load_feature_settings(write_and_load_config(tmp_path, text))
    assert settings.thresholds == {"USD": 10_000_00, "EUR": 15_000_00, "JPY": 2_000_000}
    assert settings.kinds == {b"\xab" * 20: CustomerKind.BUSINESS}
    with pytest.raises(OperationalError, match=r"thresholds: USD: '10\.000' may mean"):
        load_feature_settings(write_and_load_config(tmp_path, "[thresholds]\nUSD = '10.000'"))


async def test_imported_log_applies_original_settings_to_rescored_payments(database, tmp_path):
    old_log = SettingsLog()
    old_log.record(FeatureSettings({"USD": 1}, {b"a": CustomerKind.PERSON}), 10)
    for _ in range(2):  # the database was restored to position 5
        old_log.record(FeatureSettings({"USD": 2}), 5)
    (folder := tmp_path / "settings").mkdir()
    for number, line in enumerate(old_log.content.splitlines()):
        (folder / f"{number:08}.json").write_bytes(line)
    log = await database.write(load_settings_log, folder)
    payments = (
        ObservedPayment(position, 0, b"a", b"b", "USD", 1, PaymentResult.SETTLED)
        for position in (10, 11)
    )
    applied = [
        (payment.threshold_minor, payment.payer_kind) for payment in map(log.apply, payments)
    ]
    assert applied == [(0, CustomerKind.UNKNOWN), (2, CustomerKind.UNKNOWN)]
    first, _second = sorted(folder.iterdir())
    first.unlink()
    with pytest.raises(OperationalError, match="restore it from a backup"):
        await database.write(load_settings_log, folder)


async def test_changed_customer_file_applies_to_scores_and_replay(bank, tmp_path):
    customers, scorer = tmp_path / "c.csv", bank.stream.scorer
    customers.write_text("account,kind\n")
    config = write_and_load_config(tmp_path, "customers = 'c.csv'\n[thresholds]\nUSD = 100")
    source, database = SettingsSource(config, bank.books, scorer.settings), bank.books.database
    await source.record(database, bank.stream._results.until)
    await bank.catch_up()
    assert scorer._recent_features[-1].payee_kind == CustomerKind.UNKNOWN
    for kind in ("business", "not a kind"):
        customers.write_text(f"account,kind\n{bank.bob.account.hex()},{kind}\n")
        await source.reload()
        await source.record(database, bank.stream._results.until)
    await bank.pay(50_00)
    await bank.catch_up()
    assert (
        scorer._recent_features[-1].payee_kind,
        scorer._recent_features[-1].amount_of_threshold,
    ) == (1, 50)
    stored_log = await database.read(load_settings_log, config.settings_log)
    assert not (await replay_scores(bank.books, lambda _: strict_model(), stored_log)).differ
    assert (await replay_scores(bank.books, lambda _: strict_model())).differ


def test_rewound_log_applies_the_earlier_settings_again():
    log = SettingsLog()
    log.record(FeatureSettings({"USD": 5}, {}), 10)
    log.advance(20)
    log.rewind(9)
    assert not log.current.thresholds
    log.advance(10)
    assert log.current.thresholds == {"USD": 5}
