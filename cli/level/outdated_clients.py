"""Prints the clients that a protocol upgrade may stop, for the `network level` commands."""

from collections.abc import Iterator
from typing import Any

import typer

from tallystick.network.proofs.admissions import list_known_banks
from tallystick.network.wire.genesis import Genesis
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.display_text import escape_controls, format_timestamp
from tallystick.wallet.reads.outdated_clients import OutdatedClients


async def warn_of_outdated_clients(wallet: Wallet, level: int) -> None:
    """Print the clients below `level`, and the servers that could not list theirs, to stderr."""
    report = await wallet.list_outdated_clients(level)
    if report.clients or report.gaps:
        lines = describe_clients(report, wallet.network.genesis)
        typer.secho("warning: " + "\n".join(lines), fg="yellow", err=True)


def describe_clients(report: OutdatedClients, genesis: Genesis) -> Iterator[str]:
    """Yield the report as lines that are safe to print on a terminal."""
    if report.since_ms is None:
        yield "no server listed its clients"
    elif not report.clients:
        servers = "not all servers could be checked; the others" if report.gaps else "the servers"
        since = format_timestamp(report.since_ms)
        yield f"{servers} saw no client below level {report.level} since {since}"
    else:
        yield (
            f"these clients may not understand level {report.level} "
            f"(all servers have recorded since {format_timestamp(report.since_ms)}):"
        )
    for client in build_clients_document(report, genesis)["clients"]:
        level = "unknown level" if client["level"] is None else f"level {client['level']}"
        yield escape_controls(
            f"  {client['subject']} ({client['bank'] or 'no bank'}): {level}, last seen "
            f"{format_timestamp(client['last_seen_ms'])}"
        )
    for gap in report.gaps:
        yield escape_controls(f"  not covered: {gap}")
    if report.clients:
        yield (
            "Earlier releases state no level. See 'Applications that were not upgraded' in "
            "docs/operations/upgrade.md for what fails in each."
        )


def build_clients_document(report: OutdatedClients, genesis: Genesis) -> dict[str, Any]:
    """Return the report as a JSON document, with each client's bank by name."""
    banks = list_known_banks(genesis)
    clients = [
        {
            "subject": client.subject,
            "participant": client.participant,
            "bank": None if client.participant is None else banks.name_of(client.participant),
            "level": client.level,
            "last_seen_ms": client.last_seen_ms,
        }
        for client in report.clients
    ]
    return {
        "level": report.level,
        "since_ms": report.since_ms,
        "clients": clients,
        "gaps": list(report.gaps),
    }
