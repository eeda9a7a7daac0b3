"""The `tallystick queue` commands, with which a bank sends and manages queued payments."""

from datetime import datetime, time, timedelta
from typing import TYPE_CHECKING, Annotated, Any

import typer

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import BodyId, TxDigest
from tallystick.wallet.argument_checks import account_from, id_from
from tallystick.wallet.cli.option_groups import grouped
from tallystick.wallet.cli.options import TIMEOUT_S, Amount, Holder, Json, Payer, Timeout
from tallystick.wallet.cli.outcome_output import show_outcome
from tallystick.wallet.cli.output import moment, reporting_errors, show_json, show_table
from tallystick.wallet.cli.submission import Sending, send
from tallystick.wallet.core.outcomes import Interim, Reference
from tallystick.wallet.core.tx_builder import Terms, uetr_of
from tallystick.wallet.errors import OutcomeUnknown
from tallystick.wallet.tabular.clock_times import parse_zoned_time, time_of_day
from tallystick.wallet.tabular.typed_times import DATE, date_in, duration_in

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.outcomes import Outcome
    from tallystick.wallet.core.payment_queue import PaymentQueue

app = typer.Typer(
    no_args_is_help=True, help="Send and manage a bank's payments that wait for funds (level 6)."
)

TIME_FORMS = "a local time (14:30), a date and time, or a duration from now (90m)"

Asset = Annotated[str, typer.Argument(help="Asset code, such as USD.")]
Which = Annotated[
    str, typer.Argument(metavar="PAYMENT", help="The payment's --id, or its id in `queue show`.")
]
OtherPayer = Annotated[
    str,
    typer.Option("--payer", metavar="ACCOUNT", help="The paying account, if it is not your own."),
]


@app.command()
@grouped
def pay(
    creditor: Annotated[str, typer.Argument(help="Payee's account (40 hex digits).")],
    amount: Amount,
    asset: Asset,
    priority: Annotated[str, typer.Option(help="normal, high or urgent.")] = "normal",
    earliest: Annotated[
        str, typer.Option(metavar="TIME", help=f"Do not settle before {TIME_FORMS}.")
    ] = "",
    latest: Annotated[
        str,
        typer.Option(
            metavar="TIME", help="Expire at this time. Default: 24 hours after it is due."
        ),
    ] = "",
    for_customer: Annotated[
        bool, typer.Option("--for-customer", help="Apply the customer cut-off.")
    ] = False,
    may_wait: Annotated[
        bool, typer.Option("--may-wait", help="Allow a hold for manual review.")
    ] = False,
    wait: Annotated[
        bool, typer.Option("--wait", help="If it is queued, wait up to --timeout for it to end.")
    ] = False,
    *,
    sender: Sending,
) -> None:
    """Pay now if funds allow, and otherwise queue the payment.

    The exit codes are the same as for `pay`. A queued payment exits with 3: it is not final.
    """
    from tallystick.wallet.core.queue_builder import priority_of

    times = _typed_time(earliest, "--earliest", time()), _typed_time(latest, "--latest", time.max)

    async def call(wallet: "Wallet") -> "Outcome":
        outcome = await wallet.queue_payment(
            creditor,
            amount,
            asset,
            priority=priority_of(priority),
            earliest=times[0],
            latest=times[1],
            for_customer=for_customer,
            may_wait=may_wait,
            id=sender.id,
            timeout_s=sender.timeout_s,
        )
        if wait and isinstance(outcome, Interim):
            return await _ending(wallet, outcome.reference, sender.timeout_s)
        return outcome

    sender.send(call)


@app.command()
@grouped
def show(
    asset: Asset,
    bank: Annotated[
        str, typer.Option(help="For a supervisor: the bank's name or participant id.")
    ] = "",
    *,
    holder: Holder,
    json: Json = False,
) -> None:
    """List your bank's queue, front first. A proof shows that the list is complete."""

    async def call(wallet: "Wallet") -> "PaymentQueue":
        named = {each.name: each.id for each in wallet.network.genesis.participants}
        if bank and bank not in named and not (bank.isascii() and bank.isdigit()):
            raise typer.BadParameter(f"--bank must be a number or one of {', '.join(named)}")
        return await wallet.queue(asset, bank=int(named.get(bank, bank)) if bank else None)

    with reporting_errors(json):
        document = _queue_document(holder.run(call, key=not (holder.account or bank)))
        if json:
            show_json(document)
            return
        rows = [
            (each["priority"], each["amount"], each["payee"], moment(each["from_ms"]),
             moment(each["latest_ms"]), each["uetr"] or each["id"])
            for each in document["payments"]
        ]  # fmt: skip
        if rows:
            show_table(("priority", "amount", "payee", "due from", "expires", "id"), rows)
        typer.echo(
            f"{len(rows):,} queued, {document['total']} {asset} in total, as of block "
            f"{document['height']}"
        )


@app.command("wait")
@grouped
def wait_(
    payment: Which,
    payer: OtherPayer = "",
    *,
    holder: Holder,
    timeout: Timeout = TIMEOUT_S,
    json: Json = False,
) -> None:
    """Wait until a queued payment ends. Exits with 3 if it is still queued after --timeout."""

    async def call(wallet: "Wallet") -> "tuple[Outcome, Terms]":
        found = await wallet.resolve(_named(wallet, payment, payer))
        return await _ending(wallet, found.reference, timeout), wallet.terms

    with reporting_errors(json):
        show_outcome(*holder.run(call, key=not (holder.account or payer)), json)


@app.command()
@grouped
def cancel(
    payment: Which,
    payer: OtherPayer = "",
    id_: Annotated[
        str, typer.Option("--id", help="Idempotency key. By default it is derived from PAYMENT.")
    ] = "",
    *,
    who: Payer,
    timeout: Timeout = TIMEOUT_S,
    json: Json = False,
) -> None:
    """Remove a payment from the queue. Exits with 1 if the payment had already ended."""

    async def call(wallet: "Wallet") -> "Outcome":
        named = _named(wallet, payment, payer)
        return await wallet.cancel_queued(named, id=id_ or None, timeout_s=timeout)

    send(who, call, json, id_)


@app.command("priority")
@grouped
def priority_(
    payment: Which,
    priority: Annotated[str, typer.Argument(help="normal, high or urgent.")],
    payer: OtherPayer = "",
    *,
    sender: Sending,
) -> None:
    """Change a queued payment's priority. It goes behind the others of that priority."""
    from tallystick.wallet.core.queue_builder import priority_of

    sender.send(
        lambda wallet: wallet.set_priority(
            _named(wallet, payment, payer),
            priority_of(priority),
            id=sender.id,
            timeout_s=sender.timeout_s,
        )
    )


@app.command()
@grouped
def front(payment: Which, payer: OtherPayer = "", *, sender: Sending) -> None:
    """Move a queued payment ahead of the others of its priority."""
    sender.send(
        lambda wallet: wallet.move_to_front(
            _named(wallet, payment, payer), id=sender.id, timeout_s=sender.timeout_s
        )
    )


@app.command()
@grouped
def end(payment: Which, payer: OtherPayer = "", *, sender: Sending) -> None:
    """Move a queued payment behind the others of its priority."""
    sender.send(
        lambda wallet: wallet.move_to_end(
            _named(wallet, payment, payer), id=sender.id, timeout_s=sender.timeout_s
        )
    )


def _named(wallet: "Wallet", payment: str, payer: str) -> Reference:
    account = account_from(payer) if payer else wallet.account
    return Reference(account, id_from(payment), TxDigest(b""), BodyId(b""))


async def _ending(wallet: "Wallet", payment: Reference, timeout_s: float | None) -> "Outcome":
    """Return a payment's final outcome, or its current state after the timeout."""
    try:
        return await wallet.wait_for_outcome(payment, timeout_s=timeout_s)
    except OutcomeUnknown:
        return await wallet.resolve(payment)


def _typed_time(text: str, option: str, whole_day: time) -> datetime | timedelta | None:
    """Parse --earliest or --latest. A date without a time means `whole_day` on that date."""
    if not text or (duration := duration_in(text)) is not None:
        return duration if text else None
    try:
        if (typed_date := DATE.search(text)) is None:
            return datetime.combine(datetime.now().astimezone(), time()) + time_of_day(text)
        day, clock = date_in(text), text[typed_date.end() :].strip(" ,Tt")
        if not clock:
            return datetime.combine(day, whole_day)
        elapsed, zone = parse_zoned_time(clock)
        return datetime.combine(day, time(), zone) + elapsed
    except Refused as refused:
        raise typer.BadParameter(f"{option}: {refused.detail}") from None


def _queue_document(queue: "PaymentQueue") -> dict[str, Any]:
    payments = [
        {
            "id": each.id.hex(),
            "uetr": uetr_of(each.id),
            "payer": each.payer.hex(),
            "payee": each.payee.hex(),
            "amount": f"{each.amount:f}",
            "priority": each.priority.name.lower(),
            "from_ms": each.from_ms,
            "latest_ms": each.latest_ms,
        }
        for each in queue.payments
    ]
    place = {"bank": queue.bank, "asset": queue.asset, "height": queue.height}
    return place | {"time_ms": queue.time_ms, "total": f"{queue.total:f}", "payments": payments}
