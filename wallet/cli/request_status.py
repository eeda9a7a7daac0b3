"""The `tallystick request-status` command, which shows whether a payment request is processing,
paid or refunded.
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
    from tallystick.wallet.payment_requests.status import RequestStatus

AMOUNTS: Final = ("processing", "paid", "refunded", "refunding", "refundable")
COLUMNS: Final = ("place", "amount", "asset", "verdict", "refunded", "refundable")
EXIT_CODES: Final = {"paid": DONE, "refunded": NO, "expired": NO}


@grouped
def request_status(
    request: Annotated[str, typer.Argument(help="The payment request, as text, a link or a file.")],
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
      1 refunded or expired
      3 open, authorized, processing or refunding
    """
    from tallystick.wallet.core.payment_request import PaymentRequest

    with reporting_errors(json):
        asked = PaymentRequest.read(text_of(request))

        async def call(wallet: "Wallet") -> "RequestStatus":
            return await wallet.request_status(asked, timeout_s=timeout)

        status = replace(holder, account=holder.account or asked.payee.hex()).run(call, key=False)
        summary = {"order": asked.reference, "state": status.state.value, "asset": status.asset}
        summary |= {name: str(getattr(status, name)) for name in AMOUNTS}
        if asked.capture == "manual":
            summary["authorized"] = str(status.authorized)
        payments = _payment_documents(status)
        if json:
            details: dict[str, Any] = {
                "paid_by": status.paid_by,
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
    raise typer.Exit(EXIT_CODES.get(status.state, NOT_FINAL))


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
