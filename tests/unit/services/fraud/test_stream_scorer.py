"""The fraud service records each payment exactly once despite crashes, and a replay gives the same
results.
"""

import asyncio
import json

import pytest
from sqlalchemy import delete, update

from localnet.waiting import wait_until_async
from tallystick.common.errors import OperationalError
from tallystick.network.wire.transactions import NewAsset
from tallystick.services.compliance.fraud_alerts.queries import read_last_health_report
from tallystick.services.database.tables.fraud import NOTICES, SCORED_RANGES
from tallystick.services.fraud import score_recorder, service, stream_scorer
from tallystick.services.fraud.model_approval import LOG_FILE, DecisionLogReader
from tallystick.services.fraud.models.half_space_trees import DIGEST
from tallystick.services.fraud.models.model_store import TREES_FILE
from tallystick.services.fraud.replay import replay_scores
from tallystick.services.fraud.score_recorder import (
    HOURLY_MAX,
    read_recorded_position,
    read_scored_ranges,
)
from tallystick.services.fraud.scorer import PaymentScorer
from tests.books.ledgers import CAP_MINOR, CENTRAL
from tests.unit.services.fraud.bank import outcome_position
from tests.unit.services.fraud.model_approvers import ModelApprovers, bank
from tests.unit.services.fraud.trained_models import strict_model

__all__ = ["bank"]  # fixtures


def send_burst(bank, times=4):
    return bank.fake_ledger.seal(
        *(bank.fake_ledger.make_transfer(bank.alice, bank.bob, CAP_MINOR) for _ in range(times))
    )


def load_test_model(digest):
    return None if digest == DIGEST else strict_model()


async def test_transfer_is_scored_after_settlement_with_reasons(bank):
    last_outcome = send_burst(bank)[-1]
    await bank.catch_up()
    _, is_high, reasons = (await bank.read_alerts())[outcome_position(last_outcome)]
    assert is_high
    assert "4 payments at or just below the per-payment limit within 24 hours" in reasons
    health, _ = await bank.books.database.read(read_last_health_report)
    assert (health.height, health.model, health.is_approved) == (
        last_outcome.height,
        strict_model().digest.hex(),
        True,
    )


async def test_alerts_are_limited_per_payer(bank):
    first_position = outcome_position(send_burst(bank, 3 * HOURLY_MAX)[0])
    await bank.catch_up()
    assert (
        len(
            [
                alert_position
                for alert_position in await bank.read_alerts()
                if alert_position >= first_position
            ]
        )
        == HOURLY_MAX
    )


async def test_replay_matches_across_crashes_and_model_changes(bank, monkeypatch):
    monkeypatch.setattr(stream_scorer, "PAYMENTS_MAX", 3)
    monkeypatch.setattr(score_recorder, "SCORED_RANGE_MAX", 5)
    await bank.catch_up()
    unrecorded = send_burst(bank)[-1]
    await bank.catch_up(records=False)
    await bank.start()  # restart before the result was written
    await bank.catch_up()
    assert outcome_position(unrecorded) in await bank.read_alerts()
    for model in (None, strict_model()):
        bank.stream.scorer.set_models(model, None)
        send_burst(bank, 2)
        await bank.catch_up()
    report = await replay_scores(bank.books, load_test_model)
    assert (report.payments, report.models, report.differ) == (14 + 4 + 2, 2, ())


async def test_replay_skips_payment_in_asset_created_later(bank):
    bank.fake_ledger.seal(bank.fake_ledger.make_transfer(bank.alice, bank.bob, 5, "GBP"))
    send_burst(bank, 1)
    await bank.catch_up()
    bank.fake_ledger.seal(bank.fake_ledger.changes(assets=(NewAsset("GBP", CENTRAL, 10**9),)))
    await bank.catch_up()
    assert (await replay_scores(bank.books, load_test_model)).differ == ()


async def test_replay_reports_differing_range(bank, monkeypatch):
    monkeypatch.setattr(stream_scorer, "PAYMENTS_MAX", 5)
    monkeypatch.setattr(score_recorder, "SCORED_RANGE_MAX", 5)
    await bank.catch_up()
    second_range = (await bank.books.database.read(read_scored_ranges))[1]
    tamper = (
        update(SCORED_RANGES)
        .where(SCORED_RANGES.c.after == second_range.after)
        .values(digest=b"other")
    )
    await bank.books.database.write(lambda connection: connection.execute(tamper) and None)
    assert [
        scored_range.after
        for scored_range in (await replay_scores(bank.books, load_test_model)).differ
    ] == [second_range.after]


async def test_restart_does_not_rescore_history(bank):
    send_burst(bank)
    await bank.start(PaymentScorer())
    await bank.catch_up()
    await bank.start()
    await bank.catch_up()
    assert (await bank.read_alerts(), bank.stream.progress.payments) == ({}, 0)


async def test_results_survive_database_write_failures(bank, monkeypatch):
    last_outcome, database = send_burst(bank)[-1], bank.books.database
    await bank.index_new_blocks()
    await bank.stream.open_history()
    write, errors = database.write, ["the disk is full"] * 2

    async def failing_write(*arguments):
        if errors:
            raise OperationalError(errors.pop())
        assert bank.stream.progress.blocked_reason == "the database is unavailable"
        await write(*arguments)
        raise asyncio.CancelledError

    monkeypatch.setattr(stream_scorer, "RETRY_DELAY_S", 0)
    monkeypatch.setattr(database, "write", failing_write)
    with pytest.raises(asyncio.CancelledError):
        await bank.stream.run()
    assert outcome_position(last_outcome) in await bank.read_alerts()


async def test_only_approved_unmodified_model_is_active(bank, tmp_path):
    approvers, scorer = ModelApprovers(tmp_path), bank.stream.scorer
    approvals = DecisionLogReader(approvers.config.models, approvers.config.keys)

    def reload_models():
        service.apply_approved_models(approvers.config, approvals, bank.stream)
        return scorer.digest.hex(), scorer.shadow and scorer.shadow.digest.hex()

    first = approvers.register_model("the first")
    assert reload_models() == (DIGEST.hex(), first)
    approvers.record_decision("approved", first, "ben")
    assert reload_models() == (first, None)
    second = approvers.register_model("the second")
    (approvers.config.models / second / TREES_FILE).write_text("changed")
    assert reload_models() == (first, None)
    assert "the model has been modified" in bank.stream.progress.models_fault
    log_path = approvers.config.models / LOG_FILE
    original = log_path.read_text()
    forged = json.loads(original.splitlines()[1]) | {"model": second}
    for text, message in (
        (original + json.dumps(forged), "no valid signature"),
        ("", "modified or removed"),
    ):
        log_path.write_text(text)
        with pytest.raises(OperationalError, match=message):
            reload_models()
        assert scorer.digest.hex() == first
    log_path.write_text(original)
    approvers.record_decision("back", "", "anna")
    assert reload_models()[0] == DIGEST.hex()


async def test_rolled_back_model_is_deactivated_even_if_previous_model_is_missing(bank, tmp_path):
    approvers = ModelApprovers(tmp_path)
    approvals = DecisionLogReader(approvers.config.models, approvers.config.keys)
    first, second = approvers.register_model("the first"), approvers.register_model("the second")
    for name in (first, second):
        approvers.record_decision("approved", name, "ben")
    service.apply_approved_models(approvers.config, approvals, bank.stream)
    (approvers.config.models / first / TREES_FILE).unlink()
    approvers.record_decision("back", "", "anna")
    with pytest.raises(OperationalError, match=first):
        service.apply_approved_models(approvers.config, approvals, bank.stream)
    assert bank.stream.scorer.digest == DIGEST


async def test_lost_results_are_rescored_by_running_service(bank, tmp_path, monkeypatch):
    async def wait_for_alert():
        async def has_alert():
            assert not task.done()
            return outcome_position(last_outcome) in await bank.read_alerts()

        await wait_until_async(has_alert)

    def delete_results(connection):
        for table in (NOTICES, SCORED_RANGES):
            connection.execute(delete(table))

    monkeypatch.setattr(service, "tune_garbage_collector", lambda _: None)
    monkeypatch.setattr(service, "PaymentScorer", lambda: PaymentScorer(strict_model()))
    monkeypatch.setattr(service, "apply_approved_models", lambda *_: None)
    monkeypatch.setattr(stream_scorer, "HEALTH_REPORT_INTERVAL_S", 0)
    last_outcome = send_burst(bank)[-1]
    await bank.index_new_blocks()
    config = ModelApprovers(tmp_path).config
    task = asyncio.create_task(service.serve_fraud(config, bank.books, None, lambda _: None))
    await wait_for_alert()
    await bank.books.database.write(delete_results)
    await wait_for_alert()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert (await replay_scores(bank.books, load_test_model)).differ == ()


async def test_service_saves_state_on_shutdown(bank, tmp_path, monkeypatch):
    monkeypatch.setattr(service, "tune_garbage_collector", lambda _: None)
    config = ModelApprovers(tmp_path).config
    task = asyncio.create_task(service.serve_fraud(config, bank.books, None, lambda _: None))

    async def has_reported_health():
        assert not task.done()
        return await bank.books.database.read(read_last_health_report) is not None

    await wait_until_async(has_reported_health)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    until = await bank.books.database.read(read_recorded_position)
    await bank.start()
    assert (await bank.stream.open_history()).head.position == until > 0
