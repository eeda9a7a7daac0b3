"""The `request-status` and `request-cancel` commands, which show whether a payment request is
processing, paid or refunded, and cancel it.
"""

from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from tallystick.wallet.cli.history import document_of
from tallystick.wallet.cli.instructions import authorization_document
from tallystick.wallet.cli.option_groups import grouped
from tallystick.wallet.cli.options import TIMEOUT_S, Holder, Json, Timeout
from tallystick.wallet.cli.output import (
    DONE,
    NO,
    NOT_FINAL,
    reporting_errors,
    show_json,
    show_pairs,
    show_table,
)
from tallystick.wallet.cli.payment_requests import text_of

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.payment_request import PaymentRequest
    from tallystick.wallet.payment_requests.status import RequestStatus

AMOUNTS: Final = ("processing", "paid", "refunded", "refunding", "refundable")
COLUMNS: Final = ("place", "amount", "asset", "verdict", "refunded", "refundable")
EXIT_CODES: Final = {"paid": DONE, "refunded": NO, "cancelled": NO, "expired": NO}

CANCEL_EXIT_CODES: Final = {"cancelled": DONE, "processing": NOT_FINAL}

RequestText = Annotated[str, typer.Argument(help="The payment request, as text, a link or a file.")]


@grouped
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
    from tallystick.wallet.core.payment_request import PaymentRequest

    with reporting_errors(json):
        asked = PaymentRequest.read(text_of(request))

        async def call(wallet: "Wallet") -> "RequestStatus":
            return await wallet.request_status(asked, timeout_s=timeout)

        status = replace(holder, account=holder.account or asked.payee.hex()).run(call, key=False)
        _show_status(asked, status, json)
    raise typer.Exit(EXIT_CODES.get(status.state, NOT_FINAL))


@grouped
def request_cancel(
    request: RequestText, *, holder: Holder, timeout: Timeout = TIMEOUT_S, json: Json = False
) -> None:
    """Cancel one of your payment requests, and void its open authorizations.

    A payer who has the request can still send money. `request-status` then lists that payment as
    too late, and you should refund it. Rerunning the command changes nothing.

    \b
    Exit codes:
      0 cancelled
      1 a payment came first
      3 a payment is held for review and may still settle
    """
    from tallystick.wallet.core.payment_request import PaymentRequest

    with reporting_errors(json):
        parsed = PaymentRequest.read(text_of(request))

        async def call(wallet: "Wallet") -> "RequestStatus":
            return await wallet.cancel_request(parsed, timeout_s=timeout)

        status = replace(holder, account=holder.account or parsed.payee.hex()).run(call, key=True)
        _show_status(parsed, status, json)
    raise typer.Exit(CANCEL_EXIT_CODES.get(status.state, NO))


def _show_status(asked: "PaymentRequest", status: "RequestStatus", json: bool) -> None:
    summary = {"order": asked.reference, "state": status.state.value, "asset": status.asset}
    summary |= {name: str(getattr(status, name)) for name in AMOUNTS}
    if asked.capture == "manual":
        summary["authorized"] = str(status.authorized)
    payments = _payment_documents(status)
    if json:
        details: dict[str, Any] = {
            "paid_by": status.paid_by,
            "cancelled": status.cancelled,
            "height": status.height,
            "payments": payments,
        }
        if asked.capture == "manual":
            details["authorizations"] = list(map(authorization_document, status.authorizations))
        show_json(summary | details)
    else:
        show_pairs(summary)
        if payments:
            show_table(COLUMNS, [[each[name] for name in COLUMNS] for each in payments])


def _payment_documents(status: "RequestStatus") -> list[dict[str, Any]]:
    return [
        document_of(each.entry)
        | {
            "verdict": each.verdict.value,
            "refunded": str(each.refunded),
            "refunding": str(each.refunding),
            "refundable": str(each.refundable),
        }
        for each in status.payments
    ]
