"""The scenes of level 9, at which no one member of staff moves or frees the bank's money.

These scenes are frozen with their level. Put new tests in `tests/unit/contracts`.
"""

from typing import Any

from msgspec.structs import replace

from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.contracts.second_approvals import APPROVAL_MS
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    Ruling,
    SetLimitSigners,
    SetSigningLimits,
    SigningLimit,
    Transaction,
)
from tallystick.network.wire.transactions.banks import BankAction
from tallystick.network.wire.transactions.controls import Period
from tests.ledger_actions import limit_row
from tests.vectors.levels.bound_grants import NO_DEBITS, GrantScenario
from tests.vectors.levels.controls import HELD
from tests.vectors.levels.guarded_payments import BLOCK, REVIEW, SCREENING
from tests.vectors.levels.history_builder import HistoryBuilder, public_keys
from tests.vectors.levels.instructions import AUTHORIZED, CAPTURE, DENY, MAY_HOLD
from tests.vectors.levels.pauses import END
from tests.vectors.levels.queues import UNFUNDED
from tests.vectors.levels.scenario import DAY_MS, FUNDS_MINOR, Step

FIRST, SUSPENDED = "SECOND_APPROVAL_NEEDED", "BANK_SUSPENDED"
HIT = b"h" * 32


class DutyScenario(GrantScenario):
    """Adds a bank with dual approval, two reviewers, an attester and a settlement account."""

    def __init__(self, builder: HistoryBuilder | int, bank: int) -> None:
        super().__init__(builder)
        self.first, self.second, self.attester, self.joint = self.add_bank(bank)
        self.suspect, self.spare = self.open(self.root, self.root, first_key=65)
        self.expect(
            self.set_reviewers(self.first, self.second, two_above=500),
            self.assign_bank_role(self.root, "attester", self.attester),
            self.assign_bank_role(self.root, "settlement-account", self.joint),
            *(self.issue(account, 1_000) for account in (self.joint, self.suspect)),
        )

    def name_signers(self, account: bytes, *keys: int) -> SetLimitSigners:
        return self.sign(SetLimitSigners, account, keys=public_keys(*keys))

    def by_both(self, build: Any, *arguments: Any, **fields: Any) -> tuple[Step, Step]:
        """Return the same change from each reviewer."""
        first, second = (
            build(sender, *arguments, **fields) for sender in (self.first, self.second)
        )
        return (first, FIRST), second


def signed_by(key: int, transaction: Any) -> Any:
    witnesses = (entry for entry in transaction.witnesses if entry.key in public_keys(key))
    return replace(transaction, witnesses=tuple(witnesses))


def pay_with_named_keys(builder: HistoryBuilder | int) -> None:
    """Only named keys use signing limits, whatever happens to the limits and the other keys."""
    s = DutyScenario(builder, 70)

    def pay(key: int, amount: int = 1) -> Any:
        return signed_by(key, s.payment(s.joint, s.carol, amount))

    def set_limits(*limits: SigningLimit) -> Transaction:
        return s.sign(SetSigningLimits, s.joint, limits=limits)

    limit = SigningLimit("EUR", 5, 50)
    s.expect((s.name_signers(s.joint), "NOT_PERMITTED"), s.set_keys(s.joint, 80, 81))
    s.expect(
        set_limits(limit), pay(81), s.restrict(s.first, s.joint, REVIEW), (held := pay(81), HELD)
    )
    by_two = s.transfer(s.joint, s.carol, 2)
    s.expect(
        *s.by_both(s.restrict, s.joint, lift=REVIEW),
        (s.name_signers(s.joint, 82), "NOT_PERMITTED"),
        s.name_signers(s.joint, 80),
        (signed_by(80, s.name_signers(s.joint)), "WRONG_KEYS"),
        (signed_by(81, by_two), "WRONG_KEYS"),
        (signed_by(81, s.decide(s.joint, held, Ruling.CANCEL)), "WRONG_KEYS"),
        s.decide(s.first, held, Ruling.LET_GO),
        pay(80),
        (pay(80, 6), "WRONG_KEYS"),
    )
    assert s.final_label(held) == "KEYS_REPLACED"
    s.expect(by_two, set_limits(), set_limits(limit), s.set_keys(s.joint, 81, 82))
    s.expect((pay(81), "WRONG_KEYS"), (pay(82), "WRONG_KEYS"), s.name_signers(s.joint), pay(81))


def lift_with_two_people(builder: HistoryBuilder | int) -> None:
    """An approval covers one change of one state, for a day, and ends with its keys."""
    s = DutyScenario(builder, 71)

    def block(sender: bytes, amount: int) -> Transaction:
        return s.restrict(sender, s.customer, BLOCK, amount_minor=amount)

    def lift(sender: bytes, flags: int = BLOCK) -> Transaction:
        return s.restrict(sender, s.customer, lift=flags)

    s.expect(
        block(s.first, 5),
        (lift(s.first), FIRST),
        (lift(s.first), FIRST),
        (block(s.second, 4), FIRST),
    )
    s.expect(block(s.first, 6), (lift(s.second), FIRST))
    s.skip_to(s.now_ms + APPROVAL_MS)
    s.expect((lift(s.first), FIRST), s.set_keys(s.first, 80), (lift(s.second), FIRST))
    assert s.blocks(s.customer) == {bytes(32): 6}
    s.expect(lift(s.first, BLOCK | REVIEW))
    s.expect(block(s.first, 6), *s.by_both(lift), block(s.first, 6), (lift(s.second), FIRST))
    s.expect(s.set_reviewers(s.first, s.spare), (lift(s.root), FIRST), (lift(s.spare), FIRST))
    s.expect(s.endorse(s.first, endorsed := lift(s.root)), endorsed)
    s.expect(s.restrict(s.root, s.first, REVIEW))
    s.expect(s.endorse(s.first, own := s.restrict(s.root, s.first, lift=REVIEW)), (own, FIRST))
    s.expect(s.set_keys(s.root, 81, 82))
    s.expect(block(s.first, 7), (lift(s.root), FIRST))
    s.wait_for_notice()
    s.expect(lift(s.first), s.set_reviewers(s.first, two_above=0), block(s.first, 7), lift(s.root))


def lift_own_block_as_attester(builder: HistoryBuilder | int) -> None:
    """The attester lifts its own blocks alone, and nobody else can pass for it."""
    s = DutyScenario(builder, 72)

    def block(sender: bytes, amount: int = 5) -> Transaction:
        return s.restrict(sender, s.customer, BLOCK, amount_minor=amount, reference=HIT)

    def lift(sender: bytes) -> Transaction:
        return s.restrict(sender, s.customer, lift=BLOCK, reference=HIT)

    s.expect(block(s.attester), (lift(s.first), FIRST), lift(s.attester))
    s.expect(block(s.attester), s.set_keys(s.attester, 80, by=s.root))
    s.expect(
        (lift(s.attester), "ENDORSEMENT_MISSING"),
        block(s.root, 6),
        s.assign_bank_role(s.root, "attester", s.root),
        (lift(s.root), FIRST),
    )
    s.expect(s.assign_bank_role(s.root, "attester", s.first), (block(s.first, 7), FIRST))


def link_with_two_people(builder: HistoryBuilder | int) -> None:
    """One reviewer links ordinary customers, and two people undo any link that no order covers."""
    s = DutyScenario(builder, 73)
    s.expect(
        s.link(s.first, 1, s.suspect, s.spare),
        (s.link(s.first, 1, s.joint), FIRST),
        (s.link(s.first, 2, s.second, s.attester), FIRST),
        s.link(s.root, 2, s.second, s.attester),
        (s.link(s.first, 2, s.customer), FIRST),
        (s.unlink(s.second, s.attester), "NOT_PERMITTED"),
        (s.unlink(s.birch, s.attester), "NOT_PERMITTED"),
        (s.unlink(s.first, s.customer), "NO_CUSTOMER"),
        (s.unlink(s.first, s.second), FIRST),
        s.unlink(s.root, s.second),
        s.restrict(s.first, s.suspect, NO_DEBITS, whole_customer=True),
        (s.link(s.second, 1, s.joint), FIRST),
        (s.link(s.first, 1, s.customer), FIRST),
        s.link(s.first, 1, s.suspect),
        *s.by_both(s.unlink, s.spare),
        (s.unlink(s.first, s.suspect), "NOT_PERMITTED"),
    )


def unlink_under_order(builder: HistoryBuilder | int) -> None:
    """Only a link that is newer than every order can be undone, and only for seven days."""
    s = DutyScenario(builder, 74)

    def order() -> Transaction:
        return s.restrict(s.authority, s.suspect, NO_DEBITS, order=1, whole_customer=True)

    s.expect(s.link(s.first, 1, s.suspect), order())
    s.expect(
        *s.by_both(s.link, 1, s.joint, s.customer),
        (s.transfer(s.joint, s.carol, 1), "DECLINED"),
        (s.unlink(s.first, s.suspect), "UNDER_ORDER"),
        *s.by_both(s.unlink, s.joint),
        s.transfer(s.joint, s.carol, 1),
        order(),
        (s.unlink(s.first, s.customer), "UNDER_ORDER"),
    )
    s.expect(*s.by_both(s.link, 1, s.spare))
    s.wait_for_notice()
    s.expect((s.unlink(s.first, s.spare), "UNDER_ORDER"))


def unlink_within_limits(builder: HistoryBuilder | int) -> None:
    """Both sides keep the customer's totals, and funds in transit between them are counted once."""
    s = DutyScenario(builder, 75)
    row = limit_row("sent_amount", 100, Period.DAY, per_customer=True)
    s.expect(
        s.set_limits(s.root, row, for_bank=True),
        s.link(s.first, 1, s.customer, s.suspect),
        (outgoing := s.authorize(s.customer, s.suspect, 20), AUTHORIZED),
        (incoming := s.authorize(s.suspect, s.customer, 70), AUTHORIZED),
    )
    s.expect(
        s.resolve(s.suspect, outgoing, CAPTURE),
        s.resolve(s.customer, incoming, CAPTURE),
        *s.by_both(s.unlink, s.customer),
    )
    for payer in (s.customer, s.suspect):
        s.expect((s.transfer(payer, s.carol, 11), "DECLINED"), s.transfer(payer, s.carol, 10))
    s.expect(s.link(s.first, 2, s.customer), (s.transfer(s.customer, s.carol, 1), "DECLINED"))
    s.expect(*s.by_both(s.unlink, s.suspect))


def block_only_funded_payments(builder: HistoryBuilder | int) -> None:
    """Neither ending an unfunded payment nor a hit on it blocks other money of the bank."""
    s = GrantScenario(builder)
    hit = s.transfer(s.alice, s.savings, FUNDS_MINOR + 1)
    s.expect(
        s.set_limits(s.alder, SCREENING, holder=s.alice),
        s.assess(s.attester, hit, screening_hit=True),
        (hit, UNFUNDED),
    )
    assert s.blocks(s.alice) == {}
    s.run(
        unfunded := s.queue(s.alice, s.bob, FUNDS_MINOR + 1),
        funded := s.queue(s.alice, s.bob, FUNDS_MINOR, earliest_ms=s.now_ms + DAY_MS),
    )
    s.expect(
        *(s.pause(s.attester, payment, END) for payment in (unfunded, funded)),
        s.issue(s.alice, 1),
        (s.block(s.attester, s.alice, unfunded, 1), "NOT_PERMITTED"),
        s.block(s.attester, s.alice, funded, FUNDS_MINOR),
    )


def block_credit_after_new_seed(builder: HistoryBuilder | int) -> None:
    """A credit can be blocked exactly once, although the account's seed has been replaced."""
    s = GrantScenario(builder)
    s.expect(s.set_limits(s.alder, SCREENING, holder=s.alice))
    s.expect(credit := s.transfer(s.bob, s.alice, 5))
    s.expect(s.replace_seed(s.alice), s.replace_seed(s.alice))
    s.expect(s.block(s.attester, s.alice, credit, 5), s.unblock(s.attester, s.alice, credit))
    s.expect((s.block(s.attester, s.alice, credit, 5), "NOT_PERMITTED"))


def contain_thief_after_recovery(builder: HistoryBuilder | int) -> None:
    """Recovered keys freeze and rekey the bank's accounts during that suspension, and free none."""
    s = DutyScenario(builder, 76)
    s.expect(s.govern(76, BankAction.SUSPEND), s.propose(76))
    s.wait_for_delay()
    s.expect(
        (s.restrict(s.root, s.suspect, NO_DEBITS), SUSPENDED),
        (s.set_keys(s.customer, 80, by=s.root), SUSPENDED),
        s.complete(76),
    )
    s.expect(
        s.restrict(s.root, s.suspect, NO_DEBITS | BLOCK, amount_minor=5),
        s.set_keys(s.customer, 80, by=s.root),
        (s.restrict(s.first, s.customer, NO_DEBITS), "NOT_PERMITTED"),
        (s.restrict(s.root, s.suspect, lift=NO_DEBITS), SUSPENDED),
        (s.restrict(s.root, s.suspect, BLOCK, amount_minor=4), SUSPENDED),
        (s.restrict(s.root, s.carol, NO_DEBITS, order=1), SUSPENDED),
        (s.seize(s.root, s.suspect, s.spare, 1), SUSPENDED),
        s.govern(76, BankAction.REINSTATE),
        (s.transfer(s.suspect, s.carol, 1), "DECLINED"),
        (s.transfer(s.customer, s.carol, 1), "WRONG_KEYS"),
    )
    s.expect(s.govern(76, BankAction.SUSPEND), (s.restrict(s.root, s.spare, NO_DEBITS), SUSPENDED))
    s.expect(s.govern(76, BankAction.REINSTATE))


def deny_late_network_hits(builder: HistoryBuilder | int) -> None:
    """The network's late hit blocks a held payment's amount, if a timely one would have."""
    s = GrantScenario(builder)

    def report_hit(payment: Transaction) -> Transaction:
        return s.assess(s.authority, payment, screening_hit=True)

    rows = limit_row("screening", 0, if_missing=HOLD), limit_row("sent_amount", 20, action=HOLD)
    s.expect(
        s.assign_role(s.governor, "screening", s.authority),
        s.set_limits(s.alder, *rows, holder=s.savings),
    )
    small, exempt, at_once = (s.payment(s.savings, s.carol, amount) for amount in (1, 2, 4))
    denied, large = (s.split(s.savings, (s.carol, amount), options=MAY_HOLD) for amount in (8, 32))
    s.expect(*((payment, HELD) for payment in (small, exempt, denied, large)))
    s.expect(
        (at_once, HELD),
        s.resolve(s.reviewer, denied, DENY),
        *map(report_hit, (small, at_once, large, denied)),
        (s.decide(s.savings, small, Ruling.CANCEL), "NOT_WAITING"),
    )
    assert s.final_labels(small, at_once, large) == ["DENIED"] * 3
    s.expect(s.set_limits(s.alder, holder=s.savings))
    s.expect(report_hit(exempt), s.decide(s.reviewer, exempt, Ruling.DENY))
    assert s.blocks(s.savings) == {s.digest(small): 1, s.digest(at_once): 4, s.digest(large): 32}
    s.expect(s.assign_role(s.governor, "screening", NO_ACCOUNT))


def hand_over_to_rekeyed_author(builder: HistoryBuilder | int) -> None:
    """An endorsed handover is not immediate if the root account has replaced the new keys."""
    s = DutyScenario(builder, 77)
    s.expect(s.assign_bank_role(s.root, "limit-author", s.suspect))
    handover = s.assign_bank_role(s.root, "limit-author", s.spare)
    s.expect(s.endorse(s.suspect, handover), s.rekey(s.spare, by=s.root), handover)
    change = s.set_limits(s.root, for_bank=True)
    s.expect(s.endorse(s.suspect, change), change)


SCENARIOS = (
    pay_with_named_keys,
    lift_with_two_people,
    lift_own_block_as_attester,
    link_with_two_people,
    unlink_under_order,
    unlink_within_limits,
    block_only_funded_payments,
    block_credit_after_new_seed,
    contain_thief_after_recovery,
    deny_late_network_hits,
    hand_over_to_rekeyed_author,
)
