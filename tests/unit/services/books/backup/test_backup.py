"""The store and its keys are backed up and restored together, on both engines."""

import asyncio
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock, patch

import pytest
from sqlalchemy import insert, text

from localnet.waiting import wait_until_async
from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.deploy.bank.record_kinds import KINDS
from tallystick.services.books.backup import key_reconciliation
from tallystick.services.books.backup.postgres_store import build_client_settings
from tallystick.services.books.backup.sqlite_store import list_replaced_stores
from tallystick.services.books.backup.stores import open_backup_store
from tallystick.services.books.people.erasure import load_subject_data
from tallystick.services.compliance.cases.customer_freezes import freeze_customer
from tallystick.services.compliance.cases.filing import file_alerts
from tallystick.services.compliance.screening import hits as screening_hits
from tallystick.services.compliance.screening import lists as screening_lists
from tallystick.services.compliance.stops.orders import clear_hit, confirm_hit
from tallystick.services.database.migration_runner import VERSION_TABLE, has_pending_migrations
from tallystick.services.database.store import notes
from tallystick.services.database.tables.gateway import (
    CLAIMS,
    GATEWAY,
    ORDER_BACKFILL,
    ORDER_TOKENS,
    SIGNED_PAYMENTS,
)
from tallystick.services.database.tables.interbank import DOCUMENTS
from tallystick.services.database.tables.restores import FREEZE_CHECKS, FREEZE_MARKERS
from tallystick.services.database.tables.upgrades import CONFIRMATIONS, REQUIRED_REVISIONS
from tallystick.services.database.upgrade_confirmation import is_confirmation_due
from tallystick.services.fraud.screening.hit_alerts import Finding, record_findings
from tallystick.services.personal_data import online_scrub
from tallystick.services.personal_data.identifiers import ledger_account_identifier, name_identifier
from tallystick.services.personal_data.key_database import KeyDatabaseBusy
from tallystick.services.personal_data.record_kinds import RecordKind
from tallystick.services.personal_data.tables import PAIRS
from tallystick.services.sql import row_spool
from tallystick.services.sql.connections import open_database
from tallystick.services.sql.leases import LEASES, create_lease_table
from tests.books.customers import BANK_VIEWER
from tests.books.keys import leave_draft
from tests.books.purges import purge_now
from tests.books.released_schemas import PREVIOUS_HEADS, revert_stopped_columns
from tests.unit.services.books import installation as installations
from tests.unit.services.books.installation import Installation
from tests.unit.services.fraud.screening.screening_bank import blocked_payments

only_sqlite = pytest.mark.parametrize("url", ["sqlite"], indirect=True)
only_postgresql = pytest.mark.parametrize("url", ["postgresql"], indirect=True)


EVERYTHING = ["Mustermann, Miete", "Rückzahlung an Erika", "Gebühr Max"], []
ONLY_MAX = ["Gebühr Max"], []


@pytest.fixture
async def site(url, tmp_path):
    installation = Installation(url, tmp_path)
    async with installation.running():
        installation.backup = await asyncio.to_thread(installation.back_up)
    return installation


@only_postgresql
async def test_restored_tables_have_statistics(site):
    await site.restore(site.backup)
    query = text("SELECT count(*) FROM pg_stats WHERE tablename = 'generations'")
    async with site.running() as books:
        assert await books.database.read(lambda store: store.scalar(query)) > 0


@only_sqlite
async def test_purge_waits_for_a_backup_of_the_search_secrets(site, monkeypatch):
    monkeypatch.setattr(online_scrub, "RETRY_S", 0)
    async with site.running() as books:
        scrub = Mock(side_effect=[KeyDatabaseBusy("a backup holds a lock"), None])
        monkeypatch.setattr(books.keys.keys, "scrub_secrets", scrub)
        await purge_now(books)
    assert scrub.call_count == 2


async def test_backup_of_the_previous_release_is_migrated_but_not_confirmed(site):
    def imitate_running_release(store):
        for table in (
            CLAIMS,
            CONFIRMATIONS,
            DOCUMENTS,
            FREEZE_CHECKS,
            FREEZE_MARKERS,
            ORDER_BACKFILL,
            ORDER_TOKENS,
            PAIRS,
            REQUIRED_REVISIONS,
            SIGNED_PAYMENTS,
        ):
            table.drop(store)
        store.execute(text("ALTER TABLE customer_payments DROP COLUMN spellings"))
        store.execute(text("ALTER TABLE approvals DROP COLUMN is_payee_change"))
        store.execute(text("DROP TABLE proposed_payees"))
        revert_stopped_columns(store)
        store.execute(text(f"DELETE FROM {VERSION_TABLE}"))
        heads = [{"head": head} for head in PREVIOUS_HEADS]
        store.execute(text(f"INSERT INTO {VERSION_TABLE} VALUES (:head)"), heads)
        store.execute(insert(GATEWAY).values((1, 2, b"", b"", 0)))
        create_lease_table(store)
        store.execute(insert(LEASES).values(("follower 7", "old", unix_ms() + 600_000, 0)))

    async with site.running() as books:
        await books.database.write_durably(imitate_running_release)
    await site.restore(await asyncio.to_thread(site.back_up))
    database = open_database(site.url)
    assert not await database.read(has_pending_migrations)
    assert await database.read(is_confirmation_due)
    await database.close()
    assert await site.state() == EVERYTHING


async def test_restore_keeps_later_erasures_and_holds(site):
    await site.erase_erika()
    async with site.running() as books:
        books.keys.set_legal_hold(*books.keys.search_persons("Max Muster"), "a later case", 9)
        await books.database.write_durably(
            notes.add_note, books.keys, BANK_VIEWER, site.max.account, None, "later", 9
        )
        await books.database.write_durably(
            lambda store: store.execute(text("CREATE TABLE later (a int)"))
        )
    result = await site.restore(site.backup)
    assert result.repaired.records == 4
    assert await site.state() == ONLY_MAX
    async with site.running() as books:
        assert books.keys.search_persons("Erika Mustermann") == []
        data = await load_subject_data(books, KINDS, *books.keys.search_persons("Max Muster"))
        assert data.hold == ("a later case", 9)
        assert [record.fields["note"] for record in data.records["notes"]] == ["Max rief an"]
        await books.database.write_durably(
            notes.add_note, books.keys, BANK_VIEWER, site.max.account, None, "new", 9
        )
        await books.database.write_durably(
            lambda store: store.execute(text("CREATE TABLE later (a int)"))
        )


@pytest.mark.parametrize("lost", ["keys", "keys, store kept", "store", "both", "key backup"])
async def test_erasures_are_reapplied_after_any_loss(site, server, lost):
    ids = await site.erase_erika()
    if lost in ("keys", "keys, store kept", "both"):
        site.lose_keys()
    if lost in ("store", "both"):
        site.lose_store(server)
    if lost == "key backup":
        site.backup.keys_file.unlink()
    erased_ids = ids if lost == "both" else ()
    keys_only = lost == "keys, store kept"
    result = await site.restore(site.backup, erased=erased_ids, keys_only=keys_only)
    assert result.were_keys_lost == (lost in ("keys", "keys, store kept", "both"))
    assert await site.state() == ONLY_MAX
    with site.open_key_vault() as vault:
        assert vault.filter_not_erased(ids) == set()


async def test_restore_reads_messages_only_after_a_purge_has_ended(site, monkeypatch):
    messages = Mock(**{"renew.return_value": None})
    kind = RecordKind("messages", Mock(), Mock(), messages.renew, is_stale=messages.is_stale)
    monkeypatch.setattr(installations, "KINDS", (*KINDS, kind))
    async with site.running() as books:
        await purge_now(books, should_stop=lambda: True)
    assert await site.state() == EVERYTHING
    await site.restore(site.backup)
    assert messages.mock_calls == []
    async with site.running() as books:
        await purge_now(books)
    await site.restore(site.backup)
    messages.renew.assert_called_once()
    assert await site.state() == EVERYTHING


async def test_manually_restored_store_raises_alert_and_is_repaired(site):
    await site.erase_erika()
    store = open_backup_store(site.url)
    with store.require_offline():
        store.replace(next(site.backup.folder.glob("books.*")))
    assert await site.state() == (
        ["Rückzahlung an Erika", "Gebühr Max"],
        ["erasures", "search index"],
    )
    async with site.running() as books:
        assert not (await key_reconciliation.repair(books, KINDS)).remaining
    assert await site.state() == ONLY_MAX


@only_sqlite
async def test_manually_restored_keys_raise_alerts_until_discarded(site):
    await site.erase_erika()
    async with site.running() as books:
        await books.database.write_durably(
            notes.add_note, books.keys, BANK_VIEWER, bytes(20), None, "newcomer", 9
        )
    shutil.copy(site.backup.keys_file, site.folder / "people-keys.sqlite")
    assert await site.state() == (["Gebühr Max"], ["erasures", "missing keys", "search index"])
    async with site.running() as books:
        (remaining,) = (await key_reconciliation.repair(books, KINDS)).remaining
        assert "lacks 1 of the keys" in remaining
        assert books.keys.search_persons("Erika Mustermann") == []
        unreadable = await key_reconciliation.preview_discard(books, KINDS)
        assert (unreadable.records, unreadable.controls) == ({"notes": 1}, {})
        result = await key_reconciliation.repair(books, KINDS, discarded_ids=unreadable.ids)
        assert result.records == 1
    assert await site.state() == ONLY_MAX


@only_sqlite
async def test_freeze_whose_key_is_lost_is_reported_once(site):
    async with site.running() as books:
        person = books.keys.get_or_create_person("iban:DE02120300000000202051")
        details = {"name": "Gesa Altmann", "author": "operator", "reason": "Order", "now_ms": 9}
        await books.database.write_durably(freeze_customer, books.keys, 1, person, **details)
    shutil.copy(site.backup.keys_file, site.folder / "people-keys.sqlite")
    async with site.running() as books:
        assert (await key_reconciliation.preview_discard(books, KINDS)).controls == {"freezes": 1}
        for ids in ([], [person]):
            await key_reconciliation.repair(books, KINDS, discarded_ids=ids)
            assert await books.database.read(screening_lists.count_lost_freezes, 1) == 1


async def test_failover_of_the_key_server_starts_a_comparison(tmp_path, server, monkeypatch):
    identities = iter(["primary"])
    monkeypatch.setattr(key_reconciliation, "read_server_identity", lambda _: next(identities, ""))
    monkeypatch.setattr(key_reconciliation, "KEY_SERVER_POLL_S", 0.01)
    site = Installation(server.create_database(), tmp_path)
    async with site.running() as books:
        site.run_key_sql("DELETE FROM people")
        watch = asyncio.create_task(key_reconciliation.watch_key_server(books))
        await wait_until_async(lambda: books.database.read(screening_lists.has_missing_keys))
        watch.cancel()
        await asyncio.wait([watch])


@only_sqlite
async def test_new_store_with_old_keys_alerts_and_is_restorable(site):
    for path in site.folder.glob("books.sqlite*"):
        path.unlink()
    assert await site.state() == ([], ["new store"])
    await site.restore(site.backup)
    assert await site.state() == EVERYTHING


@only_sqlite
async def test_repeated_restore_lists_the_first_replaced_store_too(site):
    stores = [(await site.restore(site.backup)).previous_store for _ in range(2)]
    assert list_replaced_stores(stores[1]) == stores


@only_sqlite
async def test_new_key_store_does_not_replace_the_key_backup(site):
    await site.erase_erika()
    for path in site.folder.glob("*.sqlite*"):
        path.unlink()
    assert await site.state() == ([], []), "the service started before the restore"
    moved_keys = site.backup.keys_file.rename(site.folder / "moved-keys")
    with pytest.raises(OperationalError, match="--keys"):
        await site.restore(site.backup)
    await site.restore(site.backup, keys_file=moved_keys)
    assert (await site.state())[1] == []


@only_sqlite
@pytest.mark.parametrize("newer_keys", ["merged into old keys", "current"])
async def test_reapplied_erasure_does_not_affect_returning_customer(site, newer_keys):
    ids = await site.erase_erika()
    async with site.running() as books:
        returning_customer = books.keys.get_or_create_person(
            ledger_account_identifier(site.erika.account), name_identifier("Erika Neu")
        )
        books.keys.set_legal_hold(returning_customer, "a new case", 9)
        await books.database.write_durably(
            notes.add_note, books.keys, BANK_VIEWER, site.erika.account, None, "new", 9
        )
    newer_backup = site.back_up()
    if newer_keys != "current":
        shutil.copy(site.backup.keys_file, site.folder / "people-keys.sqlite")
    result = await site.restore(newer_backup, keys_only=True, erased=ids)
    assert not result.repaired.remaining
    async with site.running() as books:
        assert books.keys.search_persons("Erika Mustermann") == []
        data = await load_subject_data(
            books, KINDS, *books.keys.search_persons(site.erika.account.hex())
        )
        assert data.hold == ("a new case", 9)
        assert [record.fields["note"] for record in data.records["notes"]] == ["new"]


async def test_restore_is_refused_while_store_is_open(site, monkeypatch):
    for engine in ("sqlite", "postgres"):
        monkeypatch.setattr(f"tallystick.services.books.backup.{engine}_store.IDLE_WAIT_S", 0)
    async with site.running():
        with pytest.raises(OperationalError, match="in use"):
            await site.restore(site.backup)
    assert await site.state() == EVERYTHING


@pytest.mark.parametrize("file", ["store", "keys"])
async def test_damaged_backup_changes_nothing(site, file):
    path = site.backup.keys_file if file == "keys" else next(site.backup.folder.glob("books.*"))
    path.write_bytes(path.read_bytes()[:-1])
    with pytest.raises(OperationalError, match="checksum"):
        await site.restore(site.backup)
    assert await site.state() == EVERYTHING


async def test_interrupted_scrub_is_in_no_backup_and_does_not_hinder_a_restore(site):
    with site.open_key_vault() as vault:
        leave_draft(vault)
    backup = site.back_up()
    for path in (backup.keys_file, *backup.folder.iterdir()):
        assert b"key_draft" not in path.read_bytes()
    await site.restore(backup)
    with site.open_key_vault() as vault:
        assert vault.get_or_create_person("iban:new") == vault.find_person("iban:new")
    assert await site.state() == EVERYTHING


async def test_store_backup_has_no_keys_and_files_are_private(site):
    (store,) = site.backup.folder.glob("books.*")
    assert b"people_marks" not in store.read_bytes()
    assert b"people_links" in store.read_bytes()
    for path in (site.backup.keys_file, site.backup.folder, *site.backup.folder.iterdir()):
        assert path.stat().st_mode & 0o077 == 0


@only_sqlite
async def test_stale_wal_is_not_applied_to_restored_store(site):
    store = site.folder / "books.sqlite"
    with closing(sqlite3.connect(store, isolation_level=None)) as connection:
        connection.execute('DELETE FROM "references"')
        wal_files = {path: path.read_bytes() for path in site.folder.glob("books.sqlite-*")}
    store.unlink()
    for path, content in wal_files.items():
        path.write_bytes(content)
    assert len(wal_files) == 2
    await site.restore(site.backup)
    assert await site.state() == EVERYTHING


@only_sqlite
@pytest.mark.parametrize("renamed", ["books.sqlite", "books.sqlite.draft"])
async def test_interrupted_restore_blocks_startup_until_repeated(site, monkeypatch, renamed):
    await site.erase_erika()
    rename = Path.rename

    def failing_rename(path, target):
        if path.name == renamed:
            raise OSError("the power failed")
        return rename(path, target)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", failing_rename)
        with pytest.raises(OSError, match="power"):
            await site.restore(site.backup)
    with pytest.raises(OperationalError, match="was interrupted"):
        open_database(site.url)
    result = await site.restore(site.backup)
    assert list(site.folder.glob("*.replaced-*")) == [result.previous_store]
    assert await site.state() == ONLY_MAX


@only_postgresql
async def test_failed_pg_restore_commits_nothing(site):
    (dump,) = site.backup.folder.glob("books.*")
    dump.write_bytes(dump.read_bytes()[:-200])
    with pytest.raises(OperationalError, match="not restored"):
        open_backup_store(site.url).replace(dump)
    assert await site.state() == EVERYTHING


@pytest.mark.parametrize(
    "url",
    ["postgresql://u:p%40ss@a:1,b:2/d?keepalives=1", "postgresql://u@a:1,b:2/d?password=p%40ss"],
)
def test_password_is_not_passed_on_command_line(url):
    address, environment = build_client_settings(url)
    assert address == "postgresql://u@a:1,b:2/d?target_session_attrs=read-write&sslmode=verify-full"
    assert environment["PGPASSWORD"] == "p@ss"


async def test_restore_keeps_newer_sanctions_lists_and_confirmations(site):
    def publish(store, name, now_ms):
        version = screening_lists.ListVersion(
            BANK_VIEWER.bank, name, 0, bytes([now_ms]), 1, 1, "", now_ms, now_ms
        )
        screening_lists.activate_list(store, version, b"content %d" % now_ms)

    def write_before_backup(store, vault):
        publish(store, "un", 1)
        party = screening_hits.ScreenedParty("Oskel Varnik", "payee")
        ids = [
            screening_hits.add_hit(store, vault, BANK_VIEWER.bank, party, (), time_ms).id
            for time_ms in range(3)
        ]
        for hit_id in ids[:2]:
            clear_hit(store, BANK_VIEWER.bank, hit_id.hex(), 4)
        return ids

    def write_after_backup(store):
        publish(store, "un", 5)
        publish(store, "eu", 6)
        for hit_id in ids[1:]:
            confirm_hit(store, BANK_VIEWER.bank, hit_id.hex(), 7)

    def read_screening_state(store, vault):
        lists = screening_lists.list_versions(store)
        states = [
            hit.state for hit in screening_hits.load_hits(store, vault, BANK_VIEWER.bank, ids)
        ]
        return {
            version.name: screening_lists.load_list_content(store, version) for version in lists
        }, states

    async with site.running() as books:
        ids = await books.database.write_durably(write_before_backup, books.keys)
        backup = await asyncio.to_thread(site.back_up)
        await books.database.write_durably(write_after_backup)
    full_disk = Mock(return_value=Mock(write=Mock(side_effect=OSError("disk full"))))
    with (
        patch.object(row_spool, "SpooledTemporaryFile", full_disk),
        pytest.raises(OperationalError, match="TMPDIR"),
    ):
        await site.restore(backup)
    for _ in range(2):  # a restore can be repeated
        assert (await site.restore(backup)).screening == (2, 1, True, 0)
    async with site.running() as books:
        assert await books.database.read(read_screening_state, books.keys) == (
            {"eu": b"content 6", "un": b"content 5"},
            ["open", "confirmed", "open"],
        )
        await books.database.write_durably(publish, "un", 8)
        newest = await asyncio.to_thread(site.back_up)
        await books.database.write_durably(publish, "un", 2)
    assert (await site.restore(newest)).screening == (0, 0, True, 0)


@pytest.mark.parametrize(
    ("url", "is_lost"),
    [("sqlite", False), ("postgresql", False), ("sqlite", True)],
    indirect=["url"],
)
async def test_restore_reopens_newer_screening_hits_and_requires_list_import(site, server, is_lost):
    account = site.max.account
    version = screening_lists.ListVersion(BANK_VIEWER.bank, "un", 0, b"digest", 1, 1, "", 1, 1)
    party = screening_hits.ScreenedParty("Oskel Varnik", "customer", account=account)
    match = screening_hits.ListMatch("un", "7", b"entry", "VARNIK, Oskel", 100, (), ())
    payment = screening_hits.BlockedPayment(bytes(32), account, bytes(32), "USD", 500, 2)

    def write_after_backup(store, vault):
        record_findings(
            store, vault, [Finding(BANK_VIEWER.bank, party, (match,), account, payment)], 2
        )
        (hit,) = screening_hits.list_uncleared_hits(store, vault, BANK_VIEWER.bank)
        confirm_hit(store, BANK_VIEWER.bank, hit.id.hex(), 3)

    def read_hits(store, vault):
        hits = screening_hits.list_uncleared_hits(store, vault, BANK_VIEWER.bank, [account])
        return [(hit.state, blocked_payments(store, hit.id)) for hit in hits]

    async with site.running() as books:
        await books.database.write_durably(screening_lists.activate_list, version, b"content")
        backup = await asyncio.to_thread(site.back_up)
        await books.database.write_durably(write_after_backup, books.keys)
        assert await file_alerts(books, 2) == 1
    if is_lost:
        site.lose_store(server)
    for _ in range(2):
        assert (await site.restore(backup)).screening.reopened == (not is_lost)
    async with site.running() as books:
        hits = await books.database.read(read_hits, books.keys)
        assert hits == ([] if is_lost else [("open", [payment])])
        assert await file_alerts(books, 4) == len(hits)
        (restored,) = await books.database.read(screening_lists.list_versions)
        assert restored.needs_import
        assert not (
            await books.database.write_durably(screening_lists.activate_list, version, b"")
        ).needs_import
