"""The `request-status` and `request-cancel` commands, which show whether a payment request is
processing, paid or refunded, and cancel it.
"""

from dataclasses import replace
from typing import Annotated, Any, Final

import typer

from tallystick.cli.account.history import build_entry_document
from tallystick.cli.instructions.commands import build_authorization_document
from tallystick.cli.wallet_support.options import TIMEOUT_S, Holder, Json, Timeout
from tallystick.cli.wallet_support.output import (
    EXIT_NOT_FINAL,
    EXIT_OK,
    EXIT_REJECTED,
    Finished,
    show_json,
    show_pairs,
    show_table,
)
from tallystick.cli.wallet_support.text_arguments import read_text_or_file
from tallystick.wallet.core.payment_request import PaymentRequest
from tallystick.wallet.payment_requests.status import RequestStatus

AMOUNTS: Final = ("processing", "paid", "refunded", "refunding", "refundable")
COLUMNS: Final = ("place", "amount", "asset", "verdict", "refunded", "refundable")
EXIT_CODES: Final = {
    "paid": EXIT_OK,
    "refunded": EXIT_REJECTED,
    "cancelled": EXIT_REJECTED,
    "expired": EXIT_REJECTED,
}

CANCEL_EXIT_CODES: Final = {"cancelled": EXIT_OK, "processing": EXIT_NOT_FINAL}

RequestText = Annotated[str, typer.Argument(help="The payment request, as text, a link or a file.")]


def request_status(
    request: RequestText,
    *,
    holder: Holder,
    timeout: Timeout = TIMEOUT_S,
    json: Json = False,
) -> None:
    """Show the state of one of your payment requests.

    Also shows how much of the amount paid can still be refunded.

    \b
      tallystick request-status order-1001.txt --as bank-b

    \b
    Exit codes:
      0 paid
      1 refunded, cancelled or expired
      3 open, authorized, processing or refunding
    """
    payment_request = PaymentRequest.read(read_text_or_file(request))

    payee = replace(holder, account=holder.account or payment_request.payee.hex())
    status = payee.run(
        lambda wallet: wallet.request_status(payment_request, timeout_s=timeout), key=False
    )
    _show_status(payment_request, status, json)
    raise Finished(EXIT_CODES.get(status.state, EXIT_NOT_FINAL))


def request_cancel(
    request: RequestText, *, holder: Holder, timeout: Timeout = TIMEOUT_S, json: Json = False
) -> None:
    """Cancel one of your payment requests, and void its open authorizations.

    A payer who already has the request can still pay it. `request-status` marks any payment made
    after the cancellation as too late, and you should refund it. Rerunning the command changes
    nothing.

    \b
    Exit codes:
      0 cancelled
      1 a payment came first
      3 a payment is held for review and may still settle
    """
    payment_request = PaymentRequest.read(read_text_or_file(request))

    payee = replace(holder, account=holder.account or payment_request.payee.hex())
    status = payee.run(
        lambda wallet: wallet.cancel_request(payment_request, timeout_s=timeout), key=True
    )
    _show_status(payment_request, status, json)
    raise Finished(CANCEL_EXIT_CODES.get(status.state, EXIT_REJECTED))


def _show_status(request: PaymentRequest, status: RequestStatus, json: bool) -> None:
    summary = {"order": request.reference, "state": status.state.value, "asset": status.asset}
    summary |= {name: str(getattr(status, name)) for name in AMOUNTS}
    if request.capture == "manual":
        summary["authorized"] = str(status.authorized)
    payments = _build_payment_documents(status)
    if json:
        details: dict[str, Any] = {
            "paid_by": status.paid_by,
            "cancelled": status.cancelled,
            "height": status.height,
            "payments": payments,
        }
        if request.capture == "manual":
            details["authorizations"] = list(
                map(build_authorization_document, status.authorizations)
            )
        show_json(summary | details)
    else:
        show_pairs(summary)
        if payments:
            show_table(COLUMNS, [[payment[name] for name in COLUMNS] for payment in payments])


def _build_payment_documents(status: RequestStatus) -> list[dict[str, Any]]:
    return [
        build_entry_document(payment.entry)
        | {
            "verdict": payment.verdict.value,
            "refunded": str(payment.refunded),
            "refunding": str(payment.refunding),
            "refundable": str(payment.refundable),
        }
        for payment in status.payments
    ]
