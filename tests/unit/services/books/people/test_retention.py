"""The nightly job erases only the people whom nothing protects any longer."""

import asyncio
import threading
from datetime import UTC, datetime
from unittest.mock import Mock

import pytest
from sqlalchemy import insert, update
from sqlalchemy.util import await_only

from tallystick.cli.personal_data.report import format_retention_result
from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.common.time_units import DAY_MS
from tallystick.deploy.bank.record_kinds import KINDS
from tallystick.network.wire.transactions import Restrict
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.books.app import nightly_job
from tallystick.services.books.backup.key_reconciliation import check_key_consistency
from tallystick.services.books.people import erasure, purge, retention_rules
from tallystick.services.books.people.certified_erasure import ErasureForbidden, erase_and_certify
from tallystick.services.books.people.erasure import erase_subject, load_subject_data
from tallystick.services.books.people.payee_directory import add_payees
from tallystick.services.books.people.retention import GRACE_MS
from tallystick.services.books.people.retention_rules import Obstacle
from tallystick.services.books.sync.alerts import BooksAlertKind, list_open_alerts_of_kind
from tallystick.services.compliance.alerts import AlertSource, NewAlert, raise_alerts
from tallystick.services.compliance.screening import hits
from tallystick.services.database.tables.gateway import MESSAGES
from tallystick.services.database.tables.restores import RESTORES
from tallystick.services.database.tables.screening import HITS
from tallystick.services.iso.store.outbox_store import OutboxEntry, add_entries
from tallystick.services.personal_data.identifiers import iban_identifier, ledger_account_identifier
from tests.background_rests import spy_on_rests
from tests.books.hub_customers import BAKER, ERIKA, MAX
from tests.books.ledgers import ALDER
from tests.books.purges import purge_now
from tests.unit.network.iso20022 import samples
from tests.unit.services.books.people.retention_bank import YEAR_MS, advance, bank, build_run, pay

__all__ = ["bank"]  # fixtures


def list_known(bank) -> list[tuple[str, str]]:
    return [party for party in (ERIKA, MAX, BAKER) if bank.vault.search_persons(party[1])]


async def execute(bank, statement) -> None:
    await bank.database.write(lambda connection: connection.execute(statement).rowcount)


async def test_counterparty_is_kept_as_long_as_the_customer_and_then_both_are_erased(bank):
    await advance(bank)
    await pay(bank, ERIKA, MAX)
    result = await build_run(bank).run()
    assert (result.erased, result.kept[Obstacle.SHARED]) == (0, 1)
    await advance(bank)
    result = await build_run(bank, is_dry_run=True).run()
    assert (result.erased, list_known(bank)) == (3, [ERIKA, MAX, BAKER])
    assert iban_identifier(ERIKA[1]) in result.examples
    await build_run(bank).run()
    assert ERIKA not in list_known(bank)
    await advance(bank, GRACE_MS)
    await build_run(bank).run()
    assert list_known(bank) == []
    assert await check_key_consistency(bank.books) == []


async def test_job_rests_before_each_erasure(bank, monkeypatch):
    await advance(bank)
    rests = spy_on_rests(monkeypatch)
    result = await build_run(bank).run()
    assert rests.await_count > result.erased > 0


async def test_active_counterparty_does_not_keep_a_former_customer(bank):
    await advance(bank)
    await pay(bank, MAX)
    for _ in (ERIKA, MAX, BAKER):  # each run reviews the next person
        await build_run(bank).run(Mock(side_effect=[False, False, True, True]))
    assert list_known(bank) == [MAX, BAKER]


async def protect_erika(bank, protection: str) -> None:
    vault, write, mark = bank.vault, bank.database.write, iban_identifier(ERIKA[1])
    holder = bank.checking if protection == "balance" else bank.attester
    person = vault.get_or_create_person(mark, ledger_account_identifier(holder.account))
    match protection:
        case "hold":
            vault.set_legal_hold(person, "court", 1)
        case "counterparty's hold":
            vault.set_legal_hold(*vault.search_persons(BAKER[1]), "court", 1)
        case "alert":
            await write(
                raise_alerts, [NewAlert(AlertSource.RULE, ALDER, "k", "", 1, holder.account)]
            )
        case "hit":
            await write(
                hits.add_hit, vault, ALDER, hits.ScreenedParty(ERIKA[0], "debtor", mark), (), 1
            )
        case "freeze" | "blocked amount":
            scope = {"holder": holder.account, "whole_customer": False, "by_authority": False}
            amount = {"add": int(RestrictionFlag.BLOCK_AMOUNT), "asset": "USD", "amount_minor": 5}
            terms = {"add": int(RestrictionFlag.NO_DEBITS)} if protection == "freeze" else amount
            bank.change(Restrict, **scope, reference=b"r" * 32, lift=0, **terms)
        case "directory":
            row = {"name": ERIKA[0], "iban": ERIKA[1], "account": bank.settlement.account.hex()}
            rows = [row | {"customer_number": "7"}]
            await add_payees(bank.books, bank.officer.viewer, rows, 1)
        case "open message":
            await execute(bank, update(MESSAGES).values(due_ms=1))
        case "outbox":
            await write(add_entries, [OutboxEntry("out", "response", (1).to_bytes(8))], 1)


@pytest.mark.parametrize(
    ("protection", "obstacle"),
    [
        ("hold", Obstacle.LEGAL_HOLD),
        ("counterparty's hold", Obstacle.LEGAL_HOLD),
        ("alert", Obstacle.COMPLIANCE),
        ("hit", Obstacle.COMPLIANCE),
        ("freeze", Obstacle.COMPLIANCE),
        ("blocked amount", Obstacle.COMPLIANCE),
        ("balance", Obstacle.BALANCE),
        ("directory", Obstacle.ACTIVE),
        ("open message", Obstacle.MESSAGE),
        ("outbox", Obstacle.MESSAGE),
    ],
)
async def test_protection_keeps_both_parties_of_an_expired_payment(bank, protection, obstacle):
    await protect_erika(bank, protection)
    await advance(bank)
    assert obstacle in (await build_run(bank).run()).kept
    assert list_known(bank) == [ERIKA, BAKER]


@pytest.mark.parametrize("bank", [7], indirect=True)
async def test_message_is_kept_if_the_ledger_may_lack_its_transaction_id(bank, monkeypatch):
    text = samples.sample_document("pacs.008.001.08").replace("<UETR>", "<TxId>T</TxId><UETR>")
    monkeypatch.setattr(samples, "sample_document", lambda _: text)
    await pay(bank, ERIKA)
    bank.ledger.upgrade_to(8)
    await advance(bank, DAY_MS)
    await pay(bank, MAX)
    await advance(bank)
    await build_run(bank).run()
    assert list_known(bank) == [ERIKA, BAKER]


async def test_wrong_clock_restore_size_and_late_hold_each_prevent_erasure(bank, monkeypatch):
    early_run = build_run(bank)
    early_run.now_ms += YEAR_MS
    await early_run.run()
    await advance(bank)
    await execute(bank, insert(RESTORES).values(restored_ms=bank.ledger.now_ms))
    assert "restored" in (await build_run(bank).run()).paused
    await advance(bank, GRACE_MS)
    with monkeypatch.context() as patch:
        patch.setattr(retention_rules, "RECORDS_MAX", 0)
        assert Obstacle.TOO_LARGE in (await build_run(bank).run()).kept

    def place_hold_after_its_check(_, vault, ids):
        vault.set_legal_hold(ids[0], "court", 1)

    assert Obstacle.LEGAL_HOLD in (await build_run(bank, place_hold_after_its_check).run()).kept
    assert list_known(bank) == [ERIKA, BAKER]


async def test_wrong_clock_does_not_postpone_the_erasure_of_an_unused_key(bank):
    bank.vault.get_or_create_person(iban_identifier(MAX[1]))
    early_run = build_run(bank)
    early_run.now_ms += YEAR_MS
    assert Obstacle.NO_RECORDS in (await early_run.run()).kept
    await build_run(bank).run()  # the clock has been corrected
    await advance(bank, GRACE_MS)
    await build_run(bank).run()
    assert list_known(bank) == [ERIKA, BAKER]


@pytest.mark.parametrize("slow_clock", ["host", "books"])
async def test_slow_clock_does_not_shorten_the_grace_period_of_an_unused_key(bank, slow_clock):
    bank.vault.get_or_create_person(iban_identifier(MAX[1]))
    first_run = build_run(bank)
    first_run.now_ms += -GRACE_MS if slow_clock == "host" else GRACE_MS
    await first_run.run()
    await advance(bank, 1 if slow_clock == "host" else GRACE_MS + 1)
    await build_run(bank).run()
    assert MAX in list_known(bank)


async def test_wrong_clock_does_not_end_the_pause_after_a_restore(bank):
    await advance(bank)
    await execute(bank, insert(RESTORES).values(restored_ms=bank.ledger.now_ms))
    early_run = build_run(bank)
    early_run.now_ms += YEAR_MS
    assert "restored" in (await early_run.run()).paused
    assert list_known(bank) == [ERIKA, BAKER]


@pytest.mark.parametrize(("ledger_years", "host_years"), [(0, 3), (3, 0)])
async def test_manual_erasure_waits_for_both_the_ledger_and_the_clock(
    bank, monkeypatch, tmp_path, ledger_years, host_years
):
    host_ms = bank.ledger.now_ms + host_years * YEAR_MS
    monkeypatch.setattr(erasure, "unix_ms", lambda: host_ms)
    await advance(bank, ledger_years * YEAR_MS)
    (person,) = bank.vault.search_persons(ERIKA[1])
    with pytest.raises(ErasureForbidden, match="must be retained until"):
        await erase_and_certify(
            bank.books, Mock(keep_years=1), KINDS, person, tmp_path / "certificate", "", Mock()
        )
    assert list_known(bank) == [ERIKA, BAKER]


async def test_purge_that_a_wrong_clock_scheduled_is_due_immediately(bank):
    now_ms = unix_ms()
    await bank.database.write(purge.schedule_purge, now_ms + YEAR_MS)
    assert await bank.database.read(purge.is_purge_due, now_ms)
    assert not await bank.database.read(purge.is_purge_due, now_ms + YEAR_MS)


@pytest.mark.parametrize("is_nightly", [True, False])
async def test_hold_during_the_deletion_waits_and_is_refused(bank, monkeypatch, is_nightly):
    await advance(bank)
    (person,) = bank.vault.search_persons(ERIKA[1])
    subject = (await load_subject_data(bank.books, KINDS, person)).subject
    checked, resumed, delete_records = threading.Event(), threading.Event(), erasure.delete_records

    def pause_before_deleting_records(connection, kinds, erased):
        if person in erased.ids:
            checked.set()
            if connection.dialect.name == "postgresql":  # its transactions run on the event loop
                assert await_only(asyncio.to_thread(resumed.wait, 60))
            else:
                assert resumed.wait(60)
        return delete_records(connection, kinds, erased)

    monkeypatch.setattr(erasure, "delete_records", pause_before_deleting_records)
    erasing = asyncio.create_task(
        build_run(bank).run() if is_nightly else erase_subject(bank.books, KINDS, subject)
    )
    assert await asyncio.to_thread(checked.wait, 60)
    holding = asyncio.create_task(erasure.set_legal_hold(bank.books, person, "court", 1))
    await asyncio.wait([holding], timeout=0.2)  # long enough for a hold that takes no lock
    resumed.set()
    await erasing
    with pytest.raises(OperationalError, match="has just been erased"):
        await holding
    assert ERIKA not in list_known(bank)


async def test_nightly_comparison_of_the_keys_rests_between_its_queries(bank, monkeypatch):
    rests = spy_on_rests(monkeypatch)
    await check_key_consistency(bank.books)
    assert rests.await_count == 0, "a restore or a start does not rest"
    await nightly_job.run_nightly_job(bank.books, KINDS, None, unix_ms())
    assert rests.await_count >= 10


async def test_purge_waits_until_due_and_resumes_with_the_same_secret(bank, monkeypatch):
    monkeypatch.setattr(purge, "WRITER_WAIT_S", 0)
    monkeypatch.setattr(purge, "is_scrub_quick", lambda _: False)
    await advance(bank)
    secrets = bank.vault.get_search_secrets()
    for retention in build_run(bank), None:
        await nightly_job.run_nightly_job(bank.books, KINDS, retention, unix_ms())
        assert purge.has_key_traces(bank.vault) == (retention is not None)
    assert bank.vault.get_search_secrets() == secrets
    due_ms = await bank.database.read(purge.read_purge_due_ms)
    await nightly_job.run_nightly_job(bank.books, KINDS, None, due_ms, minutes=0)
    new_secret, _ = bank.vault.get_search_secrets()
    await nightly_job.run_nightly_job(bank.books, KINDS, None, due_ms)
    assert bank.vault.get_search_secrets() == (new_secret,)
    assert await bank.database.read(purge.read_purge_due_ms) is None


@pytest.mark.parametrize("is_manual", [False, True])
async def test_unfinished_purge_does_not_skip_a_later_erasure(bank, monkeypatch, is_manual):
    monkeypatch.setattr(purge, "WRITER_WAIT_S", 0)
    monkeypatch.setattr(purge, "PROMPT_SCRUB_KEYS_MAX", 0)
    await purge_now(bank.books, should_stop=lambda: True)
    data = await load_subject_data(bank.books, KINDS, *bank.vault.search_persons(ERIKA[1]))
    await erase_subject(bank.books, KINDS, data.subject)
    assert purge.has_key_traces(bank.vault)
    if is_manual:
        secrets = set(bank.vault.get_search_secrets())
        await purge_now(bank.books)
        assert secrets.isdisjoint(bank.vault.get_search_secrets())
    else:
        await nightly_job.run_nightly_job(bank.books, KINDS, None, unix_ms())
    assert not purge.has_key_traces(bank.vault)


async def test_failed_scrub_is_reported_after_the_other_steps(bank, monkeypatch):
    monkeypatch.setattr(purge, "scrub_online", Mock(side_effect=OperationalError("disk full")))
    await advance(bank)
    with pytest.raises(OperationalError, match="disk full"):
        await nightly_job.run_nightly_job(bank.books, KINDS, build_run(bank), unix_ms())
    assert list_known(bank) != [ERIKA, BAKER]


async def test_job_starts_once_a_night_and_its_failure_raises_an_alert(bank, monkeypatch):
    monkeypatch.setattr(nightly_job, "tallystick_command", command := Mock(return_value=["false"]))
    for day, hour in (1, 2), (1, 3), (1, 3), (2, 3), (3, 4):
        await nightly_job.start_if_due(
            bank.books, bank.folder, datetime(2030, 1, day, hour, tzinfo=UTC)
        )
    assert command.call_count == 2
    assert await bank.database.read(list_open_alerts_of_kind, BooksAlertKind.PEOPLE_KEYS)
    await nightly_job.run_nightly_job(bank.books, KINDS, None, 0)
    assert not await bank.database.read(list_open_alerts_of_kind, BooksAlertKind.PEOPLE_KEYS)
    bank.vault.destroy_keys(bank.vault.search_persons(BAKER[1]))
    with pytest.raises(OperationalError, match="personal-data repair"):
        await nightly_job.run_nightly_job(bank.books, KINDS, build_run(bank), 0)


async def test_cleared_hit_that_a_restore_left_dormant_expires(bank):
    party = hits.ScreenedParty(ERIKA[0], "debtor", iban_identifier(ERIKA[1]))
    await bank.database.write(hits.add_hit, bank.vault, ALDER, party, (), 1)
    await execute(bank, update(HITS).values(is_dormant=True))
    await advance(bank)
    assert (await build_run(bank, is_dry_run=True).run()).erased == 2


async def test_dry_run_stops_at_its_time_limit_and_says_so(bank):
    await advance(bank)
    complete = await build_run(bank, is_dry_run=True).run(nightly_job.start_timer(60))
    stopped = await build_run(bank, is_dry_run=True).run(nightly_job.start_timer(0))
    assert (complete.erased, complete.is_partial) == (2, False)
    assert (stopped.erased, stopped.is_partial) == (0, True)
    assert "only some people" in format_retention_result(stopped, is_dry_run=True)[0]
