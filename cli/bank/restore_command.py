"""The command `tallystick bank restore`."""

from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.operator_support.options import ErasureCertificates, Json
from tallystick.cli.operator_support.output import print_result
from tallystick.cli.operator_support.upgrade_plan import EXIT_WAITING
from tallystick.common.path_checks import path_exists
from tallystick.deploy.bank.backup_folders import BackupFolders
from tallystick.deploy.bank.books_session import read_erased_key_ids
from tallystick.deploy.bank.layout import locate_bank_file
from tallystick.deploy.bank.restore import BankRestore, RestoreRequest, restore_bank
from tallystick.deploy.doctor.findings import Verdict
from tallystick.server.process.log_setup import configure_logging
from tallystick.wallet.core.display_text import escape_controls, format_timestamp


def restore(
    folder: Annotated[
        Path, typer.Argument(metavar="[FOLDER]", help="Your bank's folder. A lost one is created.")
    ] = Path(),
    *,
    data: Annotated[
        Path | None,
        typer.Option("--from", metavar="DIR", help="A backup in the --to of `bank backup`."),
    ] = None,
    keys_from: Annotated[
        Path | None,
        typer.Option(metavar="DIR", help="Its keys, if they have moved, or a later backup's keys."),
    ] = None,
    with_store: Annotated[
        bool,
        typer.Option(
            "--store/--no-store", help="Whether to replace the books database with the backup's."
        ),
    ] = True,
    certificates: ErasureCertificates = None,
    yes: Annotated[bool, typer.Option("--yes", help="Skip the confirmation prompt.")] = False,
    as_json: Json = False,
) -> None:
    """Restore your bank, and list what people must still do.

    Stop the services first. Without --from, the command takes over databases that pgBackRest or
    another tool has restored. It repeats later erasures, reopens cleared hits, looks for lost
    freezes and imports the sanctions lists. It signs nothing and starts no service. If it is
    interrupted, run it again.

    Exit codes: 0 if the bank can resume, 3 if a required task remains, 1 for an error.
    """
    if data is None and keys_from is not None:
        raise typer.BadParameter("--keys-from needs --from")
    configure_logging("bank", "error")
    backup = None if data is None else BackupFolders.open(data, keys_from)
    request = RestoreRequest(backup, with_store, read_erased_key_ids(certificates or ()))
    if not yes:
        typer.confirm(_format_question(folder, request), abort=True, err=True)
    result = restore_bank(
        folder, request, lambda line: typer.echo(escape_controls(line), err=as_json)
    )
    _show_result(result, as_json)
    if any(task.severity is Verdict.ERROR for task in result.tasks):
        raise typer.Exit(EXIT_WAITING)


def _format_question(folder: Path, request: RestoreRequest) -> str:
    effects = ["Officers will have to decide cleared hits again."]
    if request.backup is not None and request.replaces_store:
        created_at = f"{request.backup.created_at:%Y-%m-%d %H:%M} UTC"
        effects.append(f"The books database loses what was added after {created_at}.")
    if request.backup is not None and not path_exists(locate_bank_file(folder)):
        effects.append("Every token of this bank ends, also if it still runs elsewhere.")
    return " ".join([*effects, "Restore the bank?"])


def _show_result(result: BankRestore, as_json: bool) -> None:
    restored_to = format_timestamp(result.books.last_block_ms)
    lines, documents = [f"The bank is restored to {restored_to}. Do these tasks in its folder:"], []
    for number, task in enumerate(result.tasks, 1):
        is_required = task.severity is Verdict.ERROR
        label = f"{task.subject} (required)" if is_required else task.subject
        lines.append(f"{number:>2}. {label}: {task.message}")
        if task.remedy:
            lines.append(f"    → {task.remedy}")
        fields = {"subject": task.subject, "message": task.message, "remedy": task.remedy or None}
        documents.append({**fields, "required": is_required})
    document = {"restored_to": restored_to, "tasks": documents}
    print_result(as_json, document, *map(escape_controls, lines))
