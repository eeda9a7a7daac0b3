"""The `tallystick pay` command, which sends a single payment, pays a payment request, or pays a
payment file.
"""

import os
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Annotated, Literal

import typer

from tallystick.cli.pay.payment_file.options import FileOptions
from tallystick.cli.wallet_support.bank_payee import is_bank_name, resolve_creditor
from tallystick.cli.wallet_support.options import (
    TIMEOUT_S,
    Amount,
    Asset,
    Json,
    Payer,
    ReviewDays,
    Timeout,
)
from tallystick.cli.wallet_support.output import confirm_or_exit, is_interactive
from tallystick.cli.wallet_support.reference_upload import pay_with_reference
from tallystick.cli.wallet_support.sent_record import SENT_RECORD
from tallystick.cli.wallet_support.submission import (
    Sender,
    id_or_random,
    rerun_hint,
    send_and_report,
)
from tallystick.cli.wallet_support.text_arguments import read_text_or_file
from tallystick.cli.wallet_support.wallet_factory import WalletOptions
from tallystick.network.card_numbers import refuse_card_numbers
from tallystick.wallet.argument_checks import convert_refusals
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Outcome
from tallystick.wallet.core.payment_request import PaymentRequest, amount_to_pay
from tallystick.wallet.errors import WalletError
from tallystick.wallet.payment_files.journal import Journal
from tallystick.wallet.payment_requests.request_payer import verify_unless_paid


def pay(
    creditor: Annotated[
        str,
        typer.Argument(
            help="Payee's account (40 hex digits), bank:NAME, a bank's file, or a payment request as "
            "text, a link or a file."
        ),
    ] = "",
    amount: Amount = "",
    asset: Asset = "",
    *,
    job: FileOptions,
    id_: Annotated[
        str,
        typer.Option(
            "--id", help="Idempotency key: hex, UETR or reference. The same id is never paid twice."
        ),
    ] = "",
    valid_for: Annotated[
        int | None,
        typer.Option(
            min=1,
            help="Seconds within which the payment must be ordered. Defaults to 600, or the "
            "network's maximum if that is lower.",
        ),
    ] = None,
    keep: Annotated[
        Path | None,
        typer.Option(
            help="Append the signed transaction to this file before sending it. `receipt absent` "
            "needs it if the payment is lost."
        ),
    ] = None,
    allow_hold: Annotated[
        bool,
        typer.Option(
            "--allow-hold",
            help="If the payment violates an AML rule, hold it for manual review by the payer's "
            "bank, with its funds reserved.",
        ),
    ] = False,
    review_days: ReviewDays = None,
    wait: Annotated[
        Literal["received", "accepted", "final"], typer.Option(help="Stage to wait for.")
    ] = "final",
    yes: Annotated[
        bool, typer.Option("--yes", help="Pay a payment request without confirming the payee.")
    ] = False,
    again: Annotated[
        bool,
        typer.Option(
            "--again",
            help="Pay a request even if its last payment was voided or cancelled, or resubmit a "
            "declined file for approval.",
        ),
    ] = False,
    payer: Payer,
    timeout: Timeout = None,
    json: Json = False,
) -> None:
    """Send a payment and verify its receipt.

    \b
      tallystick pay CREDITOR AMOUNT ASSET --as bank-a
      tallystick pay TALLYSTICK:… --as bank-a
      tallystick pay --file payments.csv --batch payroll-2026-12 --as bank-a

    \b
    Exit codes:
      0 settled
      1 rejected or expired, with a receipt
      2 invalid command line or file; nothing was sent
      3 not final yet, or awaits approval: retry with the same id, never with a new one
      4 refused before ordering: there is no receipt
      5 no node could be reached
      6 a node returned an invalid proof
      130 interrupted before anything was sent
    """
    review_time = None if review_days is None else timedelta(days=review_days)
    if again and job is None and not _is_payment_request(creditor, asset):
        raise typer.BadParameter(
            "--again applies only to a payment request or a file; use a new --id"
        )
    if job is not None:
        if creditor or amount or asset or id_ or payer.approvals or review_time:
            raise typer.BadParameter(
                "--file cannot be combined with CREDITOR, AMOUNT, ASSET, --id, --approvals or "
                "--review-days"
            )
        if keep or wait != "final":
            raise typer.BadParameter(
                "--keep and --wait do not apply to --file, which has its own journal; remove them"
            )
        from tallystick.cli.pay.payment_file.command import pay_file, preview_file

        job = replace(
            job, valid_for_s=valid_for, timeout_s=timeout, allow_hold=allow_hold, again=again
        )
        (preview_file if job.dry_run else pay_file)(payer, job, json)
        return
    if _is_payment_request(creditor, asset):
        if asset or keep or valid_for or wait != "final":
            raise typer.BadParameter(
                "a payment request cannot be combined with ASSET, --keep, --valid-for or --wait"
            )
        should_ask = not yes
        _pay_request(
            payer, creditor, amount, id_, timeout, json, should_ask, allow_hold, review_time, again
        )
        return
    if not (creditor and amount and asset):
        raise typer.BadParameter("specify CREDITOR, AMOUNT and ASSET, or --file")
    sender = Sender(payer, id_or_random(id_), TIMEOUT_S if timeout is None else timeout, json)

    async def send_payment(wallet: Wallet) -> Outcome:
        with convert_refusals():
            refuse_card_numbers([id_], "a payment's id")
        journal = None if keep is None else Journal.open(keep, wallet.digester)
        if keep or valid_for:  # an approval has other bytes and a later deadline
            wallet.prepares_approvals = False
        payment = wallet.pay(
            await resolve_creditor(wallet, creditor),
            amount,
            asset,
            id=sender.id,
            valid_for_s=valid_for,
            wait=wait,
            timeout_s=sender.timeout_s,
            keep=None if journal is None else lambda signed: journal.record_signed([signed]),
            allow_hold=allow_hold,
            review_until=review_time,
        )
        return await pay_with_reference(wallet, payment, id_)

    sender.send(send_payment)


def _is_payment_request(creditor: str, asset: str) -> bool:
    """Return whether the first argument is a payment request's text or link, or a file that may
    contain one.
    """
    if is_bank_name(creditor):
        return False
    return ":" in creditor or "%3A" in creditor.upper() or (not asset and os.path.isfile(creditor))  # noqa: PTH113  # never raises


def _pay_request(
    options: WalletOptions,
    text: str,
    amount: str,
    id_: str,
    timeout: float | None,
    json: bool,
    should_confirm: bool,
    allow_hold: bool,
    review_period: timedelta | None,
    again: bool,
) -> None:
    """Pay a payment request.

    Rerunning the command retries after a rejection, and pays nothing if the request is already
    paid. For a reusable request, this holds only with the same `id_`.

    With `should_confirm`, prompt the user to confirm the payee, because a fraudster can have a
    valid payee credential in their own name.
    """

    async def send_payment(wallet: Wallet) -> Outcome:
        request = PaymentRequest.read(read_text_or_file(text))
        timeout_s = TIMEOUT_S if timeout is None else timeout
        earlier_outcome = await verify_unless_paid(wallet, request, id_ or None, timeout_s)
        if earlier_outcome is not None:
            return earlier_outcome
        payment_id = id_or_random(id_) if request.several else id_
        SENT_RECORD.rerun_hint = rerun_hint(payment_id if request.several else "")
        if not json:
            bank_name = wallet.banks.name_of(request.badge.bank)
            payee = f"to {request.name} ({bank_name}), for {request.reference}"
            for line in _describe_conditions(request, wallet):
                typer.echo(line, err=True)
            if should_confirm and is_interactive():
                amount_minor = amount_to_pay(request, amount or None, wallet.terms.exponents)
                amount_text = wallet.terms.text(amount_minor, request.asset)
                confirm_or_exit(f"Pay {amount_text} {request.asset} {payee}?")
            else:
                typer.echo(payee, err=True)
        try:
            return await wallet.pay_request(
                request,
                amount or None,
                id=payment_id or None,
                timeout_s=timeout_s,
                allow_hold=allow_hold,
                review_until=review_period,
                again=again,
            )
        except WalletError as error:
            if error.reference is not None:  # the attempt's id cannot be passed as --id
                error.hint = f"{error.hint} {SENT_RECORD.rerun_hint}".strip()
            raise

    send_and_report(options, send_payment, json)


def _describe_conditions(request: PaymentRequest, wallet: Wallet) -> list[str]:
    """Describe what a request for an authorization or a split means for the payer."""
    if request.capture == "manual":
        days = f"{request.capture_within_s / 86_400:.3g}"
        return [f"This reserves the amount for up to {days} days, and you cannot take it back."]
    return [
        f"share: {wallet.terms.text(share.amount_minor, request.asset)} {request.asset} to "
        f"{request.name if share.account == request.payee else share.account.hex()}"
        for share in request.split
    ]
