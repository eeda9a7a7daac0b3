"""One run of `bank setup`: checks everything, plans, and then makes the missing changes.

Every step compares its target with `bank.toml`, so a run can stop anywhere and be repeated. The
steps that need no signature come first. The services' settings come last, because they must name
only accounts and keys that the ledger has.
"""

import fcntl
import re
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from tallystick.common.errors import OperationalError
from tallystick.common.path_checks import file_exists, path_exists
from tallystick.deploy.bank import access_setup, service_settings, store_setup, token_renewal
from tallystick.deploy.bank.layout import BankFolder
from tallystick.deploy.bank.ledger_plan import (
    LedgerPlan,
    fetch_role_accounts,
    list_roles,
    plan_ledger,
)
from tallystick.deploy.bank.listed_banks import Counterparties
from tallystick.deploy.bank.monitoring_setup import share_rules
from tallystick.deploy.bank.own_file import OwnFile
from tallystick.deploy.bank.reserve_setup import check_former_reserve, check_reserve
from tallystick.deploy.bank.restored_folder import plan_removed_people
from tallystick.deploy.bank.role_keys import TEMPORARY, RoleKeys
from tallystick.deploy.bank.settings_file import SettingsFile
from tallystick.deploy.bank.setup_approval import SetupApproval, Step
from tallystick.deploy.bank.setup_context import Change, SetupContext, read_state
from tallystick.deploy.bank.signing_setup import plan_signed_screening
from tallystick.deploy.compliance.fraud_folder import record_opened_account
from tallystick.deploy.founding.party_config import is_joining
from tallystick.deploy.founding.party_folder import KeySigner, PartyFolder, PasswordPrompt
from tallystick.network.proofs.governance_records import ACCOUNT_OPENER, SETTLEMENT_ACCOUNT
from tallystick.network.wire.transactions import Attest, ChangePolicy, ReplaceKeys, SetSigningLimits
from tallystick.services.iso.interbank.bank_file import BankFile
from tallystick.wallet.client import Wallet
from tallystick.wallet.core import approvals
from tallystick.wallet.core.outcomes import Settled
from tallystick.wallet.core.required_level import REQUIRED_LEVEL, describe_required_upgrade
from tallystick.wallet.errors import Denied, WalletError
from tallystick.wallet.keys.signers import LocalSigner
from tallystick.wallet.transport.endpoints import Timeouts

SEND_TIMEOUT_S: Final = 120.0
ROUNDS_MAX: Final = 4
"""How often the ledger is planned again because another party opened an account in between."""
_TIMEOUTS: Final = Timeouts(connect_s=10.0, answer_s=10.0)
"""Longer than a payment's, because one slow response would end the whole run."""
_LOOPBACK: Final = re.compile(r"//(127\.|localhost:|\[::1\])")
_NODE_REMEDY: Final = "Start the node with `network launch`, or after a restore with `node run`."
_JOINING_REMEDY: Final = (
    "You are not admitted or hosted yet. Ask the governor to run `bank admit`, and your host to run "
    "`node host-bank`."
)
_ISSUER_REMEDY: Final = (
    "If this folder was restored from before `network rotate-issuer`, run that command again, and "
    "have each node's operator copy your tokens/jwks.json into `keys` in issuers.toml."
)


class Plan(NamedTuple):
    """The descriptions of the changes, in three groups."""

    unsigned: list[str]
    signed: list[str]
    final: list[str]


@dataclass(frozen=True, slots=True)
class Signing:
    """The keys that may sign besides the bank's online keys."""

    signers: Sequence[KeySigner]
    uses_root_keys: bool


@asynccontextmanager
async def open_setup(
    path: Path,
    password_file: Path | None,
    report: Callable[[str], None],
    ask_password: PasswordPrompt | None = None,
    *,
    finishes_launch: bool = False,
) -> AsyncIterator["SetupRun"]:
    """Read `bank.toml`, lock its folder and connect. `report` receives each completed change.

    With `finishes_launch`, a bank that has just joined first starts its node.
    """
    file = SettingsFile(path)
    folder = BankFolder(file.path.parent)
    party = PartyFolder.load(folder.path, password_file, ask_password)
    bank = party.read_descriptor().participant
    if not bank or not path_exists(folder.books_config):
        raise OperationalError(
            f"{party.name} has no books service ({folder.books_config}). Only a bank with a "
            "validator or an observer, or on a confidential network, can be set up. A founder first "
            "runs `tallystick network launch`"
        )
    with (folder.path / "party.json").open("rb") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise OperationalError(f"another `bank setup` is running in {folder.path}") from None
        if finishes_launch and not folder.is_set_up:
            from tallystick.deploy.founding.party_launch import prepare_for_setup  # imports a node

            await prepare_for_setup(party, report)
        token = token_renewal.read_setup_token(party)
        async with Wallet(folder.path, token=token, timeouts=_TIMEOUTS) as wallet:
            wallet.own_account = wallet.terms.root_account(bank)
            context = SetupContext(file, party, bank, wallet, read_state(folder.state_file))
            check_former_reserve(context)
            roles = await _check_network(context)
            books_changes, url, keys_url = service_settings.plan_books_settings(context)
            async with store_setup.open_store(context, url, keys_url) as store:
                yield SetupRun(store, RoleKeys(context, roles), books_changes, report)


async def _check_network(context: SetupContext) -> list[str]:
    """Check the settings against the ledger, and return the roles that the bank needs."""
    wallet = context.wallet
    try:
        if (level := (await wallet.level()).level) < REQUIRED_LEVEL:
            context.file.report("network", describe_required_upgrade(level))
            context.file.raise_problems()
        await wallet.learn_banks()
        await wallet.learn_assets()
        roles = await list_roles(context)
        if context.settings.reserve is not None:
            await check_reserve(context, context.settings.reserve)
    except WalletError as error:
        cause = error.message.rstrip(".")
        remedy = _ISSUER_REMEDY if isinstance(error, Denied) else _NODE_REMEDY
        if isinstance(error, Denied) and is_joining(context.party) and not context.folder.is_set_up:
            remedy = _JOINING_REMEDY
        context.file.report("network", f"{cause}. {remedy}")
        context.file.raise_problems()
        raise
    is_remote = any(not _LOOPBACK.search(node.url) for node in wallet.network.endpoints)
    if is_remote and _LOOPBACK.search(f"//{context.settings.gateway}"):
        context.warn("`gateway` is a loopback address, which other machines cannot reach.")
    context.file.resolve_assets(wallet.terms.exponents)
    return roles


def _check_staff(context: SetupContext) -> None:
    """Refuse a new bank whose staff could not pay. An urgent removal must never be refused."""
    if context.settings.can_staff_pay:
        return
    problem = (
        "staff cannot pay, because a payment needs two people. Add a second person to [approvers] "
        "or [treasurers], or name the approver in `payers` to let them pay alone within the "
        "gateway's limits"
    )
    if context.folder.is_set_up:
        context.warn(f"Your {problem}.")
    else:
        context.file.report("approvers", problem)


class SetupRun:
    """Call `plan`, and then `apply`."""

    def __init__(
        self,
        store: store_setup.Store,
        keys: RoleKeys,
        books_changes: list[Change],
        report: Callable[[str], None],
    ) -> None:
        context = self.context = store.context
        self.store, self._keys, self._report = store, keys, report
        self._first_changes = [*store.plan_key_move(), *books_changes]
        self.counterparties = Counterparties(store)
        self.own_file = OwnFile(store)
        self.accounts: dict[str, str] = {}
        """The id of each account that exists, by its purpose."""
        self.weakening_changes: list[str] = []
        """The descriptions of the planned changes that weaken screening."""
        self.recovery_steps = ""
        """What people must do before an import of the restored lists counts."""
        self.approval = SetupApproval(context.wallet.digester)
        if path_exists(context.folder.approval_file):
            self.approval = SetupApproval.read(
                context.folder.approval_file, context.wallet.digester
            )

    async def plan(self, *, reappoint: bool = False) -> Plan:
        """Return the plan, or raise `ConfigError` with every problem. Change nothing."""
        context = self.context
        self._keys.check_removed_keys(await fetch_role_accounts(context, self._keys.signers))
        self._first_changes += [
            *await plan_removed_people(context, reappoint=reappoint),
            *self._keys.plan(),
            *self.own_file.plan_keys(),
            *access_setup.plan_tokens(context, self._keys.signers),
            *token_renewal.plan_renewal(context),
            *await store_setup.plan_screening(self.store),
        ]
        self.recovery_steps = await self.store.read_steps_before_import()
        _check_staff(context)
        if file_exists(context.settings.exchange):
            context.file.report("exchange", "must be a folder")
        context.file.raise_problems()
        if context.settings.has_gateway:
            self._first_changes += await self.counterparties.plan()
        self.weakening_changes = _describe(item for item in self._first_changes if item.weakens)
        if context.state.removed:
            return Plan(_describe(self._first_changes), [], [])
        temporary = self._keys.open_key_file(TEMPORARY) or LocalSigner.generate()
        ledger, bank_file = await self._plan_signatures(temporary.key)
        final_changes = await self._plan_final_changes(ledger, bank_file)
        context.file.raise_problems()
        self.weakening_changes += _describe(item for item in final_changes if item.weakens)
        signed = [step.description for step in ledger.steps]
        if not bank_file.signatures:
            signed.append("Sign the public bank file and the gateway's descriptor.")
        return Plan(_describe(self._first_changes), signed, _describe(final_changes))

    async def collect_signatures(self, signing: Signing) -> str:
        """Sign the plan of a bank that has been set up, and say whose signatures are missing.

        The signatures go into the approval file, where `apply` finds them. Nothing is sent, and no
        service's settings or data change.
        """
        self._keys.create_missing_keys()
        await self._plan_and_sign(signing)
        self._delete_unused_temporary_key()
        return self.approval.describe_missing()

    async def apply(self, signing: Signing) -> bool:
        """Make the changes. Return False if the approval file is waiting for signatures."""
        await self.apply_changes(self._first_changes)
        if self.context.state.removed:  # the remaining steps would appoint them again
            return True
        for _ in range(ROUNDS_MAX):
            ledger, bank_file = await self._plan_and_sign(signing)
            if await self._send_signed_steps():
                break
        else:
            raise OperationalError("other accounts keep being opened; repeat this command")
        self._delete_unused_temporary_key()
        if self.approval.describe_missing():
            return False
        self._keys.forget_new_keys()
        if not path_exists(self.context.party.launch_marker):
            self.context.party.launch_marker.touch()
        bank_file = self.approval.bank_file or bank_file
        final_changes = await self._plan_final_changes(ledger, bank_file)
        self.context.file.raise_problems()
        await self.apply_changes(final_changes)
        await share_rules(self.context)
        self.context.folder.approval_file.unlink(missing_ok=True)
        await self._warn_of_root_funds()
        return True

    async def _plan_and_sign(self, signing: Signing) -> tuple[LedgerPlan, BankFile]:
        """Keep the temporary key in a file if there are steps, because they may name it."""
        stored = self._keys.open_key_file(TEMPORARY)
        temporary = stored or LocalSigner.generate()
        ledger, bank_file = await self._plan_signatures(temporary.key)
        if ledger.steps and stored is None:
            self._keys.write_key_file(TEMPORARY, temporary)
        self._sign(ledger, bank_file, temporary, signing)
        return ledger, bank_file

    def _delete_unused_temporary_key(self) -> None:
        temporary = self._keys.open_key_file(TEMPORARY)
        steps = self.approval.steps
        if temporary and not any(temporary.key in step.approval.keys for step in steps):
            self._keys.delete_temporary_key()

    async def _plan_signatures(self, temporary_key: bytes) -> tuple[LedgerPlan, BankFile]:
        keys = {role: signer.key for role, signer in self._keys.signers.items()}
        ledger = await plan_ledger(self.context, keys, temporary_key, self.approval.steps)
        self.accounts = {
            purpose: account.id.hex()
            for purpose, account in ledger.accounts.items()
            if not account.is_new
        }
        settlement = ledger.accounts.get(SETTLEMENT_ACCOUNT, ledger.root)
        entry = await self.counterparties.find_own_entry()
        known = self.counterparties.documents
        return ledger, self.own_file.build(settlement, ledger.root, entry, known)

    async def _plan_final_changes(self, ledger: LedgerPlan, bank_file: BankFile) -> list[Change]:
        settings = service_settings.plan_service_settings(self.context, self._keys, ledger.accounts)
        profiles = access_setup.plan_profiles(self.context, self._keys, ledger.accounts)
        if not self.context.settings.has_gateway:
            return [*settings, *profiles, *self.own_file.plan_publication(bank_file)]
        return [
            *settings,
            *await plan_signed_screening(self.store),
            *profiles,
            *await store_setup.plan_reviewer_names(self.store, ledger.accounts),
            *self.own_file.plan_publication(bank_file),
        ]

    def _sign(
        self, ledger: LedgerPlan, bank_file: BankFile, temporary: KeySigner, signing: Signing
    ) -> None:
        """Sign with every key that is at hand, and store the result before anything is sent."""
        context, root = self.context, ledger.root
        for purpose, account in self.accounts.items():
            record_opened_account(context.folder.fraud_config, purpose, account)
        unsigned_file = bank_file if not bank_file.signatures else None
        approval = SetupApproval(
            context.wallet.digester, ledger.steps, unsigned_file, root.keys, root.threshold
        )
        now_ms = context.wallet.now_ms()
        approval.adopt_signatures(self.approval, now_ms)
        earlier_steps, self.approval = self.approval.steps, approval
        online_keys = self._keys.signers
        former_gateway_key = self._keys.open_key_file(SETTLEMENT_ACCOUNT)
        gateway_key, opener = online_keys.get(SETTLEMENT_ACCOUNT), online_keys.get(ACCOUNT_OPENER)
        for signer in [gateway_key, former_gateway_key, opener, temporary, *signing.signers]:
            if signer is not None:
                approval.sign(signer)
        for source in context.party.list_present_root_keys() if signing.uses_root_keys else ():
            if approval.count_missing()["root"]:
                try:
                    approval.sign(context.party.open_root_key(source))
                except WalletError as error:
                    context.warn(f"A root key did not sign: {error.message}")
        has_expired = any(s.approval.transaction.valid_until_ms <= now_ms for s in earlier_steps)
        if has_expired and approval.describe_missing():
            context.warn("The earlier approval file had expired, and was replaced.")
        if approval.steps or approval.bank_file:
            approval.write(context.folder.approval_file)

    async def _send_signed_steps(self) -> bool:
        """Send the steps that are signed and depend on no unsigned one.

        Return False if an account got another id than planned, which outdates the later steps.
        """
        waiting_senders: set[bytes] = set()
        is_incomplete = bool(self.approval.describe_missing())
        for step in list(self.approval.steps):
            sender = step.approval.transaction.account
            if step.approval.missing and step.opens:
                break
            is_early = is_incomplete and self._needs_whole_plan(step)
            if step.approval.missing or is_early or sender in waiting_senders:
                waiting_senders.add(sender)
            elif await self._send(step) != step.opens:
                return False
        return True

    def _needs_whole_plan(self, step: Step) -> bool:
        """Return whether a step must wait for all signatures: it would stop a service until its
        settings are rewritten, or it needs another step to be safe or valid.
        """
        transaction = step.approval.transaction
        kinds = {type(other.approval.transaction) for other in self.approval.steps}
        if Attest in kinds and isinstance(transaction, Attest | ChangePolicy | SetSigningLimits):
            return True
        if isinstance(transaction, ReplaceKeys):
            gateway_key = self._keys.signers.get(SETTLEMENT_ACCOUNT)
            return gateway_key is None or gateway_key.key not in step.approval.keys
        return isinstance(transaction, ChangePolicy) and bool(transaction.roles)

    async def _send(self, step: Step) -> bytes:
        """Send a step and remove it from the approval file. Return the account that it opened."""
        folder = self.context.folder
        transaction = approvals.build_signed_transaction(step.approval)
        outcome = await self.context.wallet.send(transaction, timeout_s=SEND_TIMEOUT_S)
        opened = outcome.opened if isinstance(outcome, Settled) else None
        if opened:
            record_opened_account(folder.fraud_config, step.purpose, opened.hex())
            self.accounts[step.purpose] = opened.hex()
        self.approval.steps.remove(step)
        self.approval.write(folder.approval_file)
        if not isinstance(outcome, Settled):
            raise OperationalError(
                f'"{step.description}" did not settle: {outcome}. Repeat this command'
            )
        self._report(f"done: {step.description}")
        return opened or b""

    async def apply_changes(self, changes: Iterable[Change]) -> None:
        for change in changes:
            if (pending := change.apply()) is not None:
                await pending
            if change.description:
                self._report(f"done: {change.description}")

    async def _warn_of_root_funds(self) -> None:
        if not self.context.settings.has_gateway:
            return
        amounts = (await self.context.wallet.balance()).amounts
        if funds := ", ".join(f"{amount:,} {code}" for code, amount in amounts.items() if amount):
            self.context.warn(
                f"The root account holds {funds}, which the gateway cannot spend. While the services "
                f"run, move it with the root keys: tallystick pay {self.own_file.public_path} "
                f"AMOUNT ASSET --as {self.context.party.name}"
            )


def _describe(changes: Iterable[Change]) -> list[str]:
    return [change.description for change in changes if change.description]
