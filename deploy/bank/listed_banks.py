"""The counterparties that the governor's directory lists, for `bank setup` and `bank check`."""

from collections.abc import Iterator

from tallystick.deploy.bank.counterparties import Counterparties, CounterpartyPlan
from tallystick.deploy.bank.settings import BankSettings
from tallystick.deploy.bank.setup_context import Change
from tallystick.deploy.bank.store_setup import Store
from tallystick.deploy.doctor.findings import Finding, error_finding, ok_finding, warning_finding
from tallystick.services.database.migration_runner import check_migration_allowed
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.iso.directory.listing import ListedBank
from tallystick.services.iso.directory.signed_file import FILE_NAME
from tallystick.services.iso.directory.store import (
    find_latest_publication,
    has_directory_table,
    load_directory,
)
from tallystick.services.iso.directory.updater import DirectoryUpdater, Selection


class ListedCounterparties(Counterparties):
    """Follows the signed directory, or the banks' own files until the governor publishes one."""

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        context = store.context
        self._updater = DirectoryUpdater(
            books=Books(store.database, context.wallet.network.genesis),
            wallet=context.wallet,
            descriptors=self._descriptors,
            bank=context.bank,
            exchange=context.settings.exchange,
            imported_files=context.folder.bank_files,
            wanted_banks=context.settings.banks,
            warn=context.warn,
        )

    async def plan(self) -> CounterpartyPlan:
        if (selection := await self._select()) is None:
            return await super().plan()
        directory, changes = selection.directory, []
        paid = {file.gateway.bank for file in directory.bank_files} if directory else set()
        if directory is not None and await self._needs_update(selection):
            bics = ", ".join(file.bic for file in directory.bank_files) or "no bank"
            description = f"Apply the directory of block {directory.height}, and pay {bics}."
            changes.append(Change(description, self._apply))
        return CounterpartyPlan(changes, sorted(map(self._name, self._named - paid)), len(paid))

    async def plan_moves(self) -> list[Change]:
        if await self._select() is None:
            return await super().plan_moves()
        return (await self.plan()).changes

    async def check_own_bic(self) -> None:
        """Compare only with the directory, so that another bank's claim cannot block this bank."""
        context = self._context
        if (selection := await self._select()) is None:
            await super().check_own_bic()
        elif problem := _compare_own_entry(selection.entries.get(context.bank), context.settings):
            context.warn(f"{problem} Ask the governor to publish your details.")

    async def _select(self) -> Selection | None:
        """Return None if the governor is not known to have published a directory."""
        selection = await self._updater.select(has_store=self._store.is_ready)
        return selection if selection.directory or selection.is_stale else None

    async def _needs_update(self, selection: Selection) -> bool:
        if selection.stored_content is None:
            return True
        return await self._updater.plan(selection, self._store.vault) is not None

    async def _apply(self) -> None:
        """Plan again, because the gateway may have applied the directory in the meantime."""
        store = self._store
        if not await store.database.read(has_directory_table):
            await check_migration_allowed(store.database, store.config.migrate_at_start)
            await store.prepare()
        if update := await self._updater.plan(await self._updater.select(), store.vault):
            await self._updater.apply(update, store.vault)


def check_directory(snapshot: ReadSnapshot, settings: BankSettings, member: str) -> list[Finding]:
    """Compare the directory in force with the ledger, and with the settings of bank `member`."""
    return list(_iter_findings(snapshot, settings, member))


def _iter_findings(
    snapshot: ReadSnapshot, settings: BankSettings, member: str
) -> Iterator[Finding]:
    directory, latest = load_directory(snapshot.connection), find_latest_publication(snapshot)
    if latest > (directory.position if directory else (0, 0)):
        message = f"It is stale: the governor published a newer one in block {latest[0]}."
        yield error_finding("directory", message, f"Put its {FILE_NAME} into {settings.exchange}.")
    elif directory is None:
        yield ok_finding("directory", "None is published, so each bank declares its own BIC.")
    else:
        yield ok_finding("directory", f"That of block {directory.height} is in force.")
        entries = {entry.member: entry for entry in directory.listing.banks}
        if problem := _compare_own_entry(entries.get(member), settings):
            yield warning_finding("directory", problem, "Ask the governor to publish your details.")


def _compare_own_entry(entry: ListedBank | None, settings: BankSettings) -> str:
    if entry is None:
        return "The directory does not list your bank, so other banks cannot pay it."
    reserve = settings.reserve
    matches = {
        "bic": entry.bic == settings.bic,
        "gateway": entry.gateway == f"https://{settings.gateway}",
        "instant": entry.instant == settings.instant,
        "withdrawal_bic": entry.withdrawal_bic == (reserve.withdrawal_bic if reserve else ""),
    }
    names = ", ".join(name for name, is_same in matches.items() if not is_same)
    return names and f"Your entry in the directory differs from bank.toml in: {names}."
