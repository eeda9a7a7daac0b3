"""Checks level 9 against a model that only reads outcomes (I10).

- A key that an account's list does not name signs nothing alone.
- An unlink, and under dual approval a lift, follow the same request from another person.
"""

from collections import defaultdict

from tallystick.network.proofs.receipts import Cause, Outcome, Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    Restrict,
    SetLimitSigners,
    Transaction,
    UnlinkCustomer,
)
from tests.sim.checkers import require
from tests.sim.checkers.guards import GuardChecker


class DutyChecker:
    def __init__(self, guards: GuardChecker) -> None:
        self._guards = guards
        self._signers: dict[bytes, tuple[bytes, ...]] = {}
        self._requests: defaultdict[object, set[bytes]] = defaultdict(set)

    def check_outcome(self, transaction: Transaction, outcome: Outcome) -> None:
        if outcome.cause != Cause.TRANSACTION:
            return
        guards, sender = self._guards, transaction.account
        is_alone = sender in guards.joint_accounts and len(transaction.witnesses) == 1
        if (
            is_alone
            and sender in self._signers
            and outcome.reason != RejectReason.WRONG_KEYS.number
        ):
            is_named = transaction.witnesses[0].key in self._signers[sender]
            require(is_named, "I10", "a key that is not named signed alone")
            guards.case_counts["Level 9: named key signed alone"] += 1
        root = guards.roots.get(sender, sender)
        match transaction:
            case SetLimitSigners() if outcome.status == Status.SETTLED:
                self._signers[sender] = transaction.keys
            case UnlinkCustomer():
                self._check_two_people(transaction, outcome, transaction.holder)
            case Restrict(by_authority=False) if transaction.lift:
                appointment = guards.appointments.get(root)
                is_dual = root in guards.former_thresholds or (
                    appointment and appointment.two_above
                )
                is_attester = sender != root and sender == guards.roles.get((root, "attester"))
                if is_dual and not (is_attester and outcome.status == Status.SETTLED):
                    subject = root if transaction.whole_customer else transaction.holder
                    self._check_two_people(transaction, outcome, (subject, transaction.reference))

    def _check_two_people(self, change: Transaction, outcome: Outcome, subject: object) -> None:
        guards, senders = self._guards, self._requests[subject]
        if outcome.reason == RejectReason.SECOND_APPROVAL_NEEDED.number:
            senders.add(change.account)
        elif outcome.status == Status.SETTLED:
            people = {
                guards.roots.get(name, name) if name in guards.own_appointees else name
                for name in (*senders, change.account)
            }
            require(len(people) > 1, "I10", "one person undid a restriction or a link")
            guards.case_counts[f"Level 9: {type(change).__name__} by two people"] += 1
