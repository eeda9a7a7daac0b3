"""Keeps payments held, queued and awaiting approval during a fault, and ends them afterwards."""

import random
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from typing import Final

from localnet.https_hub import Event
from localnet.hub_audit import PAYMENT
from localnet.hub_messages import Order
from localnet.hub_traffic import HubTraffic
from localnet.waiting import TIMEOUT_S, wait_until
from tallystick.network.proofs.uetr_ids import derive_payment_id, parse_uetr_id
from tallystick.wallet.core.outcomes import Interim, Settled
from tallystick.wallet.errors import WalletError

POLL_S: Final = 1.0
LARGE_MINOR: Final = 10_000_01
"""The smallest amount that needs an approver."""
DECISION_S: Final = 10.0
"""How long an approver or a reviewer waits for the outcome."""


@dataclass(slots=True)
class PendingPayments:
    """The redundant bank's payments that do not end by themselves."""

    traffic: HubTraffic
    rng: random.Random
    orders: list[Order] = field(default_factory=list)

    def add(self) -> None:
        """Send one payment for each state, and wait until it is in that state."""
        bank = self.traffic.network.bank_b
        held, queued, large = (self.traffic.generate_order(bank.bic, self.rng) for _ in range(3))
        orders = [
            replace(held, debtor=bank.get_limited_customer("hold"), amount_minor=1_000_01),
            replace(queued, currency="USD", amount_minor=100_00),  # more than the bank has
            replace(large, amount_minor=LARGE_MINOR),
        ]
        self.orders += orders
        self.traffic.send_payments(orders)
        *ledger_ids, large_id = (derive_payment_id(PAYMENT, order.uetr) for order in orders)
        with bank.staff["ben"].open_wallet() as wallet:
            account = wallet.account

            def are_pending() -> bool:
                outcomes = [wallet.fetch_outcome(account, id_) for id_ in ledger_ids]
                states = [outcome.is_queued for outcome in outcomes if isinstance(outcome, Interim)]
                return states == [False, True] and bool(
                    wallet.list_approvals(payment=(account, large_id))
                )

            poll_wallets(are_pending, f"not held, queued and awaiting approval: {orders}")
        poll_wallets(lambda: orders[-1] in self.traffic.records.orders, "the hub has no response")

    def finish(self) -> None:
        """Recall the queued payments, release the held ones, and approve whatever is waiting."""
        traffic, bank = self.traffic, self.traffic.network.bank_b
        ids = {derive_payment_id(PAYMENT, order.uetr) for order in self.orders}
        for order in self.orders:
            if order.currency == "USD":
                traffic.recall(order, is_early=False)
        with ExitStack() as stack:
            approver, *reviewers = (
                stack.enter_context(bank.staff[name].open_wallet())
                for name in ("ben", "olga", "omar")
            )

            def decide() -> bool:
                for approval in approver.list_approvals():
                    if approval.state == "waiting":
                        self._record_outcome(approver.approve(approval, timeout_s=DECISION_S))
                for reviewer in reviewers:
                    for payment in reviewer.held_payments():
                        if payment.outcome.reference.id in ids:
                            with suppress(WalletError):
                                reviewer.release(payment, timeout_s=DECISION_S)
                return not traffic.list_unfinished(self.orders)

            poll_wallets(decide, f"not all have ended: {[order.uetr for order in self.orders]}")

    def _record_outcome(self, outcome: object) -> None:
        """Have the audit check a settlement that the approver saw."""
        if isinstance(outcome, Settled) and (id_ := parse_uetr_id(outcome.reference.id)):
            bic = self.traffic.network.bank_b.bic
            self.traffic.receive(Event(bic, "", "pacs.002", id_.uetr, "ACSC", about=PAYMENT))


def poll_wallets(condition: Callable[[], bool], timeout_message: str) -> None:
    """Wait for a condition whose wallets may fail while the services recover."""
    wait_until(condition, timeout_message, 2 * TIMEOUT_S, ignoring=WalletError, interval_s=POLL_S)
