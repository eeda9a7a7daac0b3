"""The actions that banks, payees and the issuer take before and after an order."""

from typing import TYPE_CHECKING

from tallystick import RestrictionFlag
from tests.lifecycle import drafts
from tests.lifecycle.histories import ASSET, Action
from tests.lifecycle.views import Account, Payment, decimal

if TYPE_CHECKING:
    from tests.lifecycle.scene import Scene
    from tests.lifecycle.senders import Sender

WAIT_S = 90


def act(scene: "Scene", action: Action, sender: "Sender", payment: Payment) -> None:
    """Take an action. `sender` takes those that its interface offers."""
    payer, order = payment.payer, payment.history.order
    match action:
        case "freeze payer":
            _restrict(scene, payer, RestrictionFlag.NO_DEBITS)
        case "restrict payee":
            _restrict(scene, payment.payees[0], RestrictionFlag.NO_CREDITS)
        case "block funds":
            blocked = {"amount": decimal(*order.amounts), "asset": ASSET}
            _restrict(scene, payer, RestrictionFlag.BLOCK_AMOUNT, **blocked)
            _restrict(scene, payment.payees[0], RestrictionFlag.NO_DEBITS)
        case "appoint settlement account":
            _appoint(scene, payer)
        case _:
            _end_pending(scene, action, sender, payment)


def lift_restrictions(scene: "Scene", payment: Payment) -> None:
    """Let the payee receive money again."""
    if "restrict payee" in payment.history.before:
        payee = payment.payees[0]
        assert scene.wallet(scene.root(payee.bank)).lift(payee.id)


def _end_pending(scene: "Scene", action: Action, sender: "Sender", payment: Payment) -> None:
    reviewer, order, payee = scene.reviewer, payment.history.order, payment.payees[0]
    reference = reviewer.resolve(payment.payer.id, payment.id).reference
    payment.digest = reference.digest
    match action:
        case "release":
            assert reviewer.release(reference)
        case "deny":
            assert reviewer.deny(reference)
        case "cancel":
            sender.cancel(payment)
        case "capture":
            sender.capture(payment, decimal(payment.outcome.amount))
        case "void":
            sender.void(payment)
        case "match":
            assert scene.wallet(payee).commit(drafts.deal(scene, payment))
        case "fund":
            issuer = scene.wallet(scene.root("central-bank"))
            assert issuer.issue(payment.payer.id, decimal(*order.amounts), ASSET)
        case "offset":
            _appoint(scene, payee)
            scene.wallet(payee).queue_payment(payment.payer.id, decimal(order.in_return), ASSET)
    if action in ("expire", "fund", "offset"):
        reviewer.wait_for_outcome(reference, timeout_s=WAIT_S)


def _restrict(scene: "Scene", account: Account, flags: RestrictionFlag, **more: str) -> None:
    assert scene.wallet(scene.root(account.bank)).restrict(account.id, flags, **more)


def _appoint(scene: "Scene", account: Account) -> None:
    """A bank has one settlement account. Its queued payments stay when the role passes on."""
    bank = scene.wallet(scene.root(account.bank))
    assert bank.assign_bank_role("settlement-account", account.id)
