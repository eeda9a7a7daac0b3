"""Builds what a sender needs for an order: arguments, deals, requests and unsigned transactions."""

import time
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

from msgspec.structs import replace

from tallystick import Deal
from tallystick.network.wire.transactions import Leg, Resolve, Transaction
from tallystick.network.wire.transactions.instructions import InstructionOption, ResolveAction
from tallystick.wallet.core import hold_builder, instruction_builder, tx_builder
from tallystick.wallet.core.deal import to_wire_legs
from tests.lifecycle.histories import ASSET
from tests.lifecycle.views import Account, Payment, format_decimal

if TYPE_CHECKING:
    from tests.lifecycle.harness import LifecycleHarness


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def pending_lifetime(payment: Payment) -> timedelta:
    """Return for how long an instruction can be pending."""
    return timedelta(seconds=payment.history.order.valid_for_s or 3_600)


def single_leg_args(payment: Payment) -> tuple[str, str, str]:
    """Return the payee, amount and asset as most interfaces take them."""
    (amount,) = payment.history.order.amounts
    return payment.payees[0].id.hex() if payment.payees else "", format_decimal(amount), ASSET


def split_shares(payment: Payment) -> dict[str, str]:
    pairs = zip(payment.payees, payment.history.order.amounts, strict=True)
    return {payee.id.hex(): format_decimal(amount) for payee, amount in pairs}


def get_deal(harness: "LifecycleHarness", payment: Payment) -> Deal:
    """Return the payment's deal. Its deadline is fixed by the first call."""
    order, payer, payee = payment.history.order, payment.payer.id, payment.payees[0].id
    legs = (
        (payer, payee, format_decimal(*order.amounts), ASSET),
        (payee, payer, format_decimal(order.in_return), ASSET),
    )
    return harness.get_or_create(_create_deal, legs, pending_lifetime(payment))


def _create_deal(_: "LifecycleHarness", legs: tuple, duration: timedelta) -> Deal:
    return Deal("trade-42", legs, datetime.now(UTC) + duration)


def create_request(harness: "LifecycleHarness", payment: Payment) -> str:
    """Return the first payee's request for a split or an authorization."""
    order, payee = payment.history.order, payment.payees[0]
    terms = {"capture": "manual", "capture_within": pending_lifetime(payment)}
    if len(order.amounts) > 1:
        terms = {"split": split_shares(payment)}
    signer = harness.get_role_wallet(payee.bank, "credential-signer")
    badge = harness.sites[payee.bank].sign_payee_credential(signer, payee.id)
    total = format_decimal(sum(order.amounts))
    return str(harness.get_wallet(payee).request(total, ASSET, "order-1", badge=badge, **terms))


def build_unsigned_transaction(harness: "LifecycleHarness", payment: Payment) -> Transaction:
    """Return the transaction of an order. A seizure has been endorsed."""
    order, wallet = payment.history.order, harness.get_wallet(payment.sender)
    common = {"account": payment.sender.id, "id": payment.id, "now_ms": now_ms()}
    terms = wallet.wallet.terms
    if len(order.amounts) > 1 or order.kind in ("authorization", "deal", "queue"):
        return instruction_builder.build_instruction(
            terms, **_instruction_fields(harness, payment), **common
        )
    payee, amount, asset = single_leg_args(payment)
    if order.kind == "redemption":
        return instruction_builder.build_redeem_transaction(
            terms, amount=amount, asset=asset, **common
        )
    if order.kind == "seizure":
        options = {"cosigner": harness.reviewer.account, "id": payment.id}
        planned = wallet.plan_seizure(payment.payer.id, payee, amount, asset, **options)
        assert harness.reviewer.endorse(planned)
        return planned
    draft = (hold_builder.build_payment if order.may_wait else tx_builder.transfer)(
        terms,
        creditor=bytes.fromhex(payee),
        amount=amount,
        asset=asset,
        valid_for_ms=order.valid_for_s and order.valid_for_s * 1000,
        **common,
    )
    return replace(draft, settle_by_ms=now_ms() - 60_000) if order.is_overdue else draft


def _instruction_fields(harness: "LifecycleHarness", payment: Payment) -> dict[str, object]:
    order = payment.history.order
    if order.kind == "deal":
        deal_terms = get_deal(harness, payment)
        legs = to_wire_legs(deal_terms, harness.reviewer.wallet.terms)
        return {
            "legs": legs,
            "request": deal_terms.name_hash,
            "settle_by_ms": deal_terms.settle_by_ms,
        }
    pairs = zip(payment.payees, order.amounts, strict=True)
    fields = {
        "legs": [Leg(payment.payer.id, payee.id, ASSET, amount) for payee, amount in pairs],
        "settle_by_ms": instruction_builder.to_deadline_ms(pending_lifetime(payment), now_ms()),
    }
    if order.kind == "authorization":
        return fields | {"capturer": payment.payees[0].id}
    is_queued = order.kind == "queue"
    options = InstructionOption.MAY_QUEUE if is_queued else 0
    if order.may_wait:
        options |= InstructionOption.MAY_HOLD
    return fields | {"options": options}


def build_resolution(
    harness: "LifecycleHarness",
    payment: Payment,
    signer: Account,
    action: ResolveAction,
    amount_minor: int,
) -> Resolve:
    """Return the transaction that ends an instruction. `amount_minor` is the amount to capture, or
    0.
    """
    identifiers = payment.payer.id, payment.id, payment.digest
    pending = instruction_builder.PendingKey(
        *identifiers, ASSET, sum(payment.history.order.amounts)
    )
    common = {
        "account": signer.id,
        "id": payment.digest,
        "now_ms": now_ms(),
        "amount_minor": amount_minor,
    }
    return instruction_builder.build_resolve_transaction(
        harness.reviewer.wallet.terms, pending, action, **common
    )
