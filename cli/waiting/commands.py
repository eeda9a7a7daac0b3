"""The `tallystick holds` commands for reviewing held payments, and `tallystick account limits`.

The ledger enforces who may review a payment. The wallet's hold API verifies each held payment.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict
from decimal import Decimal
from typing import Annotated, Any, Final

import typer

from tallystick.cli.command_groups import top_level_group
from tallystick.cli.wallet_support.instruction_output import build_leg_document
from tallystick.cli.wallet_support.options import Holder, Json
from tallystick.cli.wallet_support.outcome_output import (
    build_finding_document,
    build_score_document,
    format_finding_line,
    format_score_line,
)
from tallystick.cli.wallet_support.output import show_json, show_pairs, show_table
from tallystick.cli.wallet_support.submission import Sending
from tallystick.network.proofs.aml_findings import FIRST_CONTROL_RULE
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.account_limits import Limits, RuleUsage
from tallystick.wallet.core.control_description import (
    describe_control_findings,
    format_control_finding,
)
from tallystick.wallet.core.display_text import format_timestamp
from tallystick.wallet.core.outcomes import Interim, Outcome, Reference
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import NotSent, OutcomeUnknown, WalletError
from tallystick.wallet.history.held_payments import PayerActivity, PayerBaseline, WaitingPayment
from tallystick.wallet.procedures.pending_payments import find_held_reference

app = top_level_group("holds")

OUTCOME_TIMEOUT_S: Final = 2.0
"""How long to wait for a released payment's outcome. It becomes final in the same block as the
decision, so every node has it by then.
"""

OUTCOME_UNKNOWN_MESSAGE: Final = (
    "The decision was recorded, but the payment's outcome is not known yet. Run `tallystick "
    "holds list` to see whether it is still held."
)

RULE_COLUMNS: Final = ("asset", "rule", "limit", "used", "left", "action", "counted since")

Digest = Annotated[str, typer.Argument(help="Digest of the payment, as shown by `holds list`.")]


@app.command("list")
def list_(*, holder: Holder, json: Json = False) -> None:
    """List your bank's held payments, oldest first.

    Each payment is verified against its receipt.
    """

    async def fetch_held_payments(wallet: Wallet) -> tuple[list[WaitingPayment], Terms]:
        return await wallet.held_payments(), wallet.terms

    held_payments, terms = holder.run_for_account(fetch_held_payments)
    if json:
        documents = [_build_held_payment_document(payment, terms) for payment in held_payments]
        show_json({"waiting": documents})
        return
    if not held_payments:
        typer.echo("no held payments")
    for held_payment in held_payments:
        _show_held_payment(held_payment, terms)


@app.command("release")
def release(payment: Digest, *, sender: Sending) -> None:
    """Release a held payment.

    Payments above the bank's dual approval threshold must also be released by a second reviewer.
    """

    release_message = ""

    async def release_payment(wallet: Wallet) -> Outcome:
        nonlocal release_message
        reference = None if sender.json else await find_held_reference(wallet, payment)
        outcome = await wallet.release(payment, id=sender.id, timeout_s=sender.timeout_s)
        if outcome and reference is not None:
            release_message = await _describe_release(wallet, reference)
        return outcome

    sender.send(release_payment)
    if release_message:
        typer.echo(release_message)


@app.command()
def deny(payment: Digest, *, sender: Sending) -> None:
    """Deny a held payment. The reserved funds return to the payer immediately."""
    sender.call(Wallet.deny, payment)


@app.command()
def cancel(payment: Digest, *, sender: Sending) -> None:
    """Cancel one of your held payments, or free the funds of a payment whose review is overdue."""
    sender.call(Wallet.cancel, payment)


@app.command("set-reviewers")
def set_reviewers(
    reviewer: Annotated[
        list[str] | None,
        typer.Argument(help="Reviewer accounts at this bank (40 hex digits each)."),
    ] = None,
    dual_approval_above: Annotated[
        list[str] | None,
        typer.Option(
            "--dual-approval-above",
            metavar="ASSET=AMOUNT",
            help="Require two reviewers to release payments above this amount. Repeat for each "
            "asset.",
        ),
    ] = None,
    *,
    sender: Sending,
) -> None:
    """Set your bank's reviewers, replacing the previous list.

    The bank's root account can always review payments, even if it is not on the list.
    """
    thresholds = _parse_asset_amounts(dual_approval_above or [])

    sender.call(Wallet.set_reviewers, reviewer or [], thresholds)


def limits(*, holder: Holder, json: Json = False) -> None:
    """Show how much an account can still send, and which limit applies.

    The data is verified against the genesis file, except for the table of rules, which comes from a
    single node. With a customer's token, only the rules that are visible to customers are shown.
    """
    account_limits = holder.run_for_account(Wallet.limits)
    if json:
        show_json(_build_limits_document(account_limits))
        return
    for asset_limits in account_limits.assets.values():
        typer.secho(str(asset_limits), bold=True)
        daily_limit = asset_limits.in_24_hours
        next_increase_ms = asset_limits.more_at_ms
        show_pairs(
            {
                "balance": asset_limits.balance,
                "one payment": asset_limits.one_payment,
                "within 24 hours": daily_limit and f"{asset_limits.sent} of {daily_limit}",
                "more from": next_increase_ms and format_timestamp(next_increase_ms),
                "held for review up to": asset_limits.asks_up_to,
            }
        )
    if account_limits.rules:
        show_table(RULE_COLUMNS, [_build_rule_cells(rule) for rule in account_limits.rules])
    block_time = format_timestamp(account_limits.time_ms)
    typer.echo(f"as of block {account_limits.height}, {block_time}; tier {account_limits.tier}")


async def _describe_release(wallet: Wallet, payment: Reference) -> str:
    """Describe the payment's state after a release decision.

    A settled decision does not imply a settled payment, because dual approval may require a second
    reviewer.
    """
    try:
        outcome = await wallet.wait_for_outcome(payment, timeout_s=OUTCOME_TIMEOUT_S)
    except OutcomeUnknown:
        with suppress(WalletError):
            if isinstance(await wallet.fetch_outcome(payment), Interim):
                return "The payment is still held: a second reviewer must also release it."
        return OUTCOME_UNKNOWN_MESSAGE
    except WalletError:
        return OUTCOME_UNKNOWN_MESSAGE
    return "The payment is settled." if outcome else f"The payment was not paid: {outcome}"


def _parse_asset_amounts(args: list[str]) -> Mapping[str, str]:
    pairs = [text.partition("=") for text in args]
    for asset, separator, amount in pairs:
        if not (asset and separator and amount):
            detail = "--dual-approval-above must be ASSET=AMOUNT, such as USD=10000.00"
            raise NotSent(RejectReason.BAD_FIELD, detail)
    amounts = {asset.strip().upper(): amount.strip() for asset, _, amount in pairs}
    if len(amounts) < len(pairs):
        raise NotSent(
            RejectReason.BAD_FIELD,
            "--dual-approval-above was given twice for the same asset",
        )
    return amounts


def _build_held_payment_document(held_payment: WaitingPayment, terms: Terms) -> dict[str, Any]:
    payment = held_payment.payment
    outcome = held_payment.outcome
    leg_fields = {} if payment else {"legs": [build_leg_document(leg) for leg in outcome.legs]}
    activities, customer_activities = (
        None if sent is None else list(map(_to_json_fields, sent))
        for sent in (held_payment.since_held, held_payment.customer_since_held)
    )
    return {
        "digest": held_payment.digest.hex(),
        "payer": outcome.reference.account.hex(),
        "payee": None if payment is None else payment.payee.hex(),
        **leg_fields,
        "amount": None if payment is None else str(payment.amount),
        "asset": None if payment is None else payment.asset,
        "id": outcome.reference.id.hex(),
        "reference": held_payment.reference,
        "since_ms": held_payment.since_ms,
        "until_ms": held_payment.until_ms,
        "let_go_by": [account.hex() for account in held_payment.let_go_by],
        "findings": _build_finding_documents(held_payment, terms),
        "usual": _build_baseline_document(held_payment.usual),
        "since_held": activities,
        "customer_usual": _build_baseline_document(held_payment.customer_usual),
        "customer_since_held": customer_activities,
    }


def _build_finding_documents(held_payment: WaitingPayment, terms: Terms) -> list[dict[str, Any]]:
    """Return a held payment's AML findings and fraud score as JSON objects."""
    outcome = held_payment.outcome
    asset = next((leg.asset for leg in outcome.legs), "")
    documents: list[dict[str, Any]] = [
        {"rule": finding.rule, "decision": finding.decision}
        for finding in outcome.findings
        if int(finding.rule[1:]) < FIRST_CONTROL_RULE
    ]
    documents += describe_control_findings(outcome.receipt, terms, asset)
    if fraud_score := build_score_document(outcome.receipt):
        documents.append(fraud_score)
    return documents


def _build_baseline_document(baseline: PayerBaseline | None) -> dict[str, Any] | None:
    """Return the payer's usual activity as a JSON object, or None if it is unknown."""
    if baseline is None:
        return None
    return {
        "payments": baseline.payments,
        "days": baseline.days,
        "largest": str(baseline.largest),
        "typical": str(baseline.typical),
        "to_this_payee": baseline.to_this_payee,
    }


def _to_json_fields(record: PayerActivity | RuleUsage) -> dict[str, Any]:
    fields = asdict(record).items()
    return {name: str(value) if isinstance(value, Decimal) else value for name, value in fields}


def _format_activity(activity: PayerActivity) -> str:
    parts = []
    if activity.payments:
        count = f"the newest {activity.payments}" if activity.is_partial else activity.payments
        parts.append(
            f"{count} settled ({activity.total} {activity.asset}), {activity.to_this_payee} of them to this"
            f" payee ({activity.to_this_payee_total} {activity.asset})"
        )
    if activity.held:
        parts.append(f"{activity.held} more held ({activity.held_total} {activity.asset})")
    return "; ".join(parts)


def _show_held_payment(held_payment: WaitingPayment, terms: Terms) -> None:
    payment = held_payment.payment
    baseline, activities = held_payment.usual, held_payment.since_held
    scope = baseline and "the whole paying and receiving accounts, which customers may share"
    if held_payment.customer_usual is not None:
        baseline, activities = held_payment.customer_usual, held_payment.customer_since_held
        scope = None
    if payment is not None:
        typer.secho(f"{payment.amount} {payment.asset}", bold=True)
    else:
        for leg in held_payment.outcome.legs:
            typer.secho(f"{leg.amount} {leg.asset} to {leg.payee.hex()}", bold=True)
    deadline = format_timestamp(held_payment.until_ms)
    show_pairs(
        {
            "digest": held_payment.digest.hex(),
            "payer": held_payment.outcome.reference.account.hex(),
            "payee": None if payment is None else payment.payee.hex(),
            "reference": held_payment.reference or None,
            "since": format_timestamp(held_payment.since_ms),
            "until": f"{deadline}, then it expires unpaid",
            "agreed": ", ".join(account.hex() for account in held_payment.let_go_by) or None,
            "usually": None if baseline is None else _format_usual_activity(baseline),
            "sent since": "; ".join(map(_format_activity, activities or ())) or None,
            "counted": scope,
        }
    )
    asset = "" if payment is None else payment.asset
    for finding in held_payment.outcome.findings:
        # the headroom of an ALLOW finding assumes that this payment settles
        if finding.decision != "ALLOW" and int(finding.rule[1:]) < FIRST_CONTROL_RULE:
            typer.echo(format_finding_line(build_finding_document(finding, terms, asset), asset))
    for control in describe_control_findings(held_payment.outcome.receipt, terms, asset):
        if control["decision"] != "ALLOW":
            typer.echo(format_control_finding(control))
    if fraud_score := build_score_document(held_payment.outcome.receipt):
        typer.echo(format_score_line(fraud_score))


def _format_usual_activity(baseline: PayerBaseline) -> str:
    if not baseline.payments:
        return "nothing sent in the 30 days before this payment"
    noun = "payment" if baseline.payments == 1 else "payments"
    summary = f"{baseline.payments} {noun} in {baseline.days} days, typically {baseline.typical}"
    return f"{summary}, at most {baseline.largest}; {baseline.to_this_payee} to this payee"


def _build_rule_cells(rule: RuleUsage) -> tuple[object, ...]:
    limit = f"{rule.threshold:,}{' %' if rule.unit == '%' else ''}"
    used, remaining = (
        "" if amount is None else f"{amount:,}" for amount in (rule.used, rule.headroom)
    )
    action = rule.action if rule.visible else f"{rule.action} (confidential)"
    since = "" if rule.counted_since_ms is None else format_timestamp(rule.counted_since_ms)
    return rule.asset, rule.subject, limit, used, remaining, action, since


def _build_limits_document(account_limits: Limits) -> dict[str, Any]:
    def format_amount(amount: object) -> str | None:
        return None if amount is None else str(amount)

    return {
        "account": account_limits.account.hex(),
        "tier": account_limits.tier,
        "height": account_limits.height,
        "time_ms": account_limits.time_ms,
        "assets": {
            code: {
                "next_payment": str(asset_limits.next_payment),
                "bound": asset_limits.bound.value,
                "balance": str(asset_limits.balance),
                "one_payment": format_amount(asset_limits.one_payment),
                "in_24_hours": format_amount(asset_limits.in_24_hours),
                "sent": str(asset_limits.sent),
                "asks_up_to": format_amount(asset_limits.asks_up_to),
                "more_at_ms": asset_limits.more_at_ms,
            }
            for code, asset_limits in account_limits.assets.items()
        },
        "rules": [_to_json_fields(rule) for rule in account_limits.rules],
    }
