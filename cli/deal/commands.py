"""The `tallystick deal` commands, for delivery versus payment and payment versus payment."""

from contextlib import suppress
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from tallystick.cli.command_groups import top_level_group
from tallystick.cli.wallet_support.instruction_output import build_leg_document, format_leg
from tallystick.cli.wallet_support.options import TIMEOUT_S, Force, Holder, Json, Payer, Timeout
from tallystick.cli.wallet_support.outcome_output import YES_NO, build_outcome_document
from tallystick.cli.wallet_support.output import (
    EXIT_NOT_FINAL,
    EXIT_OK,
    EXIT_REJECTED,
    Finished,
    confirm_or_exit,
    is_interactive,
    show_json,
    show_pairs,
    show_result,
)
from tallystick.cli.wallet_support.submission import send_and_report
from tallystick.cli.wallet_support.text_arguments import read_text_or_file
from tallystick.common.atomic_files import write_output
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.deal import Deal, LegTerms
from tallystick.wallet.core.deal_status import DealStatus
from tallystick.wallet.core.display_text import escape_controls, format_timestamp
from tallystick.wallet.core.outcomes import Outcome
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import NotSent, WalletError
from tallystick.wallet.tabular.date_parser import parse_datetime

app = top_level_group("deal")

EXIT_CODES: Final = {"settled": EXIT_OK, "cancelled": EXIT_REJECTED, "expired": EXIT_REJECTED}

DealText = Annotated[str, typer.Argument(metavar="DEAL", help="The terms, as text or a file.")]


@app.command()
def new(
    name: Annotated[str, typer.Argument(help="Reference that both sides use, such as a trade id.")],
    leg: Annotated[
        list[str],
        typer.Option(
            metavar='"PAYER PAYEE AMOUNT ASSET"',
            help="One leg, with accounts as 40 hex digits. Repeat for each leg.",
        ),
    ],
    settle_by: Annotated[
        str,
        typer.Option(
            metavar="TIME",
            help="Deadline with its time zone, such as 2027-01-04T16:00Z or 2027-01-04T17:00+01:00.",
        ),
    ],
    out: Annotated[
        Path | None, typer.Option("--out", "-o", help="Save the terms to this file.")
    ] = None,
    force: Force = False,
    json: Json = False,
) -> None:
    """Generate the terms of a deal as text that both sides can use. Nothing is signed or sent."""
    deal = Deal(name, [_parse_leg(leg_spec) for leg_spec in leg], _parse_time(settle_by))
    if out is not None:
        write_output(out, f"{deal}\n".encode(), replace=force)
    show_result(json, _build_deal_document(deal), str(deal))


@app.command()
def show(deal: DealText, json: Json = False) -> None:
    """Show the terms of a deal, without contacting the network."""
    terms = _read_deal(deal)
    show_result(json, _build_deal_document(terms), _describe_deal(terms))


@app.command()
def compare(
    ours: Annotated[str, typer.Argument(help="Your terms, as text or a file.")],
    theirs: Annotated[str, typer.Argument(help="The counterparty's terms, as text or a file.")],
    json: Json = False,
) -> None:
    """Show the differences between two sets of deal terms. Exits with 1 if the terms differ."""
    differences = _read_deal(ours).differences(_read_deal(theirs))
    text = "\n".join(map(escape_controls, differences)) or "the terms match"
    show_result(json, {"match": not differences, "differences": differences}, text)
    raise Finished(EXIT_REJECTED if differences else EXIT_OK)


@app.command()
def commit(
    deal: DealText,
    again: Annotated[
        bool, typer.Option("--again", help="Commit even if these terms were cancelled earlier.")
    ] = False,
    yes: Annotated[
        bool, typer.Option("--yes", help="Commit without confirming the terms.")
    ] = False,
    *,
    payer: Payer,
    timeout: Timeout = TIMEOUT_S,
    json: Json = False,
) -> None:
    """Commit your side of a deal. The deal settles once both sides commit to the same terms.

    Rerunning the command does not commit twice. The exit codes are the same as for `tallystick
    pay`. Exit code 3 means that your funds are reserved and the counterparty has not committed yet.
    """

    async def commit_deal(wallet: Wallet) -> Outcome:
        terms = _read_deal(deal)
        can_skip_prompt = json or yes or payer.approvals
        if not can_skip_prompt and is_interactive():
            typer.echo(_describe_deal(terms), err=True)
            confirm_or_exit(f"Commit as {wallet.account.hex()}?")
        outcome = await wallet.commit(terms, again=again, timeout_s=timeout)
        if getattr(outcome, "reason", None) is RejectReason.TERMS_DIFFER:
            with suppress(WalletError):  # The outcome's own advice names `deal status`.
                deal_status = await wallet.deal_status(terms, timeout_s=timeout)
                for difference in deal_status.differences:
                    typer.echo(f"differs: {escape_controls(difference)}", err=True)
        return outcome

    send_and_report(payer, commit_deal, json)


@app.command()
def cancel(
    deal: DealText,
    *,
    again: Annotated[
        bool, typer.Option("--again", help="Cancel even if a deal with these terms ended before.")
    ] = False,
    payer: Payer,
    timeout: Timeout = TIMEOUT_S,
    json: Json = False,
) -> None:
    """Withdraw your side of a deal before the counterparty commits.

    Rerunning the command with the same terms shows the original result. If you cancelled a deal and
    then committed to the same terms again, pass --again to cancel the new commitment.
    """

    async def cancel_deal(wallet: Wallet) -> Outcome:
        return await wallet.cancel_deal(_read_deal(deal), again=again, timeout_s=timeout)

    send_and_report(payer, cancel_deal, json)


@app.command()
def status(
    deal: DealText, *, holder: Holder, timeout: Timeout = TIMEOUT_S, json: Json = False
) -> None:
    """Show the state of a deal, and how your terms differ from the committed ones.

    \b
    Exit codes:
      0 settled
      1 cancelled or expired
      3 open, awaiting one side, or mismatched
    """

    async def fetch_status(wallet: Wallet) -> tuple[DealStatus, Terms]:
        return await wallet.deal_status(_read_deal(deal), timeout_s=timeout), wallet.terms

    deal_status, terms = holder.run_for_account(fetch_status)
    if json:
        outcome = deal_status.outcome
        document = {
            "state": deal_status.state,
            "paid": deal_status.paid,
            "reserved": deal_status.reserved,
            "differences": deal_status.differences,
            "outcome": None if outcome is None else build_outcome_document(outcome, terms),
        }
        show_json(document)
    else:
        typer.secho(deal_status.state.value, bold=True)
        show_pairs({"paid": YES_NO[deal_status.paid], "reserved": YES_NO[deal_status.reserved]})
        for difference in deal_status.differences:
            typer.echo(escape_controls(difference))
        if deal_status.outcome is not None:
            typer.echo(f"your side: {deal_status.outcome}")
    raise Finished(EXIT_CODES.get(deal_status.state, EXIT_NOT_FINAL))


@app.command("list")
def list_(
    awaiting_me: Annotated[
        bool, typer.Option("--awaiting-me", help="List only deals that you have yet to commit to.")
    ] = False,
    *,
    holder: Holder,
    json: Json = False,
) -> None:
    """List your deals to which only one side has committed, oldest first.

    Each deal is verified against its receipt. Any account can propose a deal to you, so compare the
    terms with your own records.
    """

    pending_deals = holder.run_for_account(partial(Wallet.pending_deals, awaiting_me=awaiting_me))
    if json:
        deals = [
            _build_deal_document(entry.deal)
            | {"committed": entry.committed.hex(), "awaiting": entry.awaiting.hex()}
            for entry in pending_deals
        ]
        show_json({"deals": deals})
        return
    if not pending_deals:
        typer.echo("no pending deals")
    for entry in pending_deals:
        typer.secho(f"awaiting {entry.awaiting.hex()}", bold=True)
        typer.echo(f"{_describe_deal(entry.deal)}\n{entry.deal}")


def _read_deal(text_or_path: str) -> Deal:
    return Deal.read(read_text_or_file(text_or_path))


def _parse_leg(text: str) -> LegTerms:
    match text.split():
        case [payer, payee, amount, asset]:
            return payer, payee, amount, asset
    detail = f'--leg must be "PAYER PAYEE AMOUNT ASSET", in quotes, not {text!r}'
    raise NotSent(RejectReason.BAD_FIELD, detail)


def _parse_time(text: str) -> datetime:
    """Parse a date and time. The zone is required, because the two sides may be in different
    ones.
    """
    with suppress(Refused):
        if (deadline := parse_datetime(text)).tzinfo is not None:
            return deadline
    detail = f"--settle-by must be a time with its zone, such as 2027-01-04T16:00Z, not {text!r}"
    raise NotSent(RejectReason.BAD_FIELD, detail)


def _build_deal_document(deal: Deal) -> dict[str, Any]:
    return {
        "deal": str(deal),
        "name": deal.name,
        "settle_by_ms": deal.settle_by_ms,
        "legs": [build_leg_document(leg) for leg in deal.legs],
    }


def _describe_deal(deal: Deal) -> str:
    heading = (
        f"deal {escape_controls(deal.name)}, to settle by {format_timestamp(deal.settle_by_ms)}"
    )
    return "\n".join((heading, *(f"  {format_leg(build_leg_document(leg))}" for leg in deal.legs)))
