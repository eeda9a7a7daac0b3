"""The `split`, `authorize`, `capture`, `void`, `authorizations` and `redeem` commands."""

from datetime import timedelta
from typing import Annotated, Any

import typer

from tallystick.cli.request.commands import parse_split
from tallystick.cli.wallet_support.options import (
    TIMEOUT_S,
    Amount,
    Asset,
    Holder,
    Json,
    Payer,
    ReviewDays,
    Timeout,
)
from tallystick.cli.wallet_support.output import show_json, show_pairs
from tallystick.cli.wallet_support.submission import RepeatableSending, Sending, send_and_report
from tallystick.cli.wallet_support.text_arguments import read_text_or_file
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.authorization import Authorization
from tallystick.wallet.core.display_text import format_timestamp
from tallystick.wallet.core.outcomes import Outcome

AuthorizationArgument = Annotated[
    str,
    typer.Argument(
        metavar="AUTHORIZATION",
        help="Your payment request, or an authorization from `authorizations`, as text or a file.",
    ),
]
DerivedId = Annotated[
    str,
    typer.Option("--id", help="Idempotency key. By default it is derived from the arguments."),
]


def split(
    asset: Asset,
    shares: Annotated[
        list[str],
        typer.Argument(metavar="ACCOUNT=AMOUNT...", help="Up to 16 payees and their amounts."),
    ],
    review_days: ReviewDays = None,
    *,
    sender: Sending,
) -> None:
    """Pay several accounts in one transaction. Either all payees are paid or none are.

    The exit codes are the same as for `tallystick pay`.

    \b
      tallystick split USD SELLER=90.00 PLATFORM=10.00 --id order-7 --as bank-a
    """

    async def call(wallet: Wallet) -> Outcome:
        return await wallet.pay_split(
            parse_split(shares),
            asset,
            id=sender.id,
            review_until=None if review_days is None else timedelta(days=review_days),
            timeout_s=sender.timeout_s,
        )

    sender.send(call)


def authorize(
    creditor: Annotated[str, typer.Argument(help="Payee's account (40 hex digits).")],
    amount: Amount,
    asset: Asset,
    days: Annotated[
        int, typer.Option(min=1, max=30, help="Days until the authorization expires.")
    ] = 7,
    capturer: Annotated[
        str,
        typer.Option(metavar="ACCOUNT", help="Account that may capture. Defaults to the payee."),
    ] = "",
    *,
    sender: Sending,
) -> None:
    """Reserve funds that the payee can capture later.

    The payer cannot revoke an authorization. The exit codes are the same as for `tallystick pay`.
    After a successful authorization, the command exits with 3, because nothing has been paid yet.
    """

    until = timedelta(days=days)
    sender.call(Wallet.authorize, creditor, amount, asset, until=until, capturer=capturer or None)


def capture(
    authorization: AuthorizationArgument,
    amount: Amount = "",
    *,
    id_: DerivedId = "",
    wallet_options: Payer,
    timeout: Timeout = TIMEOUT_S,
    json: Json = False,
) -> None:
    """Capture all or part of an authorized amount.

    Without AMOUNT, the whole authorization is captured. Any uncaptured amount is returned to the
    payer. Rerunning the command does not capture twice. The exit codes are the same as for
    `tallystick pay`.

    \b
      tallystick capture order-1001.txt 95.00 --as bank-b
    """

    async def call(wallet: Wallet) -> Outcome:
        text = read_text_or_file(authorization)
        return await wallet.capture(text, amount or None, id=id_ or None, timeout_s=timeout)

    send_and_report(wallet_options, call, json, id_)


def void(
    authorization: AuthorizationArgument,
    *,
    id_: DerivedId = "",
    wallet_options: Payer,
    timeout: Timeout = TIMEOUT_S,
    json: Json = False,
) -> None:
    """Cancel an authorization and return its funds to the payer.

    Rerunning the command shows the original result. If the payer authorized the same request again
    after you voided it, find the new authorization with `tallystick authorizations` and pass that
    instead.
    """

    async def call(wallet: Wallet) -> Outcome:
        return await wallet.void(
            read_text_or_file(authorization), id=id_ or None, timeout_s=timeout
        )

    send_and_report(wallet_options, call, json, id_)


def authorizations(*, holder: Holder, json: Json = False) -> None:
    """List the open authorizations of your account, oldest first.

    Each authorization is verified against its receipt.
    """
    open_authorizations = holder.run_for_account(Wallet.authorizations)
    documents = [build_authorization_document(entry) for entry in open_authorizations]
    if json:
        show_json({"authorizations": documents})
        return
    if not documents:
        typer.echo("no open authorizations")
    for document in documents:
        typer.secho(f"{document['amount']} {document['asset']}", bold=True)
        fields = {name: document[name] for name in ("payer", "payee", "capturer", "authorization")}
        show_pairs({"expires": format_timestamp(document["expires_ms"])} | fields)


def redeem(amount: Amount, asset: Asset, *, sender: RepeatableSending) -> None:
    """Destroy units of an asset that you issued and hold. Only the issuer can redeem units."""
    sender.call(Wallet.redeem, amount, asset)


def build_authorization_document(authorization: Authorization) -> dict[str, Any]:
    """Convert an open authorization to a JSON object."""
    return {
        "authorization": str(authorization),
        "payer": authorization.payer.hex(),
        "payee": authorization.payee.hex(),
        "capturer": authorization.capturer.hex(),
        "amount": str(authorization.amount),
        "asset": authorization.asset,
        "expires_ms": authorization.expires_ms,
        "request": authorization.request.hex() or None,
        "id": authorization.outcome.reference.id.hex(),
    }
