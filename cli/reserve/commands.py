"""The `tallystick reserve` commands. `verify` needs neither the service nor a network."""

import asyncio
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import msgspec
import typer

from tallystick.cli.command_groups import top_level_group
from tallystick.cli.operator_support.output import print_line, print_result
from tallystick.cli.wallet_support.options import DEFAULT_GENESIS_FILE, GenesisFile, Json
from tallystick.cli.wallet_support.output import Finished, exit_with_error, show_json
from tallystick.cli.wallet_support.proof_files import read_proof
from tallystick.cli.wallet_support.verification_output import build_check_documents, show_checks
from tallystick.cli.wallet_support.wallet_factory import load_genesis_file
from tallystick.network.proofs.verification_result import EXIT_NOT_VERIFIED
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.json_codec import to_json_compatible
from tallystick.wallet.core import reserve_statement
from tallystick.wallet.core.display_text import escape_controls
from tallystick.wallet.core.reserve_statement import BACKING_NOTICE, ReserveReport
from tallystick.wallet.errors import Untrusted

if TYPE_CHECKING:
    from tallystick.services.reserve.decisions import Position
    from tallystick.services.reserve.survey import Survey

app = top_level_group("reserve")

DEFAULT_CONFIG = Path("reserve/reserve.toml")
Config = Annotated[Path, typer.Option("--config", help="Path to reserve.toml.")]


@app.command()
def run(config: Config = DEFAULT_CONFIG, as_json: Json = False) -> None:
    """Issue for credits in the RTGS, pay withdrawals and publish statements, until SIGTERM."""
    from tallystick.server.process.watchdog import notify_ready
    from tallystick.services.reserve.config import load_config
    from tallystick.services.reserve.service import run_reserve

    def on_ready(address: str) -> None:
        notify_ready()
        document = {"name": "reserve", "asset": settings.asset, "address": address}
        print_line(as_json, document, f"reserve runs: {settings.asset} in {settings.folder}")

    settings = load_config(config)
    raise typer.Exit(run_reserve(settings, on_ready))


@app.command()
def status(config: Config = DEFAULT_CONFIG, as_json: Json = False) -> None:
    """Show the backing, the supply and each unfinished transfer.

    Exit codes: 0, or 1 if the service has a reason to stop.
    """
    from tallystick.services.reserve.config import load_config
    from tallystick.services.reserve.open_items import iter_open_items
    from tallystick.services.reserve.service import open_worker
    from tallystick.services.reserve.survey import format_money

    async def take_survey() -> "Survey":
        async with open_worker(settings) as worker:
            return await worker.take_survey()

    settings = load_config(config)
    survey = asyncio.run(take_survey())
    position, items = survey.position, list(iter_open_items(survey))
    document = position._asdict() | {
        "surplus_minor": position.surplus_minor,
        "reconciled_day": str(survey.closing.day),
        "items": [item._asdict() for item in items],
        "stop_reasons": survey.stop_reasons,
    }
    lines = [f"Reconciled up to {survey.closing.day}."]
    lines += _format_totals(position, settings.asset, survey.supply.asset.exponent)
    for item in items:
        amount = format_money(item.amount_minor, settings.asset)
        lines.append(f"{item.kind} {item.id}: {amount} {item.state}")
    lines += (f"STOPPED: {reason}" for reason in survey.stop_reasons)
    print_result(as_json, document, *map(escape_controls, lines))
    raise typer.Exit(1 if survey.stop_reasons else 0)


@app.command()
def resolve(
    entry: Annotated[
        str,
        typer.Option(
            metavar="REFERENCE", help="Never issue for this credit, or accept this debit."
        ),
    ] = "",
    refund: Annotated[
        str, typer.Option(metavar="POSITION", help="Refund this unpaid withdrawal.")
    ] = "",
    config: Config = DEFAULT_CONFIG,
    as_json: Json = False,
) -> None:
    """End a transfer that `reserve status` lists, with a transaction on the ledger.

    Return a credit in the RTGS only after this command has succeeded. It is safe to repeat.
    """
    from tallystick.services.reserve.config import load_config
    from tallystick.services.reserve.service import open_worker

    async def send_resolution() -> None:
        async with open_worker(load_config(config)) as worker:
            await (worker.dismiss_entry(entry) if entry else worker.refund_withdrawal(refund))

    if bool(entry) == bool(refund):
        raise typer.BadParameter("give either --entry or --refund")
    asyncio.run(send_resolution())
    result = "dismissed" if entry else "refunded"
    print_result(as_json, {"id": entry or refund, "result": result}, f"{result}: {entry or refund}")


@app.command()
def verify(
    file: Annotated[Path, typer.Argument(help="A reserve statement, such as EUR.reserve.json.")],
    genesis: GenesisFile = DEFAULT_GENESIS_FILE,
    as_json: Json = False,
) -> None:
    """Verify a reserve statement offline, using only the genesis file.

    Exit codes: 0 if valid, 1 if invalid or unreadable.
    """
    trusted_genesis = load_genesis_file(genesis)
    try:
        content = read_proof(file, reserve_statement.FILE_BYTES_MAX)
        statement = reserve_statement.decode_reserve_statement(content)
    except Refused as refusal:
        message = f"{file} cannot be read as a reserve statement: {refusal.detail}"
        error = Untrusted(message, hint="Ask the issuer for the original file.")
        exit_with_error(error, as_json, EXIT_NOT_VERIFIED)
    result = reserve_statement.verify_reserve_statement(statement, trusted_genesis)
    report = statement.report
    if as_json:
        document: dict[str, object] = {
            "verified": result.ok,
            "checks": build_check_documents(result.checks),
        }
        if result.ok:
            document |= msgspec.to_builtins(to_json_compatible(report))
            document |= {"time_ms": result.time_ms, "notice": BACKING_NOTICE}
        show_json(document)
    else:
        show_checks(result.checks)
        typer.echo(_describe(report) if result.ok else "NOT VERIFIED: this file proves nothing.")
    raise Finished(result.exit_code)


def _describe(report: ReserveReport) -> str:
    heading = (
        f"VERIFIED: the statement of {report.day} for the RTGS account {report.backing_account}"
    )
    totals = _format_totals(report, report.asset, report.decimals)
    return "\n".join((heading, *totals, BACKING_NOTICE))


def _format_totals(totals: "Position | ReserveReport", asset: str, decimals: int) -> list[str]:
    rows = {
        "backing": totals.backing_minor,
        "supply": totals.supply_minor,
        "credits to issue": totals.unissued_minor,
        "withdrawals to pay": totals.unpaid_minor,
        "surplus": totals.surplus_minor,
    }
    return [
        f"  {label:<19}{Decimal(minor).scaleb(-decimals):>20,} {asset}"
        for label, minor in rows.items()
    ]
