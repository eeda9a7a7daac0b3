"""The actions that banks, payees and the issuer take before and after an order."""

from typing import TYPE_CHECKING

from localnet.waiting import TIMEOUT_S
from tallystick import RestrictionFlag
from tests.lifecycle import drafts
from tests.lifecycle.histories import ASSET, Action
from tests.lifecycle.views import Account, Payment, format_decimal

if TYPE_CHECKING:
    from tests.lifecycle.harness import LifecycleHarness
    from tests.lifecycle.senders import Sender


def perform_action(
    harness: "LifecycleHarness", action: Action, sender: "Sender", payment: Payment
) -> None:
    """Take an action. `sender` takes those that its interface offers."""
    payer, order = payment.payer, payment.history.order
    match action:
        case "freeze payer":
            _restrict(harness, payer, RestrictionFlag.NO_DEBITS)
        case "restrict payee":
            _restrict(harness, payment.payees[0], RestrictionFlag.NO_CREDITS)
        case "block funds":
            blocked = {"amount": format_decimal(*order.amounts), "asset": ASSET}
            _restrict(harness, payer, RestrictionFlag.BLOCK_AMOUNT, **blocked)
            _restrict(harness, payment.payees[0], RestrictionFlag.NO_DEBITS)
        case "appoint settlement account":
            harness.sites[payer.bank].appoint_settlement_account(payer.id)
        case _:
            _end_pending(harness, action, sender, payment)


def lift_restrictions(harness: "LifecycleHarness", payment: Payment) -> None:
    """Let the payee receive money again."""
    if "restrict payee" in payment.history.before:
        lift_restriction(harness, payment.payees[0])


def lift_restriction(harness: "LifecycleHarness", account: Account) -> None:
    """Lift an account's restriction, with a second reviewer if its bank has dual approval."""
    outcome = harness.get_role_wallet(account.bank, "officer").lift(account.id)
    if not outcome:
        assert outcome.reason.code == "SECOND_APPROVAL_NEEDED"
        with harness.sites[account.bank].open_reviewer_wallet() as reviewer:
            assert reviewer.lift(account.id)


def _end_pending(
    harness: "LifecycleHarness", action: Action, sender: "Sender", payment: Payment
) -> None:
    reviewer, order, payee = harness.reviewer, payment.history.order, payment.payees[0]
    reference = reviewer.fetch_outcome(payment.payer.id, payment.id).reference
    payment.digest = reference.digest
    match action:
        case "release":
            assert reviewer.release(reference)
        case "deny":
            assert reviewer.deny(reference)
        case "cancel":
            sender.cancel(payment)
        case "capture":
            sender.capture(payment, format_decimal(payment.outcome.amount))
        case "void":
            sender.void(payment)
        case "match":
            assert harness.get_wallet(payee).commit(drafts.get_deal(harness, payment))
        case "fund":
            issuer = harness.get_role_wallet("central-bank", "issuer")
            assert issuer.issue(payment.payer.id, format_decimal(*order.amounts), ASSET)
        case "offset":
            harness.sites[payee.bank].appoint_settlement_account(payee.id)
            harness.get_wallet(payee).queue_payment(
                payment.payer.id, format_decimal(order.in_return), ASSET
            )
    if action in ("expire", "fund", "offset"):
        reviewer.wait_for_outcome(reference, timeout_s=TIMEOUT_S)


def _restrict(
    harness: "LifecycleHarness", account: Account, flags: RestrictionFlag, **options: str
) -> None:
    assert harness.get_role_wallet(account.bank, "officer").restrict(account.id, flags, **options)
