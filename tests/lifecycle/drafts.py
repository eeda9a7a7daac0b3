"""Builds what a sender needs for an order: arguments, deals, requests and unsigned transactions."""

import time
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

from msgspec.structs import replace

from tallystick import Deal
from tallystick.network.wire.transactions import Leg, Resolve, Transaction
from tallystick.network.wire.transactions.instructions import InstructionOption, ResolveAction
from tallystick.wallet.core import hold_builder, instruction_builder, tx_builder
from tallystick.wallet.core.deal import wire_legs
from tests.lifecycle.histories import ASSET
from tests.lifecycle.views import Account, Payment, decimal

if TYPE_CHECKING:
    from tests.lifecycle.scene import Scene


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def lifetime(payment: Payment) -> timedelta:
    """Return for how long an instruction can be pending."""
    return timedelta(seconds=payment.history.order.valid_for_s or 3_600)


def single_leg(payment: Payment) -> tuple[str, str, str]:
    """Return the payee, amount and asset as most interfaces take them."""
    (amount,) = payment.history.order.amounts
    return payment.payees[0].id.hex() if payment.payees else "", decimal(amount), ASSET


def shares(payment: Payment) -> dict[str, str]:
    pairs = zip(payment.payees, payment.history.order.amounts, strict=True)
    return {payee.id.hex(): decimal(amount) for payee, amount in pairs}


def deal(scene: "Scene", payment: Payment) -> Deal:
    """Return the payment's deal. Its deadline is fixed by the first call."""
    order, payer, payee = payment.history.order, payment.payer.id, payment.payees[0].id
    legs = (
        (payer, payee, decimal(*order.amounts), ASSET),
        (payee, payer, decimal(order.in_return), ASSET),
    )
    return scene.shared(_deal, legs, lifetime(payment))


def _deal(_: "Scene", legs: tuple, lasts: timedelta) -> Deal:
    return Deal("trade-42", legs, datetime.now(UTC) + lasts)


def request(scene: "Scene", payment: Payment) -> str:
    """Return the first payee's request for a split or an authorization."""
    order, payee = payment.history.order, payment.payees[0]
    terms = {"capture": "manual", "capture_within": lifetime(payment)}
    if len(order.amounts) > 1:
        terms = {"split": shares(payment)}
    badge = scene.wallet(scene.root(payee.bank)).sign_badge(payee.id, "Corner Shop")
    total = decimal(sum(order.amounts))
    return str(scene.wallet(payee).request(total, ASSET, "order-1", badge=badge, **terms))


def unsigned(scene: "Scene", payment: Payment) -> Transaction:
    """Return the transaction of an order. A seizure has been endorsed."""
    order, wallet = payment.history.order, scene.wallet(payment.sender)
    common = {"account": payment.sender.id, "id": payment.id, "now_ms": now_ms()}
    terms = wallet.wallet.terms
    if len(order.amounts) > 1 or order.kind in ("authorization", "deal", "queue"):
        return instruction_builder.instruction(
            terms, **_instruction_fields(scene, payment), **common
        )
    payee, amount, asset = single_leg(payment)
    if order.kind == "redemption":
        return instruction_builder.redeem(terms, amount=amount, asset=asset, **common)
    if order.kind == "seizure":
        options = {"cosigner": scene.reviewer.account, "id": payment.id}
        planned = wallet.plan_seizure(payment.payer.id, payee, amount, asset, **options)
        assert scene.reviewer.endorse(planned)
        return planned
    draft = (hold_builder.payment if order.may_wait else tx_builder.transfer)(
        terms,
        creditor=bytes.fromhex(payee),
        amount=amount,
        asset=asset,
        valid_for_ms=order.valid_for_s and order.valid_for_s * 1000,
        **common,
    )
    return replace(draft, settle_by_ms=now_ms() - 60_000) if order.is_overdue else draft


def _instruction_fields(scene: "Scene", payment: Payment) -> dict[str, object]:
    order = payment.history.order
    if order.kind == "deal":
        agreed = deal(scene, payment)
        legs = wire_legs(agreed, scene.reviewer.wallet.terms)
        return {"legs": legs, "request": agreed.name_hash, "settle_by_ms": agreed.settle_by_ms}
    pairs = zip(payment.payees, order.amounts, strict=True)
    fields = {
        "legs": [Leg(payment.payer.id, payee.id, ASSET, amount) for payee, amount in pairs],
        "settle_by_ms": instruction_builder.deadline_ms(lifetime(payment), now_ms()),
    }
    if order.kind == "authorization":
        return fields | {"capturer": payment.payees[0].id}
    is_queued = order.kind == "queue"
    options = InstructionOption.MAY_QUEUE * is_queued | InstructionOption.MAY_HOLD * order.may_wait
    return fields | {"options": options}


def resolution(
    scene: "Scene", payment: Payment, by: Account, action: ResolveAction, part: int
) -> Resolve:
    """Return the transaction that ends an instruction. `part` is the amount to capture, or 0."""
    named = payment.payer.id, payment.id, payment.digest
    pending = instruction_builder.PendingKey(*named, ASSET, sum(payment.history.order.amounts))
    common = {"account": by.id, "id": payment.digest, "now_ms": now_ms(), "amount_minor": part}
    return instruction_builder.resolve(scene.reviewer.wallet.terms, pending, action, **common)
