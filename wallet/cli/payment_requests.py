"""`tallystick request` asks for money, `tallystick refund` gives it back; `tallystick account badge` says, as a bank, whose account it is."""

import os
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tallystick.common.atomic_files import check_writable, write_output
from tallystick.wallet.cli.option_groups import grouped
from tallystick.wallet.cli.options import TIMEOUT_S, Amount, Force, Holder, Json, Payer, Timeout
from tallystick.wallet.cli.output import show_json, telling
from tallystick.wallet.cli.submission import send
from tallystick.wallet.errors import BadFile

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.outcomes import Outcome
    from tallystick.wallet.core.payee_credential import Badge
    from tallystick.wallet.core.payment_request import PaymentRequest

OPEN = "any"
"""The amount that leaves it to the payer."""
TEXT_FILE_BYTES_MAX = 16_384


@grouped
def request(
    amount: Amount,
    asset: Annotated[str, typer.Argument(help="Such as USD.")],
    reference: Annotated[
        str, typer.Option("--for", help="Your own reference, such as an order's number.")
    ],
    days: Annotated[int, typer.Option(min=1, help="How long it can be paid.")] = 30,
    several: Annotated[
        bool, typer.Option("--several", help="It may be paid several times, like a donation.")
    ] = False,
    badge: Annotated[
        str | None,
        typer.Option(
            envvar="TALLYSTICK_BADGE",
            help="What your bank has signed (`account badge`), or its file; a bank needs none.",
        ),
    ] = None,
    books: Annotated[
        str, typer.Option("--link", metavar="URL", help="Print a link to the page of these books.")
    ] = "",
    qr: Annotated[bool, typer.Option("--qr", help="Show the QR code as well.")] = False,
    out: Annotated[
        Path | None,
        typer.Option("--out", "-o", help="Keep it as .svg or .png (a QR code), or as .txt."),
    ] = None,
    force: Force = False,
    *,
    holder: Holder,
    json: Json = False,
) -> None:
    """Ask for money: prints one short text that anybody pays by `tallystick pay TEXT`. Nothing is sent.

    \b
    tallystick request 12.50 USD --for order-1001 --as bank-b
    tallystick request any USD --for donation --several --out sticker.svg --as bank-b
    """

    async def call(wallet: "Wallet") -> "PaymentRequest":
        await wallet._know(asset)
        return wallet.request(
            None if amount == OPEN else amount,
            asset,
            reference,
            until=timedelta(days=days),
            several=several,
            badge=None if badge is None else text_of(badge),
        )

    with telling(json):
        if out is not None:
            check_writable(out, replace=force)
        made = holder.run(call, key=badge is None or not holder.account)
        text = made.link(books) if books else str(made)
        _keep(text, out, force)
        if json:
            show_json({"request": str(made), "text": text, "commitment": made.commitment.hex()})
            return
        typer.echo(text)
        if qr:
            from tallystick.wallet.core.qr_codes import terminal

            typer.echo(terminal(text))


@grouped
def refund(
    place: Annotated[
        str,
        typer.Argument(
            help="Of the payment that came in, as `account history --json` names it: 48210-17."
        ),
    ],
    amount: Annotated[str, typer.Argument(help="A part of it; without one, what is left.")] = "",
    part: Annotated[
        str,
        typer.Option(
            "--name", help="Your own for this part: under one name nothing is given back twice."
        ),
    ] = "",
    paid: Annotated[
        str | None,
        typer.Option("--request", help="The request that was paid, or its file; --name needs it."),
    ] = None,
    *,
    may_wait: Annotated[
        bool,
        typer.Option("--may-wait", help="If a rule objects, hold the refund for manual review."),
    ] = False,
    who: Payer,
    timeout: Timeout = TIMEOUT_S,
    json: Json = False,
) -> None:
    """Give a payment back to its payer: once, however often this is run, and never more than came in. Exit codes as `pay`.

    \b
    tallystick refund 48210-17 --as bank-b
    tallystick refund 48210-17 5.00 --name line-1 --request order-1001.txt --as bank-b
    """
    if who.approvals:
        raise typer.BadParameter("a refund is signed by one key: it takes no --approvals")

    async def call(wallet: "Wallet") -> "Outcome":
        text = None if paid is None else text_of(paid)
        return await wallet.refund(
            place, amount or None, name=part, request=text, timeout_s=timeout, may_wait=may_wait
        )

    send(who, call, json)


@grouped
def badge(
    which: Annotated[
        str, typer.Argument(metavar="ACCOUNT", help="Whose account it is, 40 hex digits.")
    ],
    shown: Annotated[
        str, typer.Argument(metavar="NAME", help="Its holder's name, as payers will see it.")
    ],
    days: Annotated[int, typer.Option(min=1, help="How long it counts.")] = 365,
    add_to: Annotated[
        str | None,
        typer.Option(
            help="A colleague's badge, or its file, where the bank needs several signatures."
        ),
    ] = None,
    out: Annotated[Path | None, typer.Option("--out", "-o", help="Keep it in this file.")] = None,
    force: Force = False,
    *,
    holder: Holder,
    json: Json = False,
) -> None:
    """Sign, as a bank, whose account it is: its holder asks for money with that. Check the name first, since payers believe it."""

    async def call(wallet: "Wallet") -> "Badge":
        before = None if add_to is None else text_of(add_to)
        return wallet.sign_badge(which, shown, until=timedelta(days=days), add_to=before)

    with telling(json):
        if out is not None:
            check_writable(out, replace=force)
        text = str(holder.run(call, key=True))
        if out is not None:
            write_output(out, text.encode() + b"\n", replace=force)
        if json:
            show_json({"badge": text})
        else:
            typer.echo(text)


def text_of(given: str) -> str:
    """The text itself, or that of the file that it names."""
    from tallystick.wallet.tabular.text_encoding import utf8_of
    from tallystick.wallet.transport.network_file import read_bounded

    if not os.path.isfile(given) and (":" in given or "%3A" in given.upper()):  # noqa: PTH113  # never raises
        return given
    return utf8_of(read_bounded(Path(given), TEXT_FILE_BYTES_MAX)).decode("utf-8", "replace")


def _keep(text: str, out: Path | None, force: bool) -> None:
    from tallystick.wallet.core.qr_codes import as_file

    if out is None:
        return
    content = as_file(text, out)
    if content is None:
        raise BadFile(f"{out}: a request is kept as .svg, .png or .txt", hint="Name such a file.")
    write_output(out, content, replace=force)
