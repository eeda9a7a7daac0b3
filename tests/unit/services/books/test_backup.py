"""The store and its keys are backed up and restored together, on both engines."""

import asyncio
import shutil
import sqlite3
from contextlib import asynccontextmanager, closing
from pathlib import Path
from types import SimpleNamespace

import pytest
from sqlalchemy import text

from tallystick.cli.record_kinds import KINDS
from tallystick.network.wire.errors import OperationalError
from tallystick.services.books import key_reconciliation
from tallystick.services.books.backup import restoration
from tallystick.services.books.backup.creation import create_backup
from tallystick.services.books.backup.postgres_store import client_settings
from tallystick.services.books.backup.restoration import Source
from tallystick.services.books.backup.stores import store_at
from tallystick.services.books.cases.filing import file_alerts
from tallystick.services.books.database import open_database
from tallystick.services.books.erasure import erase, subject_data
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.store import (
    notes,
    payment_references,
    screening_hits,
    screening_lists,
)
from tallystick.services.books.sync.alerts import BooksAlertKind, open_alerts_of_kind
from tallystick.services.fraud.screening.hit_alerts import Finding, record_findings
from tallystick.services.personal_data.identifiers import account_mark, name_mark
from tallystick.services.personal_data.key_upgrade import ALL_TABLES
from tallystick.services.personal_data.vault import open_vault
from tests.books.customers import BANK, two_customers
from tests.unit.services.fraud.screening.screening_bank import blocked_payments

only_sqlite = pytest.mark.parametrize("url", ["sqlite"], indirect=True)
only_postgresql = pytest.mark.parametrize("url", ["postgresql"], indirect=True)


class Site:
    """An installation with default settings. Its services run only inside `running`."""

    def __init__(self, url: str, folder: Path) -> None:
        self.url, self.folder, self.is_file = url, folder, url.startswith("sqlite")
        self.genesis = None

    def vault(self):
        settings = SimpleNamespace(database=self.url, people_keys="")
        return closing(open_vault(settings, self.folder / "books.toml"))

    @asynccontextmanager
    async def running(self):
        database = open_database(self.url)
        try:
            with self.vault() as vault:
                if self.genesis is None:
                    vault.begin()
                    books, self.erika, self.max = await two_customers(database, vault)
                    self.genesis = books.genesis
                books = Books(database, self.genesis, vault=vault)
                await key_reconciliation.prepare(books)
                await key_reconciliation.check_at_startup(books)
                yield books
        finally:
            await database.close()

    def back_up(self):
        with self.vault() as vault:
            places = self.folder / "backups", self.folder / "key-backups"
            return create_backup(store_at(self.url), vault.keys, *places)

    async def restore(self, backup, **options):
        with self.vault() as vault:
            source = Source(backup.folder, **options)
            return await restoration.restore(self.url, vault, self.genesis, KINDS, source)

    async def erase_erika(self):
        async with self.running() as books:
            known = await subject_data(books, KINDS, *books.keys.meant("Erika Mustermann"))
            await erase(books, KINDS, known.subject, wait_s=0)
            return known.subject.ids

    def sql(self, *statements: str) -> None:
        with self.vault() as vault:
            vault.keys.write(lambda keys: [keys.execute(text(each)) for each in statements])

    def lose_keys(self) -> None:
        if self.is_file:
            (self.folder / "people-keys.sqlite").unlink()
        else:
            self.sql(*(f"DROP TABLE IF EXISTS {table.name}" for table in ALL_TABLES))

    def lose_store(self, server) -> None:
        if self.is_file:
            (self.folder / "books.sqlite").write_bytes(b"not a database" * 100)
        else:
            server.sql("DROP TABLE people_keys_of, people_erased", f"books_{server.databases}")

    async def state(self):
        """Start the books. Return the references that the search finds, and the open alerts."""
        async with self.running() as books:
            texts = ("Mustermann, Miete", "Rückzahlung an Erika", "Gebühr Max")
            found = [
                t
                for t in texts
                if await books.database.read(payment_references.named, books.keys, t)
            ]
            return found, sorted(
                await books.database.read(open_alerts_of_kind, BooksAlertKind.PEOPLE_KEYS)
            )


EVERYTHING = ["Mustermann, Miete", "Rückzahlung an Erika", "Gebühr Max"], []
ONLY_MAX = ["Gebühr Max"], []


@pytest.fixture
async def site(url, tmp_path):
    made = Site(url, tmp_path)
    async with made.running():
        made.backup = await asyncio.to_thread(made.back_up)
    return made


async def test_a_restore_rolls_the_store_back_but_keeps_later_erasures_and_holds(site):
    await site.erase_erika()
    async with site.running() as books:
        books.keys.hold(*books.keys.meant("Max Muster"), "a later case", 9)
        await books.database.keep(notes.write, books.keys, BANK, site.max.account, None, "later", 9)
        await books.database.keep(lambda store: store.execute(text("CREATE TABLE later (a int)")))
    done = await site.restore(site.backup)
    assert (done.repaired.records, done.knew_erasures) == (4, True)
    assert await site.state() == ONLY_MAX
    async with site.running() as books:
        assert books.keys.meant("Erika Mustermann") == []
        known = await subject_data(books, KINDS, *books.keys.meant("Max Muster"))
        assert known.hold == ("a later case", 9)
        assert [each.says["note"] for each in known.records["notes"]] == ["Max rief an"]
        await books.database.keep(notes.write, books.keys, BANK, site.max.account, None, "new", 9)
        await books.database.keep(lambda store: store.execute(text("CREATE TABLE later (a int)")))


@pytest.mark.parametrize("lost", ["keys", "keys, store kept", "store", "both", "key backup"])
async def test_erasures_are_repeated_whatever_was_lost(site, server, lost):
    ids = await site.erase_erika()
    if lost in ("keys", "keys, store kept", "both"):
        site.lose_keys()
    if lost in ("store", "both"):
        site.lose_store(server)
    if lost == "key backup":
        site.backup.keys_file.unlink()
    certified = ids if lost == "both" else ()
    done = await site.restore(site.backup, erased=certified, keys_only=lost == "keys, store kept")
    assert done.knew_erasures == (lost != "both")
    assert await site.state() == ONLY_MAX
    with site.vault() as vault:
        assert vault.living(ids) == set()


async def test_a_store_put_back_by_hand_is_searchable_raises_an_alert_and_is_repaired(site):
    await site.erase_erika()
    store = store_at(site.url)
    with store.offline():
        store.replace(next(site.backup.folder.glob("books.*")))
    assert await site.state() == (["Rückzahlung an Erika", "Gebühr Max"], ["erasures"])
    async with site.running() as books:
        assert not (await key_reconciliation.repair(books, KINDS, wait_s=0)).remaining
    assert await site.state() == ONLY_MAX


@only_sqlite
async def test_keys_put_back_by_hand_raise_alerts_and_records_are_discarded_only_on_request(site):
    await site.erase_erika()
    async with site.running() as books:
        await books.database.keep(notes.write, books.keys, BANK, bytes(20), None, "newcomer", 9)
    shutil.copy(site.backup.keys_file, site.folder / "people-keys.sqlite")
    assert await site.state() == (["Gebühr Max"], ["erasures", "missing keys"])
    async with site.running() as books:
        (remaining,) = (await key_reconciliation.repair(books, KINDS, wait_s=0)).remaining
        assert "lacks 1 of the keys" in remaining
        assert books.keys.meant("Erika Mustermann") == []
        done = await key_reconciliation.repair(books, KINDS, discard_unreadable=True, wait_s=0)
        assert done.records == 1
    assert await site.state() == ONLY_MAX


@only_sqlite
async def test_a_new_store_with_old_keys_raises_an_alert_and_can_still_be_restored(site):
    for path in site.folder.glob("books.sqlite*"):
        path.unlink()
    assert await site.state() == ([], ["new store"])
    await site.restore(site.backup)
    assert await site.state() == EVERYTHING


@only_sqlite
async def test_keys_created_on_a_new_machine_do_not_count_as_an_erasure_log(site):
    await site.erase_erika()
    for path in site.folder.glob("*.sqlite*"):
        path.unlink()
    assert await site.state() == ([], []), "the service started before the restore"
    moved = site.backup.keys_file.rename(site.folder / "moved-keys")
    with pytest.raises(OperationalError, match="--keys"):
        await site.restore(site.backup)
    assert not (await site.restore(site.backup, keys_file=moved)).knew_erasures


@only_sqlite
@pytest.mark.parametrize("newer_keys", ["merged into old keys", "current"])
async def test_repeating_an_erasure_spares_a_customer_who_has_returned(site, newer_keys):
    ids = await site.erase_erika()
    async with site.running() as books:
        returned = books.keys.person(account_mark(site.erika.account), name_mark("Erika Neu"))
        books.keys.hold(returned, "a new case", 9)
        await books.database.keep(notes.write, books.keys, BANK, site.erika.account, None, "new", 9)
    newer = site.back_up()
    if newer_keys != "current":
        shutil.copy(site.backup.keys_file, site.folder / "people-keys.sqlite")
    done = await site.restore(newer, keys_only=True, erased=ids)
    assert not done.repaired.remaining
    async with site.running() as books:
        assert books.keys.meant("Erika Mustermann") == []
        known = await subject_data(books, KINDS, *books.keys.meant(site.erika.account.hex()))
        assert known.hold == ("a new case", 9)
        assert [each.says["note"] for each in known.records["notes"]] == ["new"]


async def test_a_restore_is_refused_while_a_service_has_the_store_open(site, monkeypatch):
    for engine in ("sqlite", "postgres"):
        monkeypatch.setattr(f"tallystick.services.books.backup.{engine}_store.IDLE_WAIT_S", 0)
    async with site.running():
        with pytest.raises(OperationalError, match="in use"):
            await site.restore(site.backup)
    assert await site.state() == EVERYTHING


@pytest.mark.parametrize("file", ["store", "keys"])
async def test_a_damaged_backup_changes_nothing(site, file):
    path = site.backup.keys_file if file == "keys" else next(site.backup.folder.glob("books.*"))
    path.write_bytes(path.read_bytes()[:-1])
    with pytest.raises(OperationalError, match="checksum"):
        await site.restore(site.backup)
    assert await site.state() == EVERYTHING


async def test_the_backup_of_the_store_holds_no_key_and_all_files_are_private(site):
    (store,) = site.backup.folder.glob("books.*")
    assert b"people_marks" not in store.read_bytes()
    assert b"people_links" in store.read_bytes()
    for path in (site.backup.keys_file, site.backup.folder, *site.backup.folder.iterdir()):
        assert path.stat().st_mode & 0o077 == 0


@only_sqlite
async def test_the_write_ahead_log_of_the_previous_store_is_never_applied(site):
    store = site.folder / "books.sqlite"
    with closing(sqlite3.connect(store, isolation_level=None)) as crashed:
        crashed.execute('DELETE FROM "references"')
        left = {path: path.read_bytes() for path in site.folder.glob("books.sqlite-*")}
    store.unlink()
    for path, content in left.items():
        path.write_bytes(content)
    assert len(left) == 2
    await site.restore(site.backup)
    assert await site.state() == EVERYTHING


@only_sqlite
@pytest.mark.parametrize("renamed", ["books.sqlite", "books.sqlite.draft"])
async def test_after_a_crash_midway_no_service_starts_until_the_restore_is_repeated(
    site, monkeypatch, renamed
):
    await site.erase_erika()
    rename = Path.rename

    def crash(path, target):
        if path.name == renamed:
            raise OSError("the power failed")
        return rename(path, target)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", crash)
        with pytest.raises(OSError, match="power"):
            await site.restore(site.backup)
    with pytest.raises(OperationalError, match="was interrupted"):
        open_database(site.url)
    done = await site.restore(site.backup)
    assert list(site.folder.glob("*.replaced-*")) == [done.previous_store]
    assert await site.state() == ONLY_MAX


@only_postgresql
async def test_a_pg_restore_that_fails_midway_commits_nothing(site):
    (dump,) = site.backup.folder.glob("books.*")
    dump.write_bytes(dump.read_bytes()[:-200])
    with pytest.raises(OperationalError, match="not restored"):
        store_at(site.url).replace(dump)
    assert await site.state() == EVERYTHING


@pytest.mark.parametrize(
    "url",
    ["postgresql://u:p%40ss@a:1,b:2/d?keepalives=1", "postgresql://u@a:1,b:2/d?password=p%40ss"],
)
def test_the_password_stays_off_the_command_line(url):
    address, environment = client_settings(url)
    assert address == "postgresql://u@a:1,b:2/d?target_session_attrs=read-write"
    assert environment["PGPASSWORD"] == "p@ss"


async def test_a_restore_keeps_newer_sanctions_lists_and_later_confirmations(site):
    def publish(store, name, now_ms):
        version = screening_lists.ListVersion(
            BANK.bank, name, 0, bytes([now_ms]), 1, 1, "", now_ms, now_ms
        )
        screening_lists.put_list(store, version, b"content %d" % now_ms)

    def earlier(store, vault):
        publish(store, "un", 1)
        party = screening_hits.ScreenedParty("Oskel Varnik", "payee")
        ids = [screening_hits.add_hit(store, vault, BANK.bank, party, (), at).id for at in range(3)]
        for each in ids[:2]:
            screening_hits.clear_hit(store, BANK.bank, each.hex(), 4)
        return ids

    def later(store):
        publish(store, "un", 5)
        publish(store, "eu", 6)
        for each in ids[1:]:
            screening_hits.confirm_hit(store, BANK.bank, each.hex(), 7)

    def screened(store, vault):
        lists = screening_lists.list_versions(store)
        states = [each.state for each in screening_hits.hits(store, vault, BANK.bank, ids)]
        return {each.name: screening_lists.content_of(store, each) for each in lists}, states

    async with site.running() as books:
        ids = await books.database.keep(earlier, books.keys)
        backup = await asyncio.to_thread(site.back_up)
        await books.database.keep(later)
    for _ in range(2):  # a restore can be repeated
        assert (await site.restore(backup)).screening == (2, 1, True, 0)
    async with site.running() as books:
        assert await books.database.read(screened, books.keys) == (
            {"eu": b"content 6", "un": b"content 5"},
            ["cleared", "confirmed", "open"],
        )
        await books.database.keep(publish, "un", 8)
        newest = await asyncio.to_thread(site.back_up)
        await books.database.keep(publish, "un", 2)
    assert (await site.restore(newest)).screening == (0, 0, True, 0)


@pytest.mark.parametrize(
    ("url", "is_lost"),
    [("sqlite", False), ("postgresql", False), ("sqlite", True)],
    indirect=["url"],
)
async def test_a_restore_reopens_later_hits_and_trusts_no_list(site, server, is_lost):
    account = site.max.account
    version = screening_lists.ListVersion(BANK.bank, "un", 0, b"digest", 1, 1, "", 1, 1)
    party = screening_hits.ScreenedParty("Oskel Varnik", "customer", account=account)
    match = screening_hits.ListMatch("un", "7", b"entry", "VARNIK, Oskel", 100, (), ())
    payment = screening_hits.BlockedPayment(bytes(32), account, bytes(32), "USD", 500, 2)

    def later(store, vault):
        record_findings(store, vault, [Finding(BANK.bank, party, (match,), account, payment)], 2)
        (hit,) = screening_hits.uncleared_hits(store, vault, BANK.bank)
        screening_hits.confirm_hit(store, BANK.bank, hit.id.hex(), 3)

    def screened(store, vault):
        hits = screening_hits.uncleared_hits(store, vault, BANK.bank, [account])
        return [(it.state, blocked_payments(store, it.id)) for it in hits]

    async with site.running() as books:
        await books.database.keep(screening_lists.put_list, version, b"content")
        backup = await asyncio.to_thread(site.back_up)
        await books.database.keep(later, books.keys)
        assert await file_alerts(books, 2) == 1
    if is_lost:
        site.lose_store(server)
    for _ in range(2):
        assert (await site.restore(backup)).screening.reopened == (not is_lost)
    async with site.running() as books:
        kept = await books.database.read(screened, books.keys)
        assert kept == ([] if is_lost else [("open", [payment])])
        assert await file_alerts(books, 4) == len(kept)
        (restored,) = await books.database.read(screening_lists.list_versions)
        assert restored.needs_import
        assert not (await books.database.keep(screening_lists.put_list, version, b"")).needs_import
