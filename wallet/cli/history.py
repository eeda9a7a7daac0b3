"""`tallystick account history`, `account statement` and `watch`: what came in, what went out, and what is coming."""

import asyncio
import sys
from collections.abc import Sequence
from contextlib import aclosing
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from tallystick.common.atomic_files import write_output
from tallystick.wallet.cli.accounts import Which
from tallystick.wallet.cli.option_groups import grouped
from tallystick.wallet.cli.options import Force, Holder, Json
from tallystick.wallet.cli.output import harmless, moment, show_json, show_table, telling
from tallystick.wallet.errors import NotAccepted, NotFound

if TYPE_CHECKING:
    from tallystick.network.proofs.statement_file import ProvenStatement
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.history.entries import Entry, Statement

Asset = Annotated[str | None, typer.Option("--asset", help="Such as USD; default: all.")]
PROOFS_S = 2.0
"""Between two questions whether proofs have been made."""
LAG_S = 10
"""The books of a network that runs are a second behind at most."""

TOTALS = ("asset", "opening", "came_in", "went_out", "closing", "payments")

Since = Annotated[
    str | None, typer.Option("--since", help="A day such as 2026-12-24, or a time on it.")
]
Until = Annotated[
    str | None, typer.Option("--until", help="The same; this moment itself is left out.")
]


@grouped
def history(
    which: Which = "",
    *,
    limit: Annotated[int, typer.Option(min=1, max=100_000, help="Lines at most.")] = 20,
    asset: Asset = None,
    since: Since = None,
    until: Until = None,
    counterparty: Annotated[
        str | None,
        typer.Option("--with", metavar="WHOM", help="Only payments with this account or bank."),
    ] = None,
    payment_id: Annotated[
        str | None, typer.Option("--id", help="Only this one: hex, UETR or reference.")
    ] = None,
    status: Annotated[
        str | None, typer.Option("--status", help="Only settled, rejected or expired ones.")
    ] = None,
    holder: Holder,
    json: Json = False,
) -> None:
    """What came into an account and went out, the newest first, with the balance after each payment and why one did not settle.

    An amount in brackets did not move.
    """

    async def call(wallet: "Wallet") -> "list[Entry]":
        entries = await wallet.history(
            limit=limit,
            asset=asset,
            since=since,
            until=until,
            counterparty=counterparty,
            id=payment_id,
            status=status,
        )
        _tell_lag(wallet)
        return entries

    who = replace(holder, account=which or holder.account)
    with telling(json):
        entries = who.run(call, key=not who.account)
        if json:
            show_json({"entries": [document_of(each) for each in entries]})
        else:
            _show(entries)


@grouped
def statement(
    period: Annotated[
        str, typer.Argument(help="A day, a month or a year: 2026-12-24, 2026-12, 2026.")
    ],
    which: Which = "",
    *,
    out: Annotated[
        Path | None,
        typer.Option(
            "--out", "-o", help="Save every line: .xlsx for people; .csv, .json or .jsonl."
        ),
    ] = None,
    decimal: Annotated[
        Literal["comma", "point"] | None,
        typer.Option(help="Write the CSV file for a spreadsheet with this decimal sign."),
    ] = None,
    force: Force = False,
    proven: Annotated[
        bool,
        typer.Option(
            "--proven",
            help="Save it with proofs: `receipt verify` checks it offline, and shows what was left out.",
        ),
    ] = False,
    asset: Asset = None,
    holder: Holder,
    json: Json = False,
) -> None:
    """What an account had, got, paid and has left over a period, for each asset; with --out, every payment of it."""

    if proven and out is None:
        raise typer.BadParameter("--proven needs --out FILE")
    if decimal and (proven or out is None or out.suffix.lower() != ".csv"):
        raise typer.BadParameter("--decimal goes with --out FILE.csv")

    async def call(wallet: "Wallet") -> "Statement | int":
        if out is None:
            found = await wallet.statement(period, asset=asset)
            _tell_lag(wallet)
            return found
        if proven:
            return await _save_proven(wallet, period, out)
        wanted = {"period": period, "asset": asset, "decimal": decimal}
        return await wallet.books.save(wallet.account, wanted, out)

    who = replace(holder, account=which or holder.account)
    with telling(json):
        if out is not None and out.exists() and not force:
            raise FileExistsError(17, "File exists", str(out))
        found = who.run(call, key=not who.account)
        if isinstance(found, int):
            if json:
                show_json({"file": str(out), "bytes": found})
            else:
                typer.echo(f"{out}: {found:,} bytes")
            return
        totals = [{name: str(getattr(each, name)) for name in TOTALS} for each in found.totals]
        if json:
            entries = [document_of(each) for each in found.entries]
            show_json({"account": found.account.hex(), "totals": totals, "entries": entries})
        else:
            show_table(TOTALS, [tuple(each.values()) for each in totals])


def _tell_lag(wallet: "Wallet") -> None:
    """Warn on standard error if the newest payments may be missing."""
    behind_s = (wallet.now_ms() - wallet.books.known_ms) // 1_000
    if behind_s > LAG_S:
        known = moment(wallet.books.known_ms)[:19]
        typer.secho(
            f"warning: the books know payments up to {known} UTC, {behind_s:,} s ago: newer ones are missing here",
            fg="yellow",
            err=True,
        )


async def _save_proven(wallet: "Wallet", period: str, out: Path) -> int:
    """Save the statement with its proofs. If the books have kept none, `NotFound`, and they keep them from now on."""
    from tallystick.network.proofs.statement_file import statement_to_bytes

    try:
        content = statement_to_bytes(await wallet.proven_statement(period))
    except NotFound:
        try:
            await wallet.keep_proofs(period=period)
        except NotAccepted as refused:
            await wallet.keep_proofs()
            hint = (
                "From now on the books keep them, twice a day: ask again when the period is over."
            )
            raise NotFound(f"There are no proofs yet: {refused.detail}", hint=hint) from None
        content = statement_to_bytes(await _made(wallet, period))
    write_output(out, content, replace=True)
    return len(content)


async def _made(wallet: "Wallet", period: str) -> "ProvenStatement":
    """The statement, once the books have made its proofs: they execute the blocks of that time again."""
    typer.echo("the books make the proofs of that time; Ctrl-C leaves them to it", err=True)
    while True:
        await asyncio.sleep(PROOFS_S)
        try:
            return await wallet.proven_statement(period)
        except NotFound:
            await wallet.keep_proofs(period=period)  # says so if there can be none


def _show(entries: "Sequence[Entry]") -> None:
    if not entries:
        typer.echo("no payments", err=True)
        return
    rows = [
        (
            moment(each.time_ms)[:16],
            each.moved or (each.amount if each.status == "settled" else f"({each.amount})"),
            each.asset,
            each.balance,
            _whom(each),
            _note(each),
        )
        for each in entries
    ]
    show_table(("time (UTC)", "amount", "asset", "balance", "with", ""), rows)
    said = {each.advice for each in entries if each.advice}
    for advice in sorted(said):
        typer.echo(f"hint:  {harmless(advice)}", err=True)


def _whom(entry: "Entry") -> str:
    """Return the counterparty's bank and the beginning of its account; --json has it whole."""
    if entry.counterparty is None:
        return "" if entry.status == "unknown" else "issued"
    return f"{entry.bank[:12]} {entry.counterparty.hex()[:6]}…"


def _note(entry: "Entry") -> str:
    """Return the payment's reference or the beginning of its id, and why it did not settle."""
    if entry.status != "settled":
        why = f"{entry.status} {entry.reason or ''}".strip()
        if entry.status in ("rejected", "expired") and entry.moved > 0:
            why += ", reserved funds returned"
        return f"{why}: {entry.reference}" if entry.reference else why
    if entry.refunds:
        return f"refund of {entry.refunds}"
    return entry.reference or entry.order or f"id {entry.id.hex()[:8]}…"


@grouped
def watch(
    which: Which = "",
    *,
    after: Annotated[
        str | None,
        typer.Option("--after", metavar="PLACE", help="Begin behind a payment's place, not now."),
    ] = None,
    holder: Holder,
    json: Json = False,
) -> None:
    """Show each payment of an account as soon as it is final, until Ctrl-C. With --json, one document a line."""

    async def call(wallet: "Wallet") -> None:
        if sys.stderr.isatty():
            typer.echo(f"waiting for payments of {wallet.account.hex()}; Ctrl-C ends it", err=True)
        async with aclosing(wallet.books.events(wallet.account, after)) as events:
            async for each in events:
                typer.echo(line_of(each, json))
                sys.stdout.flush()
                if getattr(sys.stdout, "lost", None) is not None:
                    return  # nobody reads any more

    who = replace(holder, account=which or holder.account)
    with telling(json):
        who.run(call, key=not who.account)


def line_of(entry: "Entry", json: bool) -> str:
    """Return what `watch` prints of one payment."""
    import msgspec

    if json:
        return msgspec.json.encode(document_of(entry)).decode()
    return f"{moment(entry.time_ms)[:19]}  {harmless(entry)}"


def document_of(entry: "Entry") -> dict[str, Any]:
    """One line as JSON; amounts are decimal text."""
    return {
        "place": entry.place,
        "time_ms": entry.time_ms,
        "account": entry.account.hex(),
        "counterparty": None if entry.counterparty is None else entry.counterparty.hex(),
        "bank": entry.bank,
        "asset": entry.asset,
        "amount": str(entry.amount),
        "moved": str(entry.moved),
        "balance": str(entry.balance),
        "status": entry.status,
        "reason": entry.reason,
        "advice": entry.advice,
        "id": entry.id.hex(),
        "reference": entry.reference,
        "request": entry.request.hex() or None,
        "refunds": entry.refunds or None,
    }
