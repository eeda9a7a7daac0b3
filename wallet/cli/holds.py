"""The `tallystick waiting` commands for reviewing held payments, and `tallystick account limits`.

The ledger enforces who may review a payment. The wallet's hold API verifies each held payment.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict
from decimal import Decimal
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from tallystick.network.proofs.aml_findings import FIRST_CONTROL_RULE
from tallystick.wallet.argument_checks import refusing
from tallystick.wallet.cli.control_output import control_findings, control_line
from tallystick.wallet.cli.instruction_output import leg_document
from tallystick.wallet.cli.option_groups import grouped
from tallystick.wallet.cli.options import Holder, Json
from tallystick.wallet.cli.outcome_output import (
    finding_document,
    finding_line,
    score_document,
    score_line,
)
from tallystick.wallet.cli.output import moment, reporting_errors, show_json, show_pairs, show_table
from tallystick.wallet.cli.submission import Sending
from tallystick.wallet.errors import NotSent, OutcomeUnknown, WalletError

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.account_limits import Limits, RuleUsage
    from tallystick.wallet.core.outcomes import Outcome, Reference
    from tallystick.wallet.core.tx_builder import Terms
    from tallystick.wallet.history.held_payments import PayerActivity, WaitingPayment

app = typer.Typer(no_args_is_help=True, help="List, release and deny payments held for review.")

OUTCOME_TIMEOUT_S: Final = 2.0
"""How long to wait for a released payment's outcome. It becomes final in the same block as the
decision, so every node has it by then.
"""

NOT_KNOWN: Final = (
    "The decision was recorded, but the payment's outcome is not known yet. Run `tallystick "
    "waiting list` to see whether it is still held."
)

RULE_COLUMNS: Final = ("asset", "rule", "limit", "used", "left", "action", "counted since")

Digest = Annotated[str, typer.Argument(help="Digest of the payment, as shown by `waiting list`.")]


@app.command("list")
@grouped
def list_(*, holder: Holder, json: Json = False) -> None:
    """List your bank's held payments, oldest first.

    Each payment is verified against its receipt.
    """

    async def call(wallet: "Wallet") -> "tuple[list[WaitingPayment], Terms]":
        return await wallet.waiting(), wallet.terms

    with reporting_errors(json):
        found, terms = holder.run(call, key=not holder.account)
        if json:
            show_json({"waiting": [_document(each, terms) for each in found]})
            return
        if not found:
            typer.echo("no held payments")
        for each in found:
            _show(each, terms)


@app.command("release")
@app.command("let-go", hidden=True)
@grouped
def release(payment: Digest, *, sender: Sending) -> None:
    """Release a held payment.

    Above the bank's dual approval threshold, a second reviewer must also release it.
    """

    then = ""

    async def call(wallet: "Wallet") -> "Outcome":
        nonlocal then
        case = None if sender.json else await _listed(wallet, payment)
        outcome = await wallet.release(payment, id=sender.id, timeout_s=sender.timeout_s)
        if outcome and case is not None:
            then = await _describe_release(wallet, case)
        return outcome

    sender.send(call)
    if then:
        typer.echo(then)


@app.command()
@grouped
def deny(payment: Digest, *, sender: Sending) -> None:
    """Deny a held payment. The reserved funds return to the payer immediately."""

    async def call(wallet: "Wallet") -> "Outcome":
        return await wallet.deny(payment, id=sender.id, timeout_s=sender.timeout_s)

    sender.send(call)


@app.command()
@grouped
def cancel(payment: Digest, *, sender: Sending) -> None:
    """Cancel one of your own held payments, or free the funds of one that is overdue."""

    async def call(wallet: "Wallet") -> "Outcome":
        return await wallet.cancel(payment, id=sender.id, timeout_s=sender.timeout_s)

    sender.send(call)


@app.command()
@grouped
def appoint(
    decider: Annotated[
        list[str] | None,
        typer.Argument(help="Reviewer accounts at this bank (40 hex digits each)."),
    ] = None,
    two_above: Annotated[
        list[str] | None,
        typer.Option(
            "--two-above",
            metavar="ASSET=AMOUNT",
            help="Require two reviewers to release payments above this amount. Repeat for each "
            "asset.",
        ),
    ] = None,
    *,
    sender: Sending,
) -> None:
    """Set your bank's reviewers, replacing the previous list.

    The bank's root account can always review.
    """
    with reporting_errors(sender.json):
        amounts = _amounts(two_above or [])

    async def call(wallet: "Wallet") -> "Outcome":
        return await wallet.appoint(
            decider or [], amounts, id=sender.id, timeout_s=sender.timeout_s
        )

    sender.send(call)


@grouped
def limits(*, holder: Holder, json: Json = False) -> None:
    """Show how much an account can still send, and which limit applies.

    The data is verified against the genesis file, except for the table of rules, which one node
    reports. A customer's token gets only the rules that are visible to customers.
    """

    async def call(wallet: "Wallet") -> "Limits":
        return await wallet.limits()

    with reporting_errors(json):
        found = holder.run(call, key=not holder.account)
        if json:
            show_json(_limits_document(found))
            return
        for each in found.assets.values():
            typer.secho(str(each), bold=True)
            show_pairs(
                {
                    "balance": each.balance,
                    "one payment": each.one_payment,
                    "within 24 hours": each.in_24_hours and f"{each.sent} of {each.in_24_hours}",
                    "more from": each.more_at_ms and moment(each.more_at_ms),
                    "held for review up to": each.asks_up_to,
                }
            )
        if found.rules:
            show_table(RULE_COLUMNS, [_rule_cells(each) for each in found.rules])
        typer.echo(f"as of block {found.height}, {moment(found.time_ms)}; tier {found.tier}")


async def _listed(wallet: "Wallet", digest: str) -> "Reference | None":
    """Look up a held payment's payer account and id in the books service, given its digest.

    Return None if the lookup fails. The payment can still be released or denied in that case.
    """
    from tallystick.network.wire.ids import AccountId, BodyId, PaymentId
    from tallystick.wallet._api.holds import digest_from
    from tallystick.wallet.core.outcomes import Reference

    with refusing():
        wanted = digest_from(digest)
    with suppress(WalletError):
        its = (await wallet.books.case(wanted)).payment
        account, id_ = bytes.fromhex(its.payer.account), bytes.fromhex(its.id)
        return Reference(AccountId(account), PaymentId(id_), wanted, BodyId(b""))
    return None


async def _describe_release(wallet: "Wallet", payment: "Reference") -> str:
    """Describe the payment's state after a release decision.

    A settled decision does not imply a settled payment, because dual approval may require a second
    reviewer.
    """
    from tallystick.wallet.core.outcomes import Interim

    try:
        end = await wallet.wait_for_outcome(payment, timeout_s=OUTCOME_TIMEOUT_S)
    except OutcomeUnknown:
        with suppress(WalletError):
            if isinstance(await wallet.resolve(payment), Interim):
                return "The payment is still held: a second reviewer must also release it."
        return NOT_KNOWN
    except WalletError:
        return NOT_KNOWN
    return "The payment is settled." if end else f"The payment was not paid: {end}"


def _amounts(given: list[str]) -> Mapping[str, str]:
    from tallystick.network.wire.reason_codes import RejectReason

    pairs = [text.partition("=") for text in given]
    for asset, sign, amount in pairs:
        if not (asset and sign and amount):
            detail = "--two-above must be ASSET=AMOUNT, such as USD=10000.00"
            raise NotSent(RejectReason.BAD_FIELD, detail)
    amounts = {asset.strip().upper(): amount.strip() for asset, _, amount in pairs}
    if len(amounts) < len(pairs):
        raise NotSent(
            RejectReason.BAD_FIELD,
            "--two-above (the dual approval threshold) was given twice for the same asset",
        )
    return amounts


def _document(case: "WaitingPayment", terms: "Terms") -> dict[str, Any]:
    payment, usual = case.payment, case.usual
    asset = next((leg.asset for leg in case.outcome.legs), "")
    return {
        "digest": case.digest.hex(),
        "payer": case.outcome.reference.account.hex(),
        "payee": None if payment is None else payment.payee.hex(),
        **({} if payment else {"legs": [leg_document(each) for each in case.outcome.legs]}),
        "amount": None if payment is None else str(payment.amount),
        "asset": None if payment is None else payment.asset,
        "id": case.outcome.reference.id.hex(),
        "reference": case.reference,
        "since_ms": case.since_ms,
        "until_ms": case.until_ms,
        "let_go_by": [account.hex() for account in case.let_go_by],
        "findings": [
            *(
                {"rule": each.rule, "decision": each.decision}
                for each in case.outcome.findings
                if int(each.rule[1:]) < FIRST_CONTROL_RULE
            ),
            *control_findings(case.outcome.receipt, terms, asset),
            *filter(None, [score_document(case.outcome.receipt)]),
        ],
        "usual": None
        if usual is None
        else {
            "payments": usual.payments,
            "days": usual.days,
            "largest": str(usual.largest),
            "typical": str(usual.typical),
            "to_this_payee": usual.to_this_payee,
        },
        "since_held": None if case.since_held is None else list(map(_json_fields, case.since_held)),
    }


def _json_fields(record: "PayerActivity | RuleUsage") -> dict[str, Any]:
    fields = asdict(record).items()
    return {name: str(value) if isinstance(value, Decimal) else value for name, value in fields}


def _activity_text(sent: "PayerActivity") -> str:
    parts = []
    if sent.payments:
        count = f"the newest {sent.payments}" if sent.is_partial else sent.payments
        parts.append(
            f"{count} settled ({sent.total} {sent.asset}), {sent.to_this_payee} of them to this"
            f" payee ({sent.to_this_payee_total} {sent.asset})"
        )
    if sent.held:
        parts.append(f"{sent.held} more held ({sent.held_total} {sent.asset})")
    return "; ".join(parts)


def _show(case: "WaitingPayment", terms: "Terms") -> None:
    payment, usual = case.payment, case.usual
    if payment is not None:
        typer.secho(f"{payment.amount} {payment.asset}", bold=True)
    else:
        for leg in case.outcome.legs:
            typer.secho(f"{leg.amount} {leg.asset} to {leg.payee.hex()}", bold=True)
    show_pairs(
        {
            "digest": case.digest.hex(),
            "payer": case.outcome.reference.account.hex(),
            "payee": None if payment is None else payment.payee.hex(),
            "reference": case.reference or None,
            "since": moment(case.since_ms),
            "until": f"{moment(case.until_ms)}, then the reserved funds are returned",
            "agreed": ", ".join(account.hex() for account in case.let_go_by) or None,
            "usually": None if usual is None else _usually(case),
            "sent since": "; ".join(map(_activity_text, case.since_held or ())) or None,
        }
    )
    asset = "" if payment is None else payment.asset
    for each in case.outcome.findings:
        # the headroom of an ALLOW finding assumes that this payment settles
        if each.decision != "ALLOW" and int(each.rule[1:]) < FIRST_CONTROL_RULE:
            typer.echo(finding_line(finding_document(each, terms, asset), asset))
    for control in control_findings(case.outcome.receipt, terms, asset):
        if control["decision"] != "ALLOW":
            typer.echo(control_line(control))
    if found := score_document(case.outcome.receipt):
        typer.echo(score_line(found))


def _usually(case: "WaitingPayment") -> str:
    usual = case.usual
    if usual is None or not usual.payments:
        return "nothing sent in the 30 days before this payment"
    many = f"{usual.payments} payments in {usual.days} days, typically {usual.typical}"
    return f"{many}, at most {usual.largest}; {usual.to_this_payee} to this payee"


def _rule_cells(rule: "RuleUsage") -> tuple[object, ...]:
    limit = f"{rule.threshold:,}{' %' * (rule.unit == '%')}"
    used, left = ("" if each is None else f"{each:,}" for each in (rule.used, rule.headroom))
    action = rule.action if rule.visible else f"{rule.action} (confidential)"
    since = "" if rule.counted_since_ms is None else moment(rule.counted_since_ms)
    return rule.asset, rule.subject, limit, used, left, action, since


def _limits_document(found: "Limits") -> dict[str, Any]:
    def text(amount: object) -> str | None:
        return None if amount is None else str(amount)

    return {
        "account": found.account.hex(),
        "tier": found.tier,
        "height": found.height,
        "time_ms": found.time_ms,
        "assets": {
            code: {
                "next_payment": str(each.next_payment),
                "bound": each.bound.value,
                "balance": str(each.balance),
                "one_payment": text(each.one_payment),
                "in_24_hours": text(each.in_24_hours),
                "sent": str(each.sent),
                "asks_up_to": text(each.asks_up_to),
                "more_at_ms": each.more_at_ms,
            }
            for code, each in found.assets.items()
        },
        "rules": [_json_fields(each) for each in found.rules],
    }
