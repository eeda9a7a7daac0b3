"""Restores a bank, and does every following step that needs no judgement.

1. Copy the bank's folder from the backup, if it is lost.
2. Restore the databases, or take over the ones that PostgreSQL's own tools have restored.
3. Prepare the rebuild of an issuer's reserve database.
4. Look for lost freezes, so that the import of the lists does not count while one is open.
5. Run a set-up that signs and weakens nothing. It imports the lists, and replaces a restored
   folder's tokens.

Each step can be repeated, so nothing records the progress. No service is started, and least of all
a validator, whose disk may have been rolled back.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from shlex import quote
from typing import NamedTuple

from tallystick.common.errors import OperationalError, format_error
from tallystick.common.path_checks import file_exists, find_paths, path_exists
from tallystick.deploy.bank.backup_folders import BackupFolders
from tallystick.deploy.bank.books_restore import restore_books
from tallystick.deploy.bank.continuous_backup_checks import EXPOSURE_MAX
from tallystick.deploy.bank.layout import SETTINGS_FILE, BankFolder
from tallystick.deploy.bank.reconciliation import SetupRequest, reconcile_bank
from tallystick.deploy.bank.record_kinds import KINDS
from tallystick.deploy.bank.restore_record import trusts_backup_tokens
from tallystick.deploy.bank.restore_tasks import (
    list_tasks_after_start,
    list_tasks_before_start,
    postpone_setup,
)
from tallystick.deploy.bank.runner import lock_run_folder
from tallystick.deploy.bank.services import RESERVE, find_bank_folder, list_services
from tallystick.deploy.bank.setup_run import Plan, SetupRun
from tallystick.deploy.doctor.findings import Finding, error_finding, warning_finding
from tallystick.deploy.founding.party_folder import KeySigner
from tallystick.deploy.upgrade.consequences import UpgradePlan
from tallystick.network.wire.ids import AccountId
from tallystick.services.books.backup.restoration import RestoreResult, RestoreSource
from tallystick.services.compliance.restores.witness import reinstate_remembered_stops
from tallystick.services.database.read_snapshot import Books
from tallystick.services.fraud.config import load_config as load_fraud
from tallystick.services.fraud.configured_data import query_books
from tallystick.services.fraud.screening.composition import open_screener
from tallystick.services.fraud.screening.control_sender import open_attester_wallet
from tallystick.services.fraud.screening.freeze_recorder import FreezeRecorder
from tallystick.services.personal_data.vault import PersonId
from tallystick.services.reserve.config import load_locations
from tallystick.services.reserve.folders import prepare_rebuild
from tallystick.services.runtime.books_config import load_config as load_books
from tallystick.wallet.errors import WalletError


@dataclass(frozen=True, slots=True)
class RestoreRequest:
    """The options of `bank restore`."""

    backup: BackupFolders | None
    """None if other tools have restored both databases, or if a failover has lost commits."""
    with_store: bool = True
    """False to keep the current books database, even if the backup has one."""
    erased: Sequence[PersonId] = ()

    @property
    def replaces_store(self) -> bool:
        return self.backup is not None and self.with_store and self.backup.has_store

    def compute_complete_until_ms(self, last_block_ms: int) -> int:
        """Return the time up to which both the books and the keys are complete."""
        if self.backup is None:
            return last_block_ms - int(EXPOSURE_MAX.total_seconds() * 1_000)
        return min(last_block_ms, int(self.backup.keys_created_at.timestamp() * 1_000))


class BankRestore(NamedTuple):
    """A finished restore."""

    books: RestoreResult
    tasks: list[Finding]
    """What people must do, in order. No payment is clear while one that is an error remains."""


def restore_bank(path: Path, request: RestoreRequest, report: Callable[[str], None]) -> BankRestore:
    """Restore the bank whose folder is `path`. `report` receives each completed step.

    Raises:
        OperationalError, OSError: The backup is unusable, a service is running, or a step failed.
    """
    backup = request.backup
    if backup is not None and not file_exists(path) and not path_exists(path / SETTINGS_FILE):
        backup.copy_bank_folder(path)
        report(f"done: Copy the bank's folder from {backup.keys}.")
    folder = BankFolder(find_bank_folder(path))
    with ExitStack() as stack:
        stack.callback(lock_run_folder(folder.path).release)
        reserve = list_services(folder.path).get(RESERVE)
        if reserve is not None and reserve.fetch_problems() is not None:
            raise OperationalError(f"the reserve service runs at {reserve.listen}; stop it first")
        books = _restore_databases(folder, request)
        report("done: Restore the databases, repeat later erasures, and reopen the decisions.")
        if path_exists(folder.reserve_config):
            locations = load_locations(folder.reserve_config)
            prepare_rebuild(locations)
            if backup is not None:
                backup.copy_statements(locations.statements)
            report("done: Prepare the rebuild of the reserve service's database.")
        tasks = [error_finding("databases", message) for message in books.repaired.remaining]
        if path_exists(folder.fraud_config):
            tasks += _find_lost_freezes(folder)
        tasks += _set_up(folder, report)
    tasks += list_tasks_before_start(folder, books, is_store_replaced=request.replaces_store)
    since_ms = request.compute_complete_until_ms(books.last_block_ms)
    tasks += list_tasks_after_start(folder, books, since_ms)
    if not trusts_backup_tokens(folder.path):  # or the services need the set-up to start
        tasks = postpone_setup(tasks)
    return BankRestore(books, tasks)


def _restore_databases(folder: BankFolder, request: RestoreRequest) -> RestoreResult:
    source = RestoreSource(None, erased=request.erased)
    if (backup := request.backup) is not None:
        source = RestoreSource(
            backup.books, backup.keys_file, request.erased, keys_only=not request.replaces_store
        )
    return restore_books(load_books(folder.books_config), folder.books_config, KINDS, source)


def _find_lost_freezes(folder: BankFolder) -> list[Finding]:
    """Make the checks with which the fraud service starts. Return a task if they cannot finish."""
    config = load_fraud(folder.fraud_config)
    witnesses = [*find_paths(folder.path, "*/*.witness"), *find_paths(folder.path, "*/*/*.witness")]

    async def check(books: Books) -> str:
        async with open_screener(config, books) as screener:
            write = screener.books.database.write_durably
            for witness in witnesses:  # first, or a freeze's marker would open a second hit
                await write(reinstate_remembered_stops, screener.vault, witness)
            account = AccountId(bytes.fromhex(config.account))
            open_wallet = partial(open_attester_wallet, config)
            await FreezeRecorder(screener, account, None, open_wallet).start()
            return screener.freeze_problem

    if problem := query_books(config, check):
        message = f"The fraud service repeats this step when it starts: {problem}."
        return [warning_finding("freezes", message, "Run `tallystick bank check` then.")]
    return []


class _WeakeningPlan(Exception):
    """Its message describes the changes that would weaken screening."""


def _review_plan(setup: SetupRun, plan: Plan, _: UpgradePlan | None) -> list[KeySigner]:
    """Decline a plan that may undo later edits, which a restored `bank.toml` lacks."""
    if setup.weakening_changes:
        raise _WeakeningPlan(" ".join(setup.weakening_changes))
    if plan.signed:
        raise OperationalError(
            f"bank.toml differs from the ledger, and may lack later edits. To match it, set-up "
            f"would sign: {' '.join(plan.signed)}"
        )
    return []


def _set_up(folder: BankFolder, report: Callable[[str], None]) -> Iterator[Finding]:
    """Apply `bank.toml` unless that needs judgement, and yield what remains of the set-up."""
    command = f"tallystick bank setup {quote(str(folder.path))}"
    request = SetupRequest(timeout_s=0, uses_root_keys=False)
    try:
        result = asyncio.run(reconcile_bank(folder.path, request, report, _review_plan))
    except _WeakeningPlan as error:
        message = (
            "Repeat the later edits of bank.toml. Set-up has not run, because it would weaken "
            f"screening: {error}"
        )
        yield error_finding("settings", message, f"Then run: {command}")
        return
    except (OSError, OperationalError, WalletError) as error:
        cause = error.message if isinstance(error, WalletError) else format_error(error)
        yield error_finding(
            "set-up", f"It has not run: {cause}", f"Resolve that, and run: {command}"
        )
        return
    if result.status == "awaiting_confirmation":
        message = (
            "The backup is from an earlier release, and lacks your confirmation of the upgrade."
        )
        yield error_finding("upgrade", message, f"{command} --hub-certified")
    for problem in result.setup.context.file.problems:
        yield error_finding("set-up", problem, f"Resolve that, and run: {command}")
    for warning in result.setup.context.warnings:
        yield warning_finding("set-up", warning)
