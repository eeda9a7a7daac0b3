"""The counterparties that the governor's directory lists, for `bank setup` and `bank check`."""

from collections.abc import Iterator, Sequence
from typing import Final

from tallystick.common.atomic_files import publish_file
from tallystick.common.errors import OperationalError
from tallystick.deploy.bank.settings import BankSettings, suggest
from tallystick.deploy.bank.setup_context import Change, SetupContext
from tallystick.deploy.bank.store_setup import Store
from tallystick.deploy.doctor.findings import Finding, error_finding, ok_finding, warning_finding
from tallystick.deploy.founding.exchange import is_published
from tallystick.services.database.migration_runner import check_migration_allowed
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.iso.delivery.descriptor_store import DescriptorStore
from tallystick.services.iso.directory.client import exchange_documents
from tallystick.services.iso.directory.document_store import has_documents_table
from tallystick.services.iso.directory.documents import DocumentSet
from tallystick.services.iso.directory.listing import ListedBank
from tallystick.services.iso.directory.local_files import list_folders
from tallystick.services.iso.directory.signed_file import (
    FILE_NAME,
    encode_directory,
    read_bank_files,
)
from tallystick.services.iso.directory.store import (
    find_latest_publication,
    has_directory_table,
    load_directory,
)
from tallystick.services.iso.directory.updater import DirectoryUpdater, Selection
from tallystick.services.iso.interbank.bank_file import BankFile
from tallystick.services.personal_data.payee_entry import bic_identifier

_AMEND_ADVICE: Final = "Ask the governor to publish your details with `tallystick bank amend`."


class Counterparties:
    """The other banks that this bank pays. There are none until the governor lists them."""

    def __init__(self, store: Store) -> None:
        context = self._context = store.context
        wallet, self._store = context.wallet, store
        self._named = _resolve_named_banks(context)
        self.documents = DocumentSet(wallet)
        self._updater = DirectoryUpdater(
            books=Books(store.database, wallet.network.genesis),
            wallet=wallet,
            descriptors=DescriptorStore(store.database, wallet.digester, self.documents.roots),
            bank=context.bank,
            documents=self.documents,
            folders=list_folders(context.folder.path, context.settings.exchange),
            wanted_banks=context.settings.banks,
            warn=context.warn,
            imported=read_bank_files(context.folder.bank_files, context.warn),
        )

    async def exchange(self, timeout_s: float, *, offers: bool) -> dict[str, str]:
        """Exchange documents with the other gateways, and return each failure by its address."""
        await self._updater.collect(has_store=self._store.is_ready)
        own_url = f"https://{self._context.settings.gateway}"
        return await exchange_documents(
            self.documents, skipped=[own_url], timeout_s=timeout_s, offers=offers
        )

    async def find_own_entry(self) -> ListedBank | None:
        await self._updater.collect(has_store=self._store.is_ready)
        directory, member = self.documents.directory, self._context.party.name
        entries = directory.listing.banks if directory else ()
        return next((entry for entry in entries if entry.member == member), None)

    async def plan(self) -> list[Change]:
        """Return the change that applies the directory, unless the gateway still awaits one."""
        context, selection = self._context, await self._select()
        if (directory := selection.directory) is None:
            context.warn(
                "No other bank can be paid yet: your bank waits for the governor's directory. Your "
                "gateway receives it once it runs and the governor has listed your bank."
            )
            return []
        if selection.is_stale or await self._predates_admission(selection, directory.height):
            context.warn(
                f"Your directory of block {directory.height} is outdated. Once your bank runs, its "
                "gateway receives the newer one, provided that the governor has listed your bank."
            )
        else:
            self._warn_of_missing_banks(selection)
        if not await self._needs_update(selection):
            return []
        bics = ", ".join(file.bic for file in directory.bank_files) or "no bank"
        description = f"Apply the directory of block {directory.height}, and pay {bics}."
        return [Change(description, self._apply)]

    async def _predates_admission(self, selection: Selection, height: int) -> bool:
        """Recognize an invitation's directory, even if the books service has never run."""
        wallet, bank = self._context.wallet, self._context.bank
        if bank in selection.entries:
            return False
        return height < (await wallet.bank_standing(bank)).admitted_height

    def _warn_of_missing_banks(self, selection: Selection) -> None:
        context = self._context
        if problem := _compare_own_entry(selection.entries.get(context.bank), context.settings):
            context.warn(f"{problem} {_AMEND_ADVICE}")
        for warning in selection.missing_files:
            context.warn(warning)
        for bank in sorted(self._named - selection.entries.keys()):
            name = context.wallet.banks.name_of(bank)
            context.warn(f"{name} cannot be paid until the governor lists it.")

    async def publish(self, timeout_s: float) -> None:
        """Send the bank's own file, and keep the newest documents for the bank's services. Without
        any time, leave the sending to those services.
        """
        context = self._context
        failures = await self.exchange(timeout_s, offers=True)
        for url, cause in failures.items() if timeout_s else ():
            context.warn(
                f"The gateway at {url} may lack your file: {cause}. Your services keep offering it."
            )
        if await self._store.database.read(has_documents_table):
            await self._updater.save_documents()
        if (directory := self.documents.assemble_directory()) is not None:
            path, content = context.folder.path / FILE_NAME, encode_directory(directory)
            if not is_published(path, content):
                publish_file(path, content)

    async def check_routes_before_upgrade(self) -> None:
        """Raise `OperationalError` if an upgrade would stop the payments to a bank.

        Up to release 0.6.0, `bank setup` stored a route for the BIC that a bank's own file claimed.
        The first directory replaces those routes.
        """
        if not (claims := await self._list_claimed_routes()):
            return
        settings, banks = self._context.settings, self._context.wallet.banks
        if (directory := (await self._select()).directory) is not None:
            listed = {bic_identifier(file.bic) for file in directory.bank_files}
            issuers = (entry for entry in directory.listing.banks if not entry.gateway)
            listed |= {bic_identifier(entry.bic) for entry in issuers}
            claims = [
                file
                for file in claims
                if (file.gateway.bank in self._named or not settings.banks)
                and bic_identifier(file.bic) not in listed
            ]
        if claims:
            names = ", ".join(f"{banks.name_of(file.gateway.bank)} ({file.bic})" for file in claims)
            raise OperationalError(
                f"this release pays only the banks in the governor's directory, and none lists "
                f"{names}, which you pay today. Ask the governor to list them, and put the "
                f"resulting {FILE_NAME} into {settings.exchange}. To stop paying a "
                "bank that the directory omits, name only the others in `banks`"
            )

    async def _list_claimed_routes(self) -> list[BankFile]:
        """Return the files that an earlier release imported, and whose routes are in force."""
        context, claims = self._context, []
        for file in self._updater.imported:
            if file.gateway.bank == context.bank:
                continue
            entries = await self._store.find_payees(bic_identifier(file.bic))
            if any(entry.payee.account == file.settlement_account for entry in entries):
                claims.append(file)
        return claims

    async def _select(self) -> Selection:
        return await self._updater.select(has_store=self._store.is_ready)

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


def _resolve_named_banks(context: SetupContext) -> set[int]:
    """Return the ids of the other banks in `banks`, and report each unknown name."""
    banks, named = context.wallet.banks, set[int]()
    for name in context.settings.banks:
        if (bank := banks.find(name)) is None:
            choices = {member.name: member for member in banks if member.id != context.bank}
            message = f"{name!r} is not a bank of this network{suggest(name, choices)}"
            context.file.report("banks", message)
        elif bank.id != context.bank:
            named.add(bank.id)
    return named


def check_directory(
    snapshot: ReadSnapshot, settings: BankSettings, member: str, files: Sequence[BankFile]
) -> list[Finding]:
    """Compare the directory in force with the ledger, and with the settings of bank `member`.

    `files` are the bank files in its folder.
    """
    return list(_iter_findings(snapshot, settings, member, files))


def _iter_findings(
    snapshot: ReadSnapshot, settings: BankSettings, member: str, files: Sequence[BankFile]
) -> Iterator[Finding]:
    directory, latest = load_directory(snapshot.connection), find_latest_publication(snapshot)
    if latest > (directory.position if directory else (0, 0)):
        message = f"It is stale: the governor published a newer one in block {latest[0]}."
        remedy = (
            f"Check that your gateway runs and reaches the others. If none has it, put the governor's "
            f"{FILE_NAME} next to bank.toml."
        )
        yield error_finding("directory", message, remedy)
    elif directory is None:
        message = "None is in force, so payments to other banks stay pending."
        remedy = "Start your gateway, and ask the governor to list your bank."
        yield warning_finding("directory", message, remedy)
    else:
        yield ok_finding("directory", f"That of block {directory.height} is in force.")
        entries = {entry.member: entry for entry in directory.listing.banks}
        if problem := _compare_own_entry(entries.get(member), settings):
            yield warning_finding("directory", problem, _AMEND_ADVICE)
        elif _lacks_services(entries[member], settings, files):
            message = "Other banks do not see the `instant` or `withdrawal_bic` of your bank.toml."
            yield warning_finding("directory", message, "Run `tallystick bank setup`.")


def _lacks_services(entry: ListedBank, settings: BankSettings, files: Sequence[BankFile]) -> bool:
    """A file of version 1 relies on its entry, which loses the services if it is listed again."""
    own = next((file for file in files if entry.has_bic(file.bic)), None)
    listed, reserve = entry.with_services(own), settings.reserve
    lacks_withdrawals = bool(reserve and reserve.withdrawal_bic and not listed.withdrawal_bic)
    return own is not None and (lacks_withdrawals or (settings.instant and not listed.instant))


def _compare_own_entry(entry: ListedBank | None, settings: BankSettings) -> str:
    if entry is None:
        return "The directory does not list your bank, so other banks cannot pay it."
    matches = {
        "bic": entry.has_bic(settings.bic),
        "gateway": entry.gateway.lower() == f"https://{settings.gateway}".lower(),
    }
    names = ", ".join(name for name, is_same in matches.items() if not is_same)
    return names and f"Your entry in the directory differs from bank.toml in: {names}."
