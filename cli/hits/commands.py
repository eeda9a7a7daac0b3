"""The `tallystick hits` commands, with which a compliance officer reviews sanctions screening hits.

They use the books service's API with the officer's own token, so the permissions and the access log
are those of the case pages.
"""

from functools import partial
from typing import Annotated, Final

import typer

from tallystick.cli.command_groups import top_level_group
from tallystick.cli.hits import batches
from tallystick.cli.hits.options import ID_DISPLAY_DIGITS, Reason, load_reviewer_key
from tallystick.cli.wallet_support.options import Holder, Json, Reader
from tallystick.cli.wallet_support.output import (
    EXIT_NOT_FINAL,
    exit_with_error,
    show_json,
    show_pairs,
    show_result,
    show_table,
)
from tallystick.cli.wallet_support.wallet_factory import WalletOptions
from tallystick.network.wire.money import format_amount
from tallystick.network.wire.text_checks import plain
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.display_text import escape_controls, format_timestamp
from tallystick.wallet.errors import BadFile, DecisionUnknown
from tallystick.wallet.history.screening_hits import HitState, ScreeningHit, StoppedPayment
from tallystick.wallet.procedures.hit_review import (
    decide_hit,
    decide_payment,
    find_change,
    find_hit,
)

_CONSEQUENCES: Final = {
    "cleared": "This hit no longer stops payments. Another hit, a freeze, or lists that must be "
    "imported can still stop them. Otherwise paused ones resume, and incoming ones are delivered. "
    "Any other amount that is already blocked must still be released",
    "confirmed": "Payments that match this hit are stopped, and pending ones end. An amount that "
    "is already blocked can now be seized",
}
"""What a decision does to its own hit. The command does not know what else stops a party."""

app = top_level_group("hits")

Case = Annotated[int, typer.Argument(min=1, max=999_999_999, help="The case's number.")]
Hit = Annotated[str, typer.Argument(help="The hit's id, as shown by `tallystick hits list`.")]
ChangeId = Annotated[str, typer.Argument(help="The id that `tallystick hits changes` shows.")]
Reverse = Annotated[
    bool, typer.Option("--reverse", help="Reverse an earlier decision on this hit.")
]
Reference = Annotated[
    str,
    typer.Option(
        "--payment",
        help="The payment's reference, as `hits show` prints it, if the hit has several.",
    ),
]


@app.command("list")
def list_(
    *,
    decided: Annotated[
        bool, typer.Option("--all", help="Include decided hits and closed cases.")
    ] = False,
    limit: Annotated[int, typer.Option(min=1, max=10_000, help="Maximum number of hits.")] = 100,
    reader: Reader,
    json: Json = False,
) -> None:
    """List your bank's open sanctions hits, earliest deadline first.

    Your token needs the `compliance` and `read:own` scopes.
    """
    # Fetch one extra hit to detect whether there are more.
    page = reader.run(
        lambda wallet: wallet.books.hits.listed(decided=decided, limit=limit + 1), key=False
    )
    hits = page[:limit]
    has_more = len(page) > limit
    if json:
        show_json({"hits": hits, "more": has_more})
    elif not hits:
        typer.echo("no hits" if decided else "no open hits")
    else:
        columns = ("case", "hit", "state", "deadline", "lists", "name")
        show_table(columns, [_format_hit_row(hit) for hit in hits])
        if has_more:
            typer.echo(f"There are more than {limit:,} hits. Raise --limit to see them.")


@app.command()
def show(case: Case, hit: Hit, *, reader: Reader, json: Json = False) -> None:
    """Show a sanctions hit: which list entries matched and why, and any earlier decisions."""
    screening_hit = reader.run(lambda wallet: find_hit(wallet, case, hit), key=False)
    if json:
        show_json(screening_hit)
        return
    show_pairs(
        {
            "hit": screening_hit.id,
            "case": screening_hit.case,
            "state": screening_hit.state,
            "name": screening_hit.screened_name,
            "account": screening_hit.account,
            "raised": format_timestamp(screening_hit.raised_ms),
            "deadline": format_timestamp(screening_hit.deadline_ms),
            "alerts": len(screening_hit.alerts),
        }
        | _describe_pending_steps(screening_hit)
    )
    decisions = (
        f"{format_timestamp(decision.time_ms)}  {decision.state} by {decision.officer}: "
        f"{decision.reason}"
        for decision in screening_hit.decisions
    )
    facts = (f"{fact.label}: {fact.value}" for fact in screening_hit.facts)
    payments = map(_describe_payment, screening_hit.payments)
    for line in ("", *screening_hit.reasons, *facts, *decisions, *payments):
        typer.echo(escape_controls(line))


@app.command()
def clear(
    case: Case,
    hit: Hit,
    *,
    reason: Reason,
    reverse: Reverse = False,
    reader: Holder,
    json: Json = False,
) -> None:
    """Clear a sanctions hit as a false positive. The payments that only this hit stops proceed,
    including any blocked incoming payments.

    Requires an officer's personal token. Two reviewers must run the command, and each signs with
    --keystore.
    """
    _run_hit_decision(reader, case, hit, "cleared", reason, reverse=reverse, json=json)


@app.command()
def confirm(
    case: Case,
    hit: Hit,
    *,
    reason: Reason,
    reverse: Reverse = False,
    no_freeze_reason: Annotated[
        str | None, typer.Option(help="Do not freeze the customer's accounts, for this reason.")
    ] = None,
    reader: Reader,
    json: Json = False,
) -> None:
    """Confirm a sanctions hit as a true match. The sanctioned party's pending payments are
    rejected, and incoming payments stay blocked. If the sanctioned party is your customer, their
    accounts are frozen.
    """
    _run_hit_decision(
        reader, case, hit, "confirmed", reason, no_freeze_reason, reverse=reverse, json=json
    )


app.command("queue")(batches.show_queue)
app.command("clear-batch")(batches.clear_batch)
app.command("confirm-batch")(batches.confirm_batch)


@app.command("return")
def return_(
    case: Case,
    hit: Hit,
    *,
    reason: Reason,
    payment: Reference = "",
    reader: Holder,
    json: Json = False,
) -> None:
    """Return an incoming payment blocked by a confirmed sanctions hit. The payer is not told why.

    Requires an officer's personal token. Two reviewers must run the command, and each signs with
    --keystore.
    """
    _run_payment_decision(reader, (case, hit, payment), reason, is_return=True, json=json)


@app.command()
def waive(
    case: Case,
    hit: Hit,
    *,
    reason: Reason,
    payment: Reference = "",
    reader: Holder,
    json: Json = False,
) -> None:
    """Waive the requirement to block, reject or return a payment, so that its case can be closed.

    Requires an officer's personal token. Two reviewers must run the command, and each signs with
    --keystore.
    """
    _run_payment_decision(reader, (case, hit, payment), reason, is_return=False, json=json)


@app.command()
def changes(*, reader: Reader, json: Json = False) -> None:
    """List the changes of sanctions lists and screening settings that wait for signatures."""
    waiting = reader.run(lambda wallet: wallet.books.hits.list_changes(), key=False)
    lines = []
    for change in waiting:
        lines += [f"{change.id}  signed by {', '.join(change.signed_by) or 'no reviewer yet'}"]
        entries = [f"removed: {text}" for text in change.removals]
        entries += [f"corrected: {text}" for text in change.corrections]
        lines += [f"  {text}" for text in (change.statement, *(entries or change.names))]
    text = "\n".join(map(escape_controls, lines)) or "no change is waiting"
    show_result(json, {"changes": waiting}, text)


@app.command()
def approve(change: ChangeId, *, holder: Holder, json: Json = False) -> None:
    """Sign a change of screening with your reviewer's key. It needs two reviewers."""
    _run_change_decision(holder, change, is_approval=True, json=json)


@app.command()
def decline(change: ChangeId, *, reader: Reader, json: Json = False) -> None:
    """Decline a change of screening, and void the signature that it has."""
    _run_change_decision(reader, change, is_approval=False, json=json)


def _run_change_decision(
    options: WalletOptions, text: str, *, is_approval: bool, json: bool
) -> None:
    async def submit_decision(wallet: Wallet) -> bool:
        change = await find_change(wallet, text)
        typer.echo(escape_controls(change.statement), err=True)
        wallet.signer = load_reviewer_key(options) if is_approval else None
        return await wallet.books.hits.decide_change(change, approve=is_approval)

    try:
        is_waiting = options.run(submit_decision, key=False)
    except DecisionUnknown as error:
        exit_with_error(error, json, EXIT_NOT_FINAL)
    if is_waiting:
        state, next_step = "signed", "A second reviewer must sign too."
    else:
        state = "approved" if is_approval else "declined"
        next_step = "Tell the operator."
    show_result(json, {"state": state}, f"The change is {state}. {next_step}")


def _run_payment_decision(
    reader: WalletOptions, target: tuple[int, str, str], reason: str, *, is_return: bool, json: bool
) -> None:
    """Return one of a hit's payments or waive its outstanding step, and print its new state."""
    case, hit_id, reference = target

    async def submit_decision(wallet: Wallet) -> StoppedPayment:
        load_key = partial(load_reviewer_key, reader)
        return await decide_payment(
            wallet, case, hit_id, reference, reason, load_key, is_return=is_return
        )

    if not plain(reason).strip():
        raise BadFile("--reason is empty", hint="State the reason for your decision.")
    try:
        payment = reader.run(submit_decision, key=False)
    except DecisionUnknown as error:
        exit_with_error(error, json, EXIT_NOT_FINAL)
    show_result(json, payment, escape_controls(_describe_payment(payment)))


def _describe_payment(payment: StoppedPayment) -> str:
    amount = format_amount(int(payment.amount_minor), payment.exponent)
    parts = [f"payment {payment.reference}: {payment.side} {amount} {payment.asset}."]
    parts += filter(None, (payment.status, payment.outstanding))
    if payment.is_waived:
        parts.append("This step was waived.")
    if payment.first_approver:
        parts.append(
            f"{payment.first_approver} has approved `hits {payment.approved_action}`. "
            "A second officer must run it too."
        )
    return " ".join(parts)


def _run_hit_decision(
    reader: WalletOptions,
    case: int,
    hit_id: str,
    state: HitState,
    reason: str,
    no_freeze_reason: str | None = None,
    *,
    reverse: bool,
    json: bool,
) -> None:

    async def submit_decision(wallet: Wallet) -> ScreeningHit:
        load_key = partial(load_reviewer_key, reader)
        return await decide_hit(
            wallet, case, hit_id, state, reason, load_key, no_freeze_reason, reverse=reverse
        )

    if not plain(reason).strip():
        raise BadFile("--reason is empty", hint="State the reason for your decision.")
    try:
        hit = reader.run(submit_decision, key=False)
    except DecisionUnknown as error:
        exit_with_error(error, json, EXIT_NOT_FINAL)
    if json:
        show_json({"case": hit.case, "hit": hit.id, "state": hit.state})
        return
    if hit.state != state:
        typer.echo(
            f"Approval recorded. The hit stays {hit.state} until a second officer clears it."
        )
        return
    typer.echo(escape_controls(f"{state}: {hit.screened_name} ({hit.lists}), case {hit.case}"))
    typer.echo(
        f"{_CONSEQUENCES[state]}, in the case or as `tallystick fraud screening payments` shows."
    )
    if state == "confirmed" and no_freeze_reason is None and hit.unfrozen_accounts:
        typer.echo("The fraud service now freezes the accounts. Check with `tallystick hits show`.")


def _describe_pending_steps(hit: ScreeningHit) -> dict[str, object]:
    unfrozen = hit.unfrozen_accounts if hit.state == "confirmed" else ()
    steps = {
        "first approval": hit.first_approver,
        "not frozen": ", ".join(unfrozen),
        "freeze refused": hit.freeze_refusal,
    }
    return {label: value for label, value in steps.items() if value}


def _format_hit_row(hit: ScreeningHit) -> list[object]:
    deadline = format_timestamp(hit.deadline_ms)[:16]
    return [
        hit.case,
        hit.id[:ID_DISPLAY_DIGITS],
        hit.state,
        deadline,
        hit.lists,
        hit.screened_name or "",
    ]
