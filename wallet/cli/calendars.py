"""The `tallystick calendar` commands, which show, set and extend an asset's business days."""

from collections.abc import Sequence
from datetime import date, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions.queues import BusinessDay, date_of
from tallystick.wallet.cli.governance import confirm_signing
from tallystick.wallet.cli.option_groups import Group, grouped
from tallystick.wallet.cli.options import Json, Reader
from tallystick.wallet.cli.output import reporting_errors, show_json
from tallystick.wallet.cli.queue_output import day_document, day_lines, local_time
from tallystick.wallet.cli.submission import Sender, Sending
from tallystick.wallet.core.calendar_plan import OpeningHours, business_days, zone_named
from tallystick.wallet.errors import BadFile
from tallystick.wallet.tabular.typed_times import DATE, date_in, duration_in

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.outcomes import Outcome

app = typer.Typer(no_args_is_help=True, help="Show, set and extend an asset's business days.")

HOLIDAYS_BYTES_MAX: Final = 1024 * 1024
"""Maximum size of a holiday file. Decades of holidays take a few kilobytes."""

Asset = Annotated[str, typer.Argument(help="Asset code, such as USD.")]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Show the result, and sign nothing.")]
Yes = Annotated[bool, typer.Option("--yes", help="Skip the confirmation prompt.")]


def _hours(
    zone: Annotated[str, typer.Option(help="Time zone of the hours, such as Europe/Berlin.")],
    opens: Annotated[str, typer.Option(metavar="TIME", help="Opening, such as 07:00.")],
    closes: Annotated[str, typer.Option(metavar="TIME", help="Close, such as 18:00 or 6pm.")],
    customer_cutoff: Annotated[
        str, typer.Option(metavar="TIME", help="Defaults to the interbank cut-off.")
    ] = "",
    interbank_cutoff: Annotated[
        str, typer.Option(metavar="TIME", help="Defaults to the close.")
    ] = "",
    opens_day_before: Annotated[
        bool, typer.Option("--opens-day-before", help="Open on the previous calendar day.")
    ] = False,
    weekend: Annotated[str, typer.Option(help="Closed weekdays, or `none`.")] = "Sat,Sun",
) -> OpeningHours:
    closed = [each for each in weekend.replace(",", " ").split() if each.casefold() != "none"]
    return OpeningHours(
        zone, opens, closes, customer_cutoff, interbank_cutoff, opens_day_before, closed
    )


Hours = Annotated[OpeningHours, Group(_hours)]


@app.command()
@grouped
def show(
    asset: Asset,
    zone: Annotated[str, typer.Option(help="Time zone to show. Defaults to this machine's.")] = "",
    *,
    reader: Reader,
    json: Json = False,
) -> None:
    """Show the current phase and the coming business days, verified by a proof."""
    with reporting_errors(json):
        where = zone_named(zone) if zone else None
        found = reader.run(lambda wallet: wallet.calendar(asset), key=False)
        today = None if found.today is None else date_of(found.today.date).isoformat()
        if json:
            place = {"asset": asset, "height": found.height, "time_ms": found.time_ms}
            state = {"phase": found.phase.value, "business_date": today}
            show_json(place | state | {"days": list(map(day_document, found.days))})
            return
        phase = found.phase.value.replace("_", " ").replace("cutoff", "cut-off")
        state_text = f"{phase}, business date {today}" if today else "settles around the clock"
        typer.secho(f"{asset}: {state_text}, as of block {found.height}", bold=True)
        if found.days:
            typer.echo("\n".join(day_lines(found.days, where)))


@app.command("set")
@grouped
def set_(
    asset: Asset,
    hours: Hours,
    first: Annotated[
        str,
        typer.Option("--from", metavar="DATE", help="Default: the first date that has not opened."),
    ] = "",
    last: Annotated[
        str, typer.Option("--until", metavar="DATE", help="Default: after 128 business days.")
    ] = "",
    holiday: Annotated[
        list[str] | None, typer.Option(metavar="DATE", help="A holiday. Can be repeated.")
    ] = None,
    holidays: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE", help="Text, CSV or spreadsheet file with one holiday per row."
        ),
    ] = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    *,
    sender: Sending,
) -> None:
    """Generate business days from local opening hours, show them, and sign them.

    They replace all days that have not opened. The asset's issuer or the governor must sign.
    """

    async def call(wallet: "Wallet") -> "Outcome":
        closed = sorted(
            {*map(date_in, holiday or ()), *(_holidays_in(holidays) if holidays else ())}
        )
        zone, current = zone_named(hours.zone), await wallet.calendar(asset)
        opened = (day for day in current.record.days if day.open_ms <= current.time_ms)
        unopened = [date_of(day.date) + timedelta(days=1) for day in opened]
        begin = (
            date_in(first) if first else max([local_time(current.time_ms, zone).date(), *unopened])
        )
        days = business_days(hours, begin, last or None, closed)
        end = date_of(days[-1].date)
        lines = [
            f"{len(days)} business days for {asset}, in {zone.key} time:",
            *day_lines(days, zone),
            f"Holidays: {', '.join(str(day) for day in closed if begin <= day <= end) or 'none'}.",
            f"Unless you renew the calendar, {asset} settles around the clock after {end}.",
        ]
        return await _show_and_sign(wallet, sender, asset, days, lines, dry_run, yes)

    sender.send(call)


@app.command()
@grouped
def clear(asset: Asset, dry_run: DryRun = False, yes: Yes = False, *, sender: Sending) -> None:
    """Remove the business days that have not opened, so that the asset settles around the clock."""
    lines = [f"{asset} will settle around the clock after the current business day."]
    sender.send(lambda wallet: _show_and_sign(wallet, sender, asset, (), lines, dry_run, yes))


@app.command()
@grouped
def extend(
    asset: Asset,
    by: Annotated[str, typer.Option(metavar="DURATION", help="Time to add, such as 90m or 2h.")],
    day: Annotated[
        str, typer.Option("--date", metavar="DATE", help="Default: the current business date.")
    ] = "",
    interbank_only: Annotated[
        bool, typer.Option("--interbank-only", help="Leave the customer cut-off as it is.")
    ] = False,
    cosigner: Annotated[
        str | None,
        typer.Option(metavar="ACCOUNT", help="The operator who runs `approval endorse`."),
    ] = None,
    *,
    sender: Sending,
) -> None:
    """Prepare an extension of a business day, for two operators to sign.

    Requires --approvals FILE. Either two keys of the sending account sign the file, or one key
    signs it and the cosigner endorses it.
    """
    if sender.who.approvals is None:
        raise typer.BadParameter("an extension needs two operators: pass --approvals FILE")
    if (duration := duration_in(by)) is None:
        raise typer.BadParameter(f"--by must be a duration such as 90m or 2h, not {by!r}")

    async def call(wallet: "Wallet") -> "Outcome":
        planned = await wallet.plan_extension(
            asset,
            duration,
            day=date_in(day) if day else None,
            customers=not interbank_only,
            cosigner=cosigner,
            id=sender.id,
        )
        if cosigner is None and await wallet.needs_cosigner(planned):
            raise BadFile(
                "an extension needs two operators, but the sending account counts as one",
                hint="Name a second operator with --cosigner ACCOUNT.",
            )
        return await wallet.send(wallet.sign(planned))

    sender.send(call)


async def _show_and_sign(
    wallet: "Wallet",
    sender: Sender,
    asset: str,
    days: Sequence[BusinessDay],
    lines: Sequence[str],
    dry_run: bool,
    yes: bool,
) -> "Outcome":
    planned = await wallet.plan_calendar(asset, days, id=sender.id)
    if dry_run and sender.json:
        show_json({"dry_run": True, "asset": asset, "days": list(map(day_document, days))})
        raise typer.Exit
    typer.echo("\n".join(lines), err=sender.json)
    if dry_run:
        typer.echo("This was a dry run: nothing was signed or sent.")
        raise typer.Exit
    if not yes and sender.who.approvals is None:
        confirm_signing()
    return await wallet.set_calendar(planned, timeout_s=sender.timeout_s)


def _holidays_in(file: Path) -> set[date]:
    """Read one date from each row. Only the rows above the first date may lack one."""
    from tallystick.wallet.core.payment_table import tables_in
    from tallystick.wallet.transport.network_file import read_bounded

    content = read_bounded(file, HOLIDAYS_BYTES_MAX + 1)
    if len(content) > HOLIDAYS_BYTES_MAX:
        raise BadFile(f"{file} is larger than 1 MB", hint="Pass a file with one holiday per row.")
    tables, found = tables_in(content), set[date]()
    # The tables of a text file are readings of the same lines with different separators.
    for table in [each for each in tables if each.is_grid] or [
        min(tables, key=lambda each: sum(bool(row.fault) for row in each.rows()))
    ]:
        has_begun = False
        for row in table.rows():
            text = " ".join(row.cells).strip()
            if text.startswith("#") or not (has_begun or row.fault or DATE.search(text)):
                continue
            try:
                found.add(date_in(text))
            except Refused as refused:
                raise BadFile(f"{file}, row {row.number}: {row.fault or refused.detail}") from None
            has_begun = True
    if not found:
        raise BadFile(f"{file} contains no dates", hint="Write one per row, such as 2027-12-24.")
    return found
