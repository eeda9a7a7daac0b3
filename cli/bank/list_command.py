"""The `tallystick bank list` command: the member banks, and the scheme operator's overview."""

import os
import re
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Final, Literal, TypeVar

import typer
from msgspec.structs import astuple

from tallystick.cli.bank.output import build_bank_document, summarize_recovery
from tallystick.cli.wallet_support.options import Force, Json, LedgerReader
from tallystick.cli.wallet_support.output import show_json, show_result, show_table
from tallystick.cli.wallet_support.wallet_factory import WalletOptions
from tallystick.common.path_checks import path_exists
from tallystick.network.wire.money import format_amount
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.bank_changes import BankStanding
from tallystick.wallet.core.display_text import escape_controls
from tallystick.wallet.errors import BadFile, Denied, WalletError
from tallystick.wallet.history.bank_overview import NetworkOverview

T = TypeVar("T")

_OPERATOR_TOKEN: Final = Path("tokens/operator.jwt")
_SCOPE_HINT: Final = (
    "If you operate the scheme, pass --as books to use the token of your own books service."
)


def list_banks(
    *,
    day: Annotated[
        str | None, typer.Option(metavar="YYYY-MM-DD", help="The day to report. Default: today.")
    ] = None,
    month: Annotated[
        str | None, typer.Option(metavar="YYYY-MM", help="The month to report, as for billing.")
    ] = None,
    out: Annotated[
        Path | None, typer.Option("--out", "-o", help="Save the overview to a .csv or .xlsx file.")
    ] = None,
    decimal: Annotated[
        Literal["comma", "point"] | None,
        typer.Option(
            help="Format the CSV file for a spreadsheet that uses this decimal separator."
        ),
    ] = None,
    force: Force = False,
    reader: LedgerReader,
    json: Json = False,
) -> None:
    """List the banks. The scheme's operator also sees who is offline, short of liquidity or slow,
    and what to bill.

    Each bank's current status is verified by proofs. The overview comes from the books service,
    and needs the scope read:all. Without --token-file, it also tries the folder's
    tokens/operator.jwt.
    """
    period = _select_period(day, month)
    if not reader.name:  # a test network's folder belongs to no party
        reader = _use_operator_token(reader)
    if decimal and (out is None or out.suffix.lower() != ".csv"):
        raise typer.BadParameter("--decimal requires --out FILE.csv")
    if out is not None:
        _check_output_file(out, force)
        _run_as_operator(reader, lambda wallet: wallet.books.save_overview(period, out, decimal))
        show_result(json, {"file": str(out)}, f"Saved {out}.")
        return

    banks = reader.run(lambda wallet: wallet.list_bank_standings(), key=False)
    overview = _fetch_overview(reader, period)
    if json:
        document: dict[str, Any] = {"banks": list(map(build_bank_document, banks))}
        show_json(document if overview is None else document | {"overview": overview})
    elif overview is not None and overview.has_ended:
        _show_past_statuses(overview)
        _show_overview(overview)
    else:
        _show_standings(banks)
        if overview is not None:
            _show_overview(overview)
    if overview is not None and overview.incomplete:
        reason = escape_controls(overview.incomplete)
        typer.echo(f"No billing figures or times for {overview.period}. {reason}", err=True)
        raise typer.Exit(1 if period else 0)


def _select_period(day: str | None, month: str | None) -> str | None:
    if day is not None and month is not None:
        raise typer.BadParameter("pass either --day or --month, not both")
    if day is not None and not re.fullmatch(r"\d{4}-\d\d-\d\d", day):
        raise typer.BadParameter("--day must be a date such as 2026-12-23")
    if month is not None and not re.fullmatch(r"\d{4}-\d\d", month):
        raise typer.BadParameter("--month must be a month such as 2026-12")
    return day or month


def _check_output_file(path: Path, force: bool) -> None:
    if path.suffix.lower() not in (".csv", ".xlsx"):
        raise typer.BadParameter("--out must end in .csv or .xlsx")
    if path_exists(path) and not force:
        raise BadFile(f"{path} already exists", hint="Pass --force to overwrite it.")


def _use_operator_token(reader: WalletOptions) -> WalletOptions:
    """Return the options with the folder's operator token, unless the user has chosen a token."""
    path = reader.folder / _OPERATOR_TOKEN
    is_usable = reader.token_file is None and os.access(path, os.R_OK)
    return replace(reader, token_file=path) if is_usable else reader


def _run_as_operator(reader: WalletOptions, request: Callable[[Wallet], Awaitable[T]]) -> T:
    """Send a request with the user's token, or else with the folder's operator token."""
    if (operator := _use_operator_token(reader)) is not reader:
        with suppress(Denied):
            return reader.run(request, key=False)
    try:
        return operator.run(request, key=False)
    except Denied as error:
        if error.code == "FORBIDDEN":
            error.hint = _SCOPE_HINT
        raise


def _fetch_overview(reader: WalletOptions, period: str | None) -> NetworkOverview | None:
    """Return the overview. If the user has named no period, say why it is unavailable."""
    try:
        return _run_as_operator(reader, lambda wallet: wallet.books.fetch_overview(period))
    except WalletError as error:
        if period:
            raise
        typer.echo(
            escape_controls(f"No overview: {error.message.rstrip('.')}. {error.hint}"), err=True
        )
        return None


def _show_standings(banks: Sequence[BankStanding]) -> None:
    rows = [(bank.id, bank.name, bank.status, summarize_recovery(bank)) for bank in banks]
    show_table(("id", "name", "status", "key recovery"), rows)


def _show_past_statuses(overview: NetworkOverview) -> None:
    typer.echo(f"Status at the end of {overview.period}")
    rows = [(bank.id, bank.name, bank.status) for bank in overview.banks]
    show_table(("id", "name", "status"), rows)


def _show_overview(overview: NetworkOverview) -> None:
    period = overview.period if overview.has_ended else f"{overview.period} so far"
    typer.echo(f"\nGateways, and the time to settle instant payments received in {period}")
    show_table(("bank", "gateway", "received", "median", "95%"), list(_iter_speed_rows(overview)))
    typer.echo("Offers that were not answered in time are not counted.")
    if not overview.has_ended and all(bank.gateway == "unknown" for bank in overview.banks):
        typer.echo(
            "The books service lacks the latest directory. Copy the governor's directory.json into "
            "your folder. The service then gets later ones from the gateways."
        )
    typer.echo(f"\nLiquidity {f'at the end of {period}' if overview.has_ended else 'now'}")
    columns = "bank", "asset", "available", "queued", "short by"
    show_table(columns, list(_iter_liquidity_rows(overview)))
    if not overview.incomplete:
        typer.echo(f"\nTo bill for {period}")
        show_table(("bank", "asset", "kind", "count", "amount"), list(_iter_billing_rows(overview)))


def _iter_speed_rows(overview: NetworkOverview) -> Iterator[Sequence[object]]:
    for bank in overview.banks:
        if (times := bank.instant_times) is None:
            yield bank.name, bank.gateway, "" if overview.incomplete else 0, "", ""
        else:
            seconds = (f"{time_ms / 1_000:.1f} s" for time_ms in (times.median_ms, times.p95_ms))
            yield bank.name, bank.gateway, times.count, *seconds


def _iter_liquidity_rows(overview: NetworkOverview) -> Iterator[Sequence[object]]:
    for bank in overview.banks:
        for asset in bank.assets:
            amounts = asset.available_minor, asset.queued_minor, asset.shortfall_minor
            yield bank.name, asset.asset, *(_format(minor, asset.exponent) for minor in amounts)


def _iter_billing_rows(overview: NetworkOverview) -> Iterator[Sequence[object]]:
    for bank in overview.banks:
        for asset in bank.assets:
            if (billing := asset.billing) is None:
                continue
            for kind, total in zip(billing.__struct_fields__, astuple(billing), strict=True):
                if total.count:
                    amount = _format(total.amount_minor, asset.exponent)
                    yield bank.name, asset.asset, kind, total.count, amount


def _format(minor: str | None, exponent: int) -> str:
    return "" if minor is None else f"{Decimal(format_amount(int(minor), exponent)):,f}"
