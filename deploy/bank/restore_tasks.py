"""Lists the tasks after a restore for which only a bank's staff have the information."""

import asyncio
from collections.abc import Iterator, Sequence
from shlex import quote
from typing import Final

from tallystick.common.errors import OperationalError, format_error
from tallystick.common.path_checks import path_exists
from tallystick.deploy.bank.books_restore import describe_erasure_task
from tallystick.deploy.bank.layout import BankFolder
from tallystick.deploy.bank.restore_record import RESTORE_RECORD
from tallystick.deploy.bank.services import NODE, SETTINGS_FILES
from tallystick.deploy.compliance.checks import check_bank
from tallystick.deploy.doctor.findings import Finding, Verdict, error_finding, warning_finding
from tallystick.network.wire.errors import Refused
from tallystick.node.config import load_config as load_node
from tallystick.node.storage.folder_lock import has_node_data
from tallystick.services.books.backup.restoration import RestoreResult
from tallystick.services.books.backup.sqlite_store import list_replaced_stores
from tallystick.services.compliance.screening.lists import list_versions
from tallystick.services.fraud.config import load_config as load_fraud
from tallystick.services.fraud.configured_data import query_books
from tallystick.services.personal_data.key_separation import are_postgres
from tallystick.services.runtime.books_config import load_config as load_books
from tallystick.wallet.core.display_text import format_timestamp

_OFFICERS_SUBJECTS: Final = ("freezes", "conflicts", "hits", "payments", "approvals")
"""The findings of `check_bank` that wait for officers and approvers."""


def list_tasks_before_start(
    folder: BankFolder, result: RestoreResult, *, is_store_replaced: bool
) -> Iterator[Finding]:
    """Yield the tasks up to the start of the services, in the order in which they are due."""
    path = quote(str(folder.path))
    if path_exists(folder.path / RESTORE_RECORD):
        message = (
            "Repeat the edits of bank.toml since the backup. The gateway must keep paying from the "
            "account that it used last."
        )
        yield warning_finding("settings", message, f"After an edit: tallystick bank setup {path}")
    yield warning_finding("erasures", describe_erasure_task(result, folder.books_config))
    if is_store_replaced and are_postgres(load_books(folder.books_config).database):
        message = "Repeat your own GRANT statements, including the one for continuous backups."
        yield warning_finding("grants", message, "The role `analyst` needs none.")
    if path_exists(folder.reserve_config):
        message = "Have the RTGS connector replay the messages since the backup before you start."
        yield warning_finding("reserve", message)
    if _has_lost_validator(folder):
        message = "Your validator's disk is lost, so it must not start with its old id."
        yield warning_finding("validator", message, "Use its spare id: tallystick members replace")
        yield warning_finding("start", "Start the bank.", f"tallystick bank run {path} --no-node")
    else:
        yield warning_finding("start", "Start the bank.", f"tallystick bank run {path}")


def list_tasks_after_start(
    folder: BankFolder, result: RestoreResult, since_ms: int
) -> Iterator[Finding]:
    """Yield the tasks that need the running services, in the order in which they are due."""
    since = format_timestamp(since_ms)
    message = f"Repeat the imports of customers and payees, and legal hold changes, since {since}."
    yield warning_finding("records", message, "Start earlier if the key database ends earlier.")
    if path_exists(folder.gateway_config):
        message = (
            f"Have your hub resend its payments since {since}, every message without a final "
            "status, and its recent camt.029. With customer limits, include the last 24 hours."
        )
        yield warning_finding("hub", message, "Begin within five minutes of the gateway's start.")
        yield from _list_screening_tasks(folder)
    message = "Make a new backup."
    if result.previous_store is not None:
        stores = ", ".join(map(str, list_replaced_stores(result.previous_store)))
        message += f" Delete each replaced store once you no longer need its cases: {stores}."
    yield warning_finding("backup", message)


def postpone_setup(tasks: Sequence[Finding]) -> list[Finding]:
    """Move an unfinished set-up behind the lost freezes, because its import waits for them."""
    required = [task for task in tasks if task.severity is Verdict.ERROR]
    if not any(task.subject == "freezes" for task in required):
        return list(tasks)
    setup = [task for task in required if task.subject == "set-up"]
    others = [task for task in tasks if task not in setup]
    end = 1 + max(index for index, task in enumerate(others) if task.subject in _OFFICERS_SUBJECTS)
    return [*others[:end], *setup, *others[end:]]


def _list_screening_tasks(folder: BankFolder) -> Iterator[Finding]:
    try:
        findings = asyncio.run(check_bank(folder.fraud_config, ""))
    except (OperationalError, Refused) as error:
        cause = error.detail if isinstance(error, Refused) else format_error(error)
        message = f"They could not be counted: {cause}"
        yield warning_finding("hits", message, "Run `tallystick bank check`.")
    else:
        yield from (finding for finding in findings if finding.subject in _OFFICERS_SUBJECTS)
    message = "Have officers order unsent returns and prepare unsent seizures again."
    yield warning_finding("returns", message, "tallystick fraud screening payments")
    config = load_fraud(folder.fraud_config)
    versions = query_books(config, lambda books: books.database.read(list_versions))
    if names := ", ".join(version.name for version in versions if version.needs_import):
        message = f"No payment is clear until these lists are imported again: {names}."
        remedy = (
            "After the tasks above, add any list or embargo that bank.toml lacks, and run: "
            f"tallystick bank setup {quote(str(folder.path))}"
        )
        yield error_finding("lists", message, remedy)


def _has_lost_validator(folder: BankFolder) -> bool:
    config = folder.path / SETTINGS_FILES[NODE]
    node = load_node(config, files=False) if path_exists(config) else None
    return node is not None and node.role != "observer" and not has_node_data(node.data)
