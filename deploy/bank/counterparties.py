"""Publishes a bank's public file, and puts the other banks' files in force.

A verified copy of each file stays in the bank's folder, so an older file never replaces a newer
one, and the exchange folder can be emptied.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from msgspec import structs

from tallystick.deploy.bank.ledger_plan import Account
from tallystick.deploy.bank.settings import suggest
from tallystick.deploy.bank.setup_approval import has_same_content
from tallystick.deploy.bank.setup_context import Change, SetupContext, write_file
from tallystick.deploy.bank.store_setup import Store
from tallystick.deploy.founding.exchange import find_files_by_format, is_published, publish_file
from tallystick.deploy.settings_edits import read_text_and_values
from tallystick.network.transport.tls import spki_hash
from tallystick.network.wire import json_codec
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.services.iso.delivery.descriptor_store import DescriptorStore
from tallystick.services.iso.delivery.root_keys import LedgerRootKeys
from tallystick.services.iso.interbank.bank_file import (
    BankFile,
    read_bank_file,
    verify_bank_file,
    verify_with_ledger,
)
from tallystick.services.iso.interbank.gateway_descriptor import (
    GatewayDescriptor,
    decode_descriptor,
    encode_descriptor,
    verify_descriptor,
)
from tallystick.services.iso.interbank.gateway_keys import GatewayKeys
from tallystick.services.personal_data.payee_entry import bic_identifier, build_payee
from tallystick.wallet.errors import BadFile


class OwnFile:
    """The bank's own public file, and the gateway descriptor in it."""

    def __init__(self, store: Store) -> None:
        context = self._context = store.context
        self._certificate = store.config.tls_certificate
        config = context.folder.gateway_config
        values = read_text_and_values(config)[1]
        self._descriptor_path = config.parent / values.get("card", "hub-card.json")
        self.keys_path: Path = config.parent / values.get("card_keys", "hub-keys")
        self._copy_path = _locate_copy(context, context.party.name)
        self.public_path = context.settings.exchange / self._copy_path.name

    def build(self, settlement: Account, root: Account) -> BankFile:
        """Return the published file if it is still right, and otherwise a new, unsigned one."""
        context = self._context
        wallet, now_ms = context.wallet, context.wallet.now_ms()
        authority = wallet.digester, root.keys, root.threshold, now_ms
        has_keys = self.keys_path.exists()  # a plan is shown before they are created
        keys = GatewayKeys.load(self.keys_path).newest if has_keys else (bytes(32), bytes(32))
        descriptor = GatewayDescriptor(
            "tallystick/hub-card",
            1,
            wallet.terms.chain,
            context.bank,
            now_ms,
            f"https://{context.settings.gateway}",
            spki_hash(self._certificate.read_bytes()),
            *keys,
        )
        with suppress(FileNotFoundError, Refused):
            current = decode_descriptor(self._descriptor_path.read_bytes())
            verify_descriptor(current, *authority)
            if structs.replace(current, made_ms=now_ms, signatures=()) == descriptor:
                descriptor = current
        identity = context.display_name, context.settings.bic, settlement.id, settlement.serial
        file = BankFile("tallystick/bank", 1, now_ms, *identity, descriptor)
        with suppress(BadFile, Refused):
            published = read_bank_file(self._copy_path)
            verify_bank_file(published, *authority)
            if has_same_content(published, file):
                return published
        return file

    def plan_publication(self, file: BankFile) -> list[Change]:
        """Return the change that writes a signed file wherever it is missing or outdated."""
        content = json_codec.to_json(file)
        contents = {self._copy_path: content, self.public_path: content}
        with suppress(FileNotFoundError, Refused):  # `iso descriptor` may have made a newer one
            if (
                decode_descriptor(self._descriptor_path.read_bytes()).made_ms
                >= file.gateway.made_ms
            ):
                return self._plan_writes(file, contents)
        descriptor = {self._descriptor_path: encode_descriptor(file.gateway)}
        return self._plan_writes(file, descriptor | contents)

    def _plan_writes(self, file: BankFile, contents: Mapping[Path, bytes]) -> list[Change]:
        def write() -> None:
            for path, content in contents.items():
                path.parent.mkdir(parents=True, exist_ok=True)
                publish_file(path, content)

        if all(is_published(path, data) for path, data in contents.items()):
            return []
        return [Change(f"Publish {file.bic} at {file.gateway.url} in {self.public_path}.", write)]


class CounterpartyPlan(NamedTuple):
    """The changes for other banks' files, and the named banks that have no valid file."""

    changes: list[Change]
    missing: list[str]
    payable_count: int
    """The number of other banks that can be paid afterwards."""


class Counterparties:
    """The other banks' files, and the directory entries and trusted gateways that follow."""

    def __init__(self, store: Store) -> None:
        context = self._context = store.context
        self._store = store
        roots = LedgerRootKeys(context.wallet)
        self._descriptors = DescriptorStore(store.database, context.wallet.digester, roots)
        self._named: set[int] = set()
        banks = context.wallet.banks
        for name in context.settings.banks:
            if (bank := banks.find(name)) is None:
                choices = {member.name: member for member in banks if member.id != context.bank}
                message = f"{name!r} is not a bank of this network{suggest(name, choices)}"
                context.file.report("banks", message)
            elif bank.id != context.bank:
                self._named.add(bank.id)

    async def plan(self) -> CounterpartyPlan:
        context = self._context
        copies = {
            file.gateway.bank: file for _, file in self._read_files(context.folder.bank_files)
        }
        files = self._drop_contested_bics(await self._find_newest_files(self._is_wanted), copies)
        files = {
            bank: file
            for bank, file in files.items()
            if not await self._is_bic_listed_for_others(file, copies.get(bank))
            and not await self._is_later_claimant(file, copies)
        }
        changes = []
        for bank, copy in copies.items():
            if not self._is_wanted(bank):
                description = f"Stop paying {copy.name} ({copy.bic})."
                changes.append(Change(description, partial(self._remove, copy)))
        for bank, file in files.items():
            entries = await self._store.find_payees(bic_identifier(file.bic))
            accounts = {entry.payee.account for entry in entries}
            is_listed = accounts == {file.settlement_account}
            is_imported = is_listed and file == copies.get(bank)
            if is_imported and await self._descriptors.is_trusted(file.gateway):
                continue
            description = (
                f"Pay {file.bic} to the settlement account of {self._name(bank)} ({file.name}), "
                f"and trust its gateway at {file.gateway.url}."
            )
            for account in accounts - {file.settlement_account}:
                description += f" This replaces the account {account.hex()}."
            changes.append(Change(description, partial(self._import, file, copies.get(bank))))
        missing = sorted(map(self._name, self._named - files.keys()))
        return CounterpartyPlan(changes, missing, len(files))

    async def check_own_bic(self) -> None:
        """Refuse to publish a BIC that another bank has published, or warn if ours is published."""
        context = self._context
        bic, is_established = context.settings.bic[:8], False
        with suppress(BadFile, Refused):
            is_established = (
                read_bank_file(_locate_copy(context, context.party.name)).bic[:8] == bic
            )
        claimants = {
            file.gateway.bank
            for folder in (context.folder.bank_files, context.settings.exchange)
            for _, file in self._read_files(folder)
            if file.bic[:8] == bic
        }
        for bank, file in (await self._find_newest_files(claimants.__contains__)).items():
            if file.bic[:8] != bic:
                continue
            claim = f"{self._name(bank)} has published the BIC {file.bic}"
            if is_established:
                context.warn(f"{claim}, which is also yours. Ask that bank to correct its file.")
            else:
                context.file.report(
                    "bic", f"{claim}; enter your own, or ask it to correct its file"
                )

    async def plan_moves(self) -> list[Change]:
        """Plan only the files that give a known bank's gateway a new address."""
        newest = await self._find_newest_files(self._is_wanted)
        return [
            Change(
                f"{self._name(copy.gateway.bank)} has its gateway at {file.gateway.url}",
                partial(self._import, file, copy),
            )
            for _, copy in self._read_files(self._context.folder.bank_files)
            if (file := newest.get(copy.gateway.bank, copy)).gateway.url != copy.gateway.url
            and (file.name, file.bic, file.settlement_account)
            == (copy.name, copy.bic, copy.settlement_account)
        ]

    async def _is_bic_listed_for_others(self, file: BankFile, previous: BankFile | None) -> bool:
        """Return whether the file would redirect a BIC that the directory has for another bank."""
        bank = ParticipantId(file.gateway.bank)
        root_account = self._context.wallet.terms.root_account(bank)
        own_accounts = {
            file.settlement_account,
            (previous or file).settlement_account,
            root_account,
        }
        for bic in dict.fromkeys((file.bic, file.bic[:8])):
            for entry in await self._store.find_payees(bic_identifier(bic)):
                if entry.payee.account not in own_accounts:
                    self._context.warn(
                        f"The file of {self._name(bank)} was ignored: your payee directory lists "
                        f"{bic} for another account. If the file is right, remove that entry."
                    )
                    return True
        return False

    async def _is_later_claimant(self, file: BankFile, copies: Mapping[int, BankFile]) -> bool:
        """Return whether the BIC has been another bank's, and no operator has reassigned it."""
        holders = {copy.bic[:8]: bank for bank, copy in copies.items()}
        bank = file.gateway.bank
        holder = (self._context.state.bic_holders | holders).get(file.bic[:8], bank)
        if holder == bank or await self._store.find_payees(bic_identifier(file.bic)):
            return False  # `_is_bic_listed_for_others` has checked whose entry that is
        self._context.warn(
            f"The file of {self._name(bank)} was ignored: {file.bic} belonged to "
            f"{self._name(holder)}. If the BIC has changed hands, run `tallystick payees add NAME "
            f"{file.settlement_account.hex()} --bic {file.bic} --as payees`."
        )
        return True

    def _record_bic_holder(self, file: BankFile) -> None:
        """Remember a file's claim before its copy is replaced or deleted."""
        self._context.state.bic_holders[file.bic[:8]] = file.gateway.bank
        self._context.save_state()

    def _is_wanted(self, bank: int) -> bool:
        return bank in self._named or not self._context.settings.banks

    def _name(self, bank: int) -> str:
        return self._context.wallet.banks.name_of(bank)

    def _read_files(self, folder: Path) -> Iterator[tuple[Path, BankFile]]:
        if not folder.is_dir():
            return
        for path in find_files_by_format(folder, "bank", self._context.warn):
            try:
                file = read_bank_file(path)
            except (BadFile, Refused) as error:
                self._context.warn(f"{path} was ignored: {error}")
                continue
            if file.gateway.bank != self._context.bank:
                yield path, file

    async def _find_newest_files(self, is_wanted: Callable[[int], bool]) -> dict[int, BankFile]:
        context = self._context
        newest: dict[int, BankFile] = {}
        for folder in (context.folder.bank_files, context.settings.exchange):
            for path, file in self._read_files(folder):
                bank = file.gateway.bank
                if not is_wanted(bank):
                    continue
                if bank in newest and newest[bank].made_ms >= file.made_ms:
                    continue
                try:
                    await verify_with_ledger(file, context.wallet)
                except Refused as error:
                    context.warn(f"{path} was ignored: {error.detail}")
                else:
                    newest[bank] = file
        return newest

    def _drop_contested_bics(
        self, files: Mapping[int, BankFile], copies: Mapping[int, BankFile]
    ) -> dict[int, BankFile]:
        """Drop each file whose BIC another bank claims too, unless the BIC is in force."""
        context = self._context
        claims = [(bank, file.bic) for bank, file in files.items()]
        claims += [(bank, file.bic) for bank, file in copies.items() if self._is_wanted(bank)]
        claims.append((context.bank, context.settings.bic))
        accepted = {}
        for bank, file in files.items():
            bic = file.bic[:8]  # routing prefers a branch's BIC to that of its head office
            rivals = [other for other, text in claims if other != bank and text[:8] == bic]
            if rivals and (bank not in copies or copies[bank].bic[:8] != bic):
                context.warn(
                    f"The file of {self._name(bank)} was ignored: {self._name(rivals[0])} also has "
                    f"the BIC {file.bic}."
                )
            else:
                accepted[bank] = file
        return accepted

    async def _import(self, file: BankFile, previous: BankFile | None) -> None:
        store = self._store
        name = self._name(file.gateway.bank)
        if not await self._descriptors.is_trusted(file.gateway):
            try:
                await self._descriptors.trust(file.gateway)
            except Refused as error:
                self._context.warn(f"Ask {name} for its current file: {error.detail}")
        if previous is not None and previous.bic != file.bic:
            self._record_bic_holder(previous)
        bics = {file.bic, (previous or file).bic}
        old = [entry for bic in bics for entry in await store.find_payees(bic_identifier(bic))]
        payee = build_payee(file.name, AccountId(file.settlement_account), bic=file.bic)
        if [entry.payee for entry in old] != [payee]:
            await store.replace_payees(old, [payee])
        write_file(_locate_copy(self._context, name), json_codec.to_json(file))

    async def _remove(self, file: BankFile) -> None:
        """Remove the bank's directory entry. Its gateway stays known, for returns and recalls."""
        self._record_bic_holder(file)
        entries = await self._store.find_payees(bic_identifier(file.bic))
        own_entries = [entry for entry in entries if entry.payee.account == file.settlement_account]
        await self._store.replace_payees(own_entries, [])
        _locate_copy(self._context, self._name(file.gateway.bank)).unlink(missing_ok=True)


def _locate_copy(context: SetupContext, bank_name: str) -> Path:
    return context.folder.bank_files / f"{bank_name.replace('/', '-')}.bank.json"
