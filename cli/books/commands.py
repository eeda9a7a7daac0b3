"""The `tallystick books` commands: run, set up, rebuild, back up and restore the indexer."""

import asyncio
import json
import sys
from functools import partial
from getpass import getuser
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tallystick.cli.command_groups import top_level_group
from tallystick.cli.operator_support.options import BooksConfigFile, ErasureCertificates, Json
from tallystick.cli.operator_support.output import (
    EXIT_FAILED,
    CommandError,
    fail,
    print_line,
    print_result,
)
from tallystick.cli.operator_support.upgrade_plan import (
    CONFIRMATION_ADVICE,
    EXIT_WAITING,
    HubCertified,
    build_upgrade_document,
    show_upgrade_plan,
)
from tallystick.common.path_checks import folder_exists, path_exists
from tallystick.common.process_priority import lower_priority
from tallystick.deploy.bank.books_backup import back_up_books
from tallystick.deploy.bank.books_session import (
    read_erased_key_ids,
    run_with_books,
)
from tallystick.deploy.onboarding.books_setup import set_up_books
from tallystick.network.proofs.payment_details import parse_account
from tallystick.services.books.app.bootstrap import BooksPlan
from tallystick.services.books.backup.manifest import read_manifest
from tallystick.services.runtime.books_config import UNLISTED_BOOKS, load_config

if TYPE_CHECKING:
    from tallystick.services.books.backup.restoration import RestoreSource

_GAP_RISK = (
    "Warning: the books cannot tell which ids were used in a gap. Once you accept it, a payment that"
    " was made there is PAID AGAIN if it is resent, and event streams and notifications skip it."
)

_SCREENING_RESTORED = (
    "Warning: no payment is attested as clear until you import every sanctions list again. Import"
    " newer payees and customers before your hub resumes."
    " No clearance counts now: your officers get each hit again with its party's next payment."
    " Check the blocked amounts with `tallystick fraud screening payments`."
)

books_app = top_level_group("books")


@books_app.command("run")
def run(
    config: BooksConfigFile,
    follow: Annotated[
        bool,
        typer.Option(
            help="Also index new blocks. With --no-follow, only serve a database that another "
            "process updates."
        ),
    ] = True,
    as_json: Json = False,
) -> None:
    """Index certified blocks and serve the API and web pages until SIGTERM. Logs are written to
    standard error as JSON lines.
    """
    from tallystick.services.books.app.processes import run_books
    from tallystick.services.iso.directory.gateway_probe import GatewayProbe
    from tallystick.services.iso.reports.message_source import GatewayMessages

    def on_ready(address: str) -> None:
        document: dict[str, object] = {"name": settings.name, "address": address}
        print_line(as_json, document, f"{settings.name} runs; open {address}")

    settings = load_config(config)
    if path_exists(config.with_name(UNLISTED_BOOKS)):
        fail("network.json does not list this service; repeat `network launch` with --books")
    exit_code = run_books(
        settings, config, follow, on_ready, GatewayMessages(), GatewayProbe(config)
    )
    raise typer.Exit(exit_code)


@books_app.command("follow")
def follow(
    config: BooksConfigFile,
    with_input: Annotated[
        bool,
        typer.Option(
            "--with-input",
            help="Exit when standard input closes, which means that the parent process has exited.",
        ),
    ] = False,
    as_json: Json = False,
) -> None:
    """Index certified blocks without serving requests, for use with API servers that run elsewhere.
    You do not need this command if you use `books run`, which also indexes blocks.
    """
    from tallystick.services.books.app.processes import run_follower

    exit_code = run_follower(load_config(config), config, with_input)
    raise typer.Exit(exit_code)


@books_app.command("migrate")
def migrate(
    config: BooksConfigFile,
    gateway: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="The iso.toml of the gateway that uses this database."),
    ] = None,
    keys_to: Annotated[
        str,
        typer.Option(
            metavar="URL", help="Move the keys to this empty database on another PostgreSQL server."
        ),
    ] = "",
    check_pg_dump: Annotated[
        bool,
        typer.Option(
            "--check-pg-dump", help="First check that pg_dump can back up the PostgreSQL server."
        ),
    ] = False,
    hub_certified: HubCertified = False,
    as_json: Json = False,
) -> None:
    """Create or migrate the schemas of the books database and its encryption key database.

    The previous release's services must have stopped. If a gateway of an earlier release has used
    the database, pass --gateway. The command then only shows the upgrade plan, and exits with 3,
    until you also pass --hub-certified. A bank with a bank.toml upgrades with `bank setup` instead.
    """
    from tallystick.deploy.bank.books_migration import migrate_and_move_keys
    from tallystick.services.books.backup.postgres_store import PostgresStore

    if check_pg_dump and not (url := load_config(config).database).startswith("sqlite"):
        PostgresStore(url).check_client()
    show = partial(show_upgrade_plan, as_json=as_json)
    plan = asyncio.run(
        migrate_and_move_keys(config, gateway, keys_to, show, hub_certified=hub_certified)
    )
    is_migrated = plan is None or hub_certified
    document = {
        "migrated": is_migrated,
        "complete": is_migrated,
        "upgrade": build_upgrade_document(plan),
    }
    message = "The database is ready for this release." if is_migrated else CONFIRMATION_ADVICE
    print_result(as_json, document, message)
    raise typer.Exit(0 if is_migrated else EXIT_WAITING)


@books_app.command("rebuild")
def rebuild(config: BooksConfigFile, as_json: Json = False) -> None:
    """Rebuild the tables from the stored block records, and switch to the new tables when they are
    complete.

    The books service can keep running during this command. User data such as references, webhooks
    and notes is kept. The command also applies any change to the `banks` setting. If you added a
    bank to `banks`, the command fetches the blocks from the nodes again. Restart the services
    afterwards.
    """
    from tallystick.services.books.app.processes import run_rebuild

    final_height = 0

    def show_progress(height: int, last_height: int) -> None:
        nonlocal final_height
        final_height = height
        _print_progress(height, last_height)

    seconds = run_rebuild(load_config(config), config, show_progress)
    document: dict[str, object] = {"height": final_height, "seconds": round(seconds, 1)}
    message = f"rebuilt the tables up to block {final_height:,} in {seconds:.1f} s"
    print_result(as_json, document, message)


def _print_progress(height: int, last_height: int) -> None:
    if sys.stderr.isatty():
        typer.echo(f"\rblock {height:,} of {last_height:,}", nl=False, err=True)


BlockExport = Annotated[
    Path | None,
    typer.Option(metavar="FILE", help="Also read this file from `audit export-blocks`."),
]


@books_app.command("fill-gaps")
def fill_gaps(config: BooksConfigFile, export: BlockExport = None, as_json: Json = False) -> None:
    """Fetch the blocks that are missing from the books database, and list the remaining gaps. Exits
    with 1 if a gap remains that has not been accepted with `books accept-gaps`.

    The books service can keep running. A running books service indexes the fetched blocks within a
    minute.
    """
    _fill_and_report_gaps(config, export, "", as_json)


@books_app.command("accept-gaps")
def accept_gaps(
    config: BooksConfigFile,
    reason: Annotated[str, typer.Option(help="Why the blocks are unrecoverable. It is recorded.")],
    export: BlockExport = None,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    as_json: Json = False,
) -> None:
    """Resume payments despite the gaps that cannot be filled. Payments in the missing blocks could
    then be made twice.

    The command first fetches what it can, as `books fill-gaps` does.
    """
    if not reason.strip():
        raise typer.BadParameter("--reason must not be empty")
    typer.echo(_GAP_RISK, err=True)
    if not yes:
        typer.confirm("Accept this risk?", abort=True, err=True)
    note = f"{getuser()} accepted the risk of duplicate payments: {reason}"
    _fill_and_report_gaps(config, export, note, as_json)


def _fill_and_report_gaps(config: Path, export: Path | None, note: str, as_json: bool) -> None:
    """Fill the gaps. With a `note`, accept those that remain."""
    from tallystick.server.process.log_setup import configure_logging
    from tallystick.services.books.app import gap_commands

    configure_logging("books", "warning", sys.stderr)  # such as nodes that do not respond
    gaps = run_with_books(config, partial(gap_commands.fill_gaps, export=export, acceptance=note))
    rows = [(gap.first, gap.last_missing, bool(gap.is_accepted or note)) for gap in gaps]
    lines = [
        f"Blocks {first:,} to {last:,} are missing{' (accepted)' if is_accepted else ''}."
        for first, last, is_accepted in rows
    ]
    document = [dict(zip(("first", "last", "accepted"), row, strict=True)) for row in rows]
    print_result(as_json, {"gaps": document}, *(lines or ["No blocks are missing."]))
    if not all(is_accepted for *_, is_accepted in rows):
        raise typer.Exit(EXIT_FAILED)


@books_app.command("backup")
def backup(
    config: BooksConfigFile,
    to: Annotated[Path, typer.Option("--to", help="Directory in which to create the backup.")],
    keys_to: Annotated[
        Path,
        typer.Option(
            "--keys-to", help="Separate directory for the keys, which must be deleted sooner."
        ),
    ],
    as_json: Json = False,
) -> None:
    """Back up the books database and its encryption key database. The services may keep running."""
    result = back_up_books(load_config(config), config, to, keys_to)
    lines = [f"Backup: {result.folder}"]
    if result.keys_file is not None:
        lines += [
            f"Keys: {result.keys_file}",
            (
                "Delete the key file within 30 days: it can decrypt the data of people who are "
                "erased after today."
            ),
        ]
    keys = None if result.keys_file is None else str(result.keys_file)
    print_result(as_json, {"backup": str(result.folder), "keys": keys}, *lines)


@books_app.command("restore")
def restore(
    config: BooksConfigFile,
    folder: Annotated[
        Path | None,
        typer.Argument(
            metavar="[BACKUP]",
            help="A directory created by `backup`. Omit it if other tools restored the databases.",
        ),
    ] = None,
    keys: Annotated[
        Path | None,
        typer.Option(
            "--keys",
            help="Path to the backup's key file if it has moved, or to any later key file.",
        ),
    ] = None,
    certificates: ErasureCertificates = None,
    keys_only: Annotated[
        bool, typer.Option("--keys-only", help="Restore lost keys and keep the current store.")
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    as_json: Json = False,
) -> None:
    """Restore the books database and its keys from a backup, and reapply any erasures of personal
    data that were made after the backup.

    Before you restore, stop every service that uses the books database. If the command is
    interrupted, run it again. A bank with a bank.toml uses `bank restore` instead.
    """
    from tallystick.deploy.bank.books_restore import describe_erasure_task, restore_books
    from tallystick.deploy.bank.record_kinds import KINDS
    from tallystick.services.books.backup import restoration

    settings = load_config(config)
    source = restoration.RestoreSource(
        folder, keys, read_erased_key_ids(certificates or ()), keys_only
    )
    created_at = _confirm_restore(source, yes=yes, is_quiet=as_json and yes)
    result = restore_books(settings, config, KINDS, source)
    warnings = [f"Warning: {describe_erasure_task(result, config)}"]
    if result.screening.is_screening:
        warnings.append(_SCREENING_RESTORED)
    if result.repaired.remaining:
        raise CommandError(
            "REPAIR_INCOMPLETE",
            "the backup was restored, but some problems in the restored data could not be repaired",
            *result.repaired.remaining,
            *warnings,
        )
    lines = [
        f"Restored the {'keys in the ' if keys_only else ''}backup of {created_at}."
        if created_at
        else "Took over the restored databases.",
        f"Records deleted again because of later erasures: {result.repaired.records:,}.",
    ]
    if result.screening.lists or result.screening.hits or result.screening.reopened:
        lines.append(
            f"Kept from the replaced store: newer sanctions lists ({result.screening.lists:,}), "
            f"later hits, which are open again ({result.screening.reopened:,}), and "
            f"later confirmations of cleared hits ({result.screening.hits:,})."
        )
    if result.previous_store is not None:
        lines.append(
            f"The previous store was moved to {result.previous_store}. Delete it after checking the "
            "restore."
        )
    lines += warnings
    document: dict[str, object] = {
        "created_at": created_at,
        "records_erased": result.repaired.records,
        "previous_store": None if result.previous_store is None else str(result.previous_store),
        "sanctions_lists_kept": result.screening.lists,
        "confirmed_hits_kept": result.screening.hits,
        "hits_reopened": result.screening.reopened,
        "warnings": warnings,
    }
    print_result(as_json, document, *lines)


def _confirm_restore(source: "RestoreSource", *, yes: bool, is_quiet: bool) -> str | None:
    """Name the key file, ask for confirmation, and return the time of the backup, if any."""
    from tallystick.services.books.backup.restoration import find_keys_file

    created_at = None
    question = "Reopen every cleared hit, and stop screening until the lists are imported again?"
    if source.folder is not None:
        manifest = read_manifest(source.folder)
        created_at = manifest.created_at
        question = f"Discard everything that was added to the store after {created_at}?"
        if (
            keys_file := find_keys_file(source.folder, manifest, source.keys_file)
        ) and not is_quiet:
            origin = ", which the backup's manifest names. --keys selects another file"
            origin = "" if source.keys_file else origin
            typer.echo(f"Restoring the keys from {keys_file.resolve()}{origin}.", err=True)
    elif source.keys_file or source.keys_only:
        raise typer.BadParameter("--keys and --keys-only need a BACKUP")
    if not yes and not source.keys_only:
        typer.confirm(question, abort=True, err=True)
    return created_at


@books_app.command("prove")
def prove(
    config: BooksConfigFile,
    account: Annotated[
        str,
        typer.Argument(
            help="Account id, as 40 hex digits. If omitted, generate all requested proofs that are "
            "pending."
        ),
    ] = "",
    period: Annotated[
        str, typer.Option("--period", help="A completed year, month or day, such as 2026-11.")
    ] = "",
    as_json: Json = False,
) -> None:
    """Generate proofs of past account balances for verifiable statements, by re-executing the
    stored blocks.

    `tallystick books run` also generates balance proofs when a user requests a verifiable
    statement.
    """
    from tallystick.services.books.app.processes import run_proof_generation

    if bool(account) != bool(period):
        raise typer.BadParameter("specify both an account and --period, or neither")
    account_id = parse_account(account) if account else b""
    lower_priority()
    proof_count = run_proof_generation(
        load_config(config), config, account_id, period, _print_progress
    )
    message = f"generated {proof_count:,} proofs"
    print_result(as_json, {"proofs": proof_count}, message)


@books_app.command("init")
def init(
    folder: Annotated[
        Path, typer.Argument(metavar="DIR", help="New directory for the books service.")
    ],
    network: Annotated[
        Path, typer.Option("--network", help="Path to network.json, or its directory.")
    ],
    token: Annotated[
        Path,
        typer.Option(
            "--token-file",
            help="File with the token for reading from the nodes: read:all, or with --feed the "
            "bank's read:own.",
        ),
    ],
    jwks: Annotated[
        Path,
        typer.Option(
            "--jwks",
            help="JWKS file with the identity provider's public keys, as configured on the nodes.",
        ),
    ],
    port: Annotated[int, typer.Option(min=1, max=65_535, help="Port to listen on.")] = 7690,
    host: Annotated[str, typer.Option(help="Address to listen on.")] = "127.0.0.1",
    as_json: Json = False,
    banks: Annotated[
        list[str] | None,
        typer.Option("--bank", help="Store only this bank's data (name or number). Repeatable."),
    ] = None,
    feed: Annotated[
        bool,
        typer.Option("--feed", help="On a confidential network, follow the feed of one --bank."),
    ] = False,
    owner: Annotated[
        str,
        typer.Option(
            metavar="BANK", help="Bank that runs these books. No other bank can store data in them."
        ),
    ] = "",
) -> None:
    """Set up a books service for an existing network. Creates a TLS key and books.toml, and prints
    the entry to add to network.json.
    """
    if folder_exists(network):
        network = network / "network.json"
    plan = BooksPlan(folder, network, token, jwks, port, host)
    network_entry = set_up_books(plan, banks or (), owner, feed=feed)
    entry_json = json.dumps(network_entry, indent=2)
    print_result(
        as_json,
        {"folder": str(folder), **network_entry},
        f"{folder} is ready: tallystick books run --config {folder}/books.toml",
        f"Add this to {network} so that wallets can find the books service:",
        entry_json,
    )
