"""The scenes of level 8's rules for pending payments.

Each one asserts its outcomes at level 8, and also at level 7, where it shows the fault.
"""

from typing import Any

from msgspec.structs import replace

from tallystick.contracts.aml.restriction_changes import OVERFLOW_REFERENCE
from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.contracts.state import read_level
from tallystick.network.wire import bounds
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    Attest,
    ReplaceKeys,
    Restrict,
    Ruling,
    SetSigningLimits,
    SigningLimit,
    Subject,
    Transaction,
)
from tallystick.network.wire.transactions.controls import (
    POSSIBLE_MATCH,
    Assessment,
    Period,
    RestrictionFlag,
)
from tallystick.network.wire.transactions.instructions import ResolveAction
from tests.ledger_actions import limit_row
from tests.ledger_restrictions import list_restrictions
from tests.vectors.levels.banks import BankScenario
from tests.vectors.levels.controls import HELD
from tests.vectors.levels.history_builder import HistoryBuilder, public_keys
from tests.vectors.levels.instructions import AUTHORIZED, CANCEL, CAPTURE, COMMITTED, DENY, MAY_HOLD
from tests.vectors.levels.pauses import END, FREEZE, PAUSE, RESUME
from tests.vectors.levels.queues import LARGE, MAY_QUEUE, UNFUNDED
from tests.vectors.levels.scenario import DAY_MS, FUNDS_MINOR
from tests.vectors.levels.settlement import CLOSED, make_short_day

BLOCK, REVIEW = RestrictionFlag.BLOCK_AMOUNT, RestrictionFlag.REVIEW
SCREENING = limit_row("screening", 0)


class GuardedScenario(BankScenario):
    """Adds what the scenes of level 8 share."""

    def pick_unfunded(self, if_blockable: str, otherwise: str) -> str:
        """Return an outcome that depends on whether an unfunded payment can be blocked."""
        only_funded = read_level(self.builder.ledger).blocks_only_funded
        return otherwise if only_funded else self.pick(if_blockable, otherwise)

    def flag(self, payment: Transaction) -> Attest:
        """Return the attester's report of a possible sanctions match."""
        value = Assessment(screening_hit=True).value | POSSIBLE_MATCH
        return self.attest(self.attester, payment, Subject.ASSESSMENT, value)

    def blocks(self, holder: bytes) -> dict[bytes, int]:
        """Return an account's blocked amounts by reference."""
        restrictions = list_restrictions(self.builder.ledger.records, holder)
        return {entry.reference: entry.amount_minor for entry in restrictions if entry.amount_minor}

    def block(self, sender: bytes, holder: bytes, payment: Transaction, amount: int) -> Restrict:
        return self.restrict(
            sender, holder, BLOCK, reference=self.digest(payment), amount_minor=amount
        )

    def unblock(self, sender: bytes, holder: bytes, payment: Transaction) -> Restrict:
        return self.restrict(sender, holder, lift=BLOCK, reference=self.digest(payment))

    def set_keys(self, holder: bytes, *keys: int, by: bytes = b"") -> ReplaceKeys:
        """Return a replacement with keys that must all sign."""
        fields = {"holder": holder, "keys": public_keys(*keys), "threshold": len(keys)}
        return self.sign(ReplaceKeys, by or holder, **fields)

    def limit_days(self, limit: int) -> None:
        """Set rule R04, and a review limit that covers nothing."""
        self.expect(self.change_rules({(2, "EUR"): 0, (4, "EUR"): limit}))


def with_one_key(transaction: Any) -> Any:
    return replace(transaction, witnesses=transaction.witnesses[:1])


def clear_hits_within_limits(builder: HistoryBuilder | int) -> None:
    """Clearing a hit settles nothing past the 24-hour limit or past a row that needs a reviewer."""
    s = GuardedScenario(builder)
    s.limit_days(1_000)
    rows = SCREENING, limit_row("sent_amount", 700, Period.DAY, HOLD)
    s.expect(s.set_limits(s.alder, *rows, holder=s.savings))
    first, second, third = payments = [s.payment(s.savings, s.carol, 500) for _ in range(3)]
    s.expect(
        *map(s.flag, payments),
        (first, HELD),
        (second, HELD),
        (third, s.pick("ROLLING_TOTAL", HELD)),
    )
    s.run(*(s.pause(s.attester, payment, RESUME) for payment in payments))
    assert s.balance(s.carol) == s.pick(500, 1_500)
    s.expect((s.decide(s.reviewer, second, Ruling.LET_GO), s.pick("SETTLED", "NOT_WAITING")))


def review_within_limits(builder: HistoryBuilder | int) -> None:
    """A bank's own review waives no limit of the network, and what it denies stops counting."""
    s = GuardedScenario(builder)
    s.limit_days(1_000)
    s.expect(
        s.restrict(s.alder, s.savings, REVIEW),
        (released := s.payment(s.savings, s.carol, 600), HELD),
        (denied := s.split(s.savings, (s.carol, 400), options=MAY_HOLD), HELD),
    )
    s.expect(s.decide(s.alder, released, Ruling.LET_GO), s.resolve(s.alder, denied, DENY))
    s.expect(
        (s.payment(s.savings, s.carol, 401), s.pick("ROLLING_TOTAL", HELD)),
        (s.payment(s.savings, s.carol, 400), HELD),
    )
    # What the network's review limit allows does not hold up later payments.
    s.expect(s.change_rules({(2, "EUR"): 5_000}))
    s.expect((large := s.payment(s.alice, s.carol, 4_000), HELD))
    s.expect(s.decide(s.reviewer, large, Ruling.LET_GO), s.transfer(s.alice, s.carol, 1_000))
    s.limit_days(10**8)


def block_what_a_pause_returns(builder: HistoryBuilder | int) -> None:
    """However a paused payment ends, its funds are blocked until a reviewer frees them."""
    s = GuardedScenario(builder)
    s.expect(s.set_limits(s.alder, SCREENING, holder=s.savings))
    expiring, denied = s.payment(s.savings, s.carol, 6_000), s.payment(s.savings, s.carol, 200)
    legs = s.leg(s.savings, s.bob, 70), s.leg(s.bob, s.savings, 7, "JPY")
    s.expect(
        *map(s.flag, (expiring, denied)),
        (expiring, HELD),
        (denied, HELD),
        (voided := s.authorize(s.savings, s.bob, 30), AUTHORIZED),
        (side := s.commit(s.savings, 0x8DEA1, legs, s.now_ms + 40_000), COMMITTED),
    )
    s.expect(
        s.pause(s.attester, voided, PAUSE),
        s.pause(s.attester, side, PAUSE),
        s.decide(s.reviewer, denied, Ruling.DENY),
        s.resolve(s.bob, voided, ResolveAction.VOID),
        (s.resolve(s.savings, side, CANCEL), s.pick("DECLINED", "SETTLED")),
    )
    s.skip_to(s.now_ms + 120_000)
    s.sweep()
    assert s.final_label(expiring) == "NOBODY_DECIDED"
    amounts = {expiring: 6_000, denied: 200, voided: 30, side: 70}
    assert s.blocks(s.savings) == s.pick({s.digest(key): amounts[key] for key in amounts}, {})
    s.expect(
        (s.transfer(s.savings, s.carol, 3_701), s.pick("DECLINED", "SETTLED")),
        (s.unblock(s.attester, s.savings, expiring), s.pick("NOT_PERMITTED", "NO_RESTRICTION")),
        (s.unblock(s.reviewer, s.savings, expiring), s.pick("SETTLED", "NO_RESTRICTION")),
        s.transfer(s.savings, s.carol, 3_701),
    )


def overflow_blocks(builder: HistoryBuilder | int) -> None:
    """Amounts for which a customer's account has no room are added up in one block."""
    s = GuardedScenario(builder)
    s.expect(s.set_limits(s.alder, SCREENING, holder=s.savings))
    payments = [s.payment(s.savings, s.carol, 10) for _ in range(bounds.RESTRICTIONS_MAX + 2)]
    s.expect(*map(s.flag, payments), *((payment, HELD) for payment in payments))
    s.expect(*(s.pause(s.attester, payment, END) for payment in payments))
    assert sum(s.blocks(s.savings).values()) == s.pick(180, 0)
    assert s.blocks(s.savings).get(OVERFLOW_REFERENCE) == s.pick(20, None)


def block_on_settlement_account(builder: HistoryBuilder | int) -> None:
    """The attester blocks the amount of one identified payment there, once, and nothing else."""
    s = GuardedScenario(builder)
    allowed = s.pick("SETTLED", "NOT_PERMITTED")
    s.expect(
        s.set_limits(s.alder, SCREENING, holder=s.alice), s.link(s.alder, 0x81, s.alice, s.blocked)
    )
    held = s.payment(s.alice, s.bob, 8_000)
    s.expect(
        s.flag(held),
        (held, HELD),
        (queued := s.queue(s.alice, s.bob, LARGE), UNFUNDED),
        incoming := s.transfer(s.bob, s.alice, 300),
        (rejected := s.transfer(s.bob, s.alice, LARGE), UNFUNDED),
    )
    s.expect(s.pause(s.attester, held, END), s.pause(s.attester, queued, END))
    assert s.blocks(s.alice) == s.pick({s.digest(held): 8_000}, {})
    s.expect(
        (s.block(s.attester, s.alice, rejected, 1), "NOT_PERMITTED"),
        (s.block(s.attester, s.alice, incoming, 301), "NOT_PERMITTED"),
        (s.block(s.attester, s.alice, incoming, 300), allowed),
        (s.unblock(s.attester, s.alice, incoming), allowed),
        (s.block(s.attester, s.alice, incoming, 300), "NOT_PERMITTED"),
        (s.block(s.attester, s.alice, queued, 2_301), s.pick_unfunded(UNFUNDED, "NOT_PERMITTED")),
        (s.block(s.attester, s.alice, queued, 2_300), s.pick_unfunded("SETTLED", "NOT_PERMITTED")),
        (s.restrict(s.attester, s.alice, FREEZE, reference=s.digest(incoming)), "NOT_PERMITTED"),
        (s.seize(s.attester, s.alice, s.savings, 1, reference=s.digest(held)), "NOT_PERMITTED"),
        (s.transfer(s.alice, s.bob, 1), s.pick_unfunded("DECLINED", "SETTLED")),
        (
            s.restrict(s.attester, s.blocked, FREEZE, reference=b"h" * 32, whole_customer=True),
            s.pick("NOT_PERMITTED", "SETTLED"),
        ),
    )


def block_many_payments(builder: HistoryBuilder | int) -> None:
    """A settlement account has room for more than 16 blocks, from hits and from its bank."""
    s = GuardedScenario(builder)
    s.expect(s.set_limits(s.alder, SCREENING, holder=s.alice))
    hits = [s.transfer(s.alice, s.bob, 10) for _ in range(bounds.RESTRICTIONS_MAX + 2)]
    s.expect(*map(s.flag, hits), *((hit, "DECLINED") for hit in hits))
    assert len(s.blocks(s.alice)) == s.pick(18, 16)
    further = s.restrict(s.reviewer, s.alice, BLOCK, reference=b"f" * 32, amount_minor=1)
    s.expect((further, s.pick("SETTLED", "TOO_MANY_RESTRICTIONS")))


def release_on_late_result(builder: HistoryBuilder | int) -> None:
    """A late clear result lifts a hold that nothing else caused, through every other control."""
    s = GuardedScenario(builder)
    rows = (
        limit_row("screening", 0, if_missing=HOLD),
        limit_row("fraud_score", 7_000, action=HOLD, if_missing=HOLD),
        limit_row("sent_amount", 100, action=HOLD),
    )
    s.expect(s.set_limits(s.alder, *rows, holder=s.savings))
    clear, large, partial, risky, hit, frozen = (
        s.payment(s.savings, s.carol, amount) for amount in (1, 101, 3, 4, 5, 6)
    )
    split = s.split(s.savings, (s.carol, 7), options=MAY_HOLD)
    held = clear, split, large, partial, risky, hit, frozen
    s.expect(*((payment, HELD) for payment in held))

    def assess(payment: Transaction, score: int | None = 0) -> Attest:
        return s.assess(s.attester, payment, screening_hit=False, score=score)

    same_block = s.payment(s.savings, s.carol, 8)
    possible_match = Assessment(0, screening_hit=True).value | POSSIBLE_MATCH
    s.expect(
        *map(assess, (clear, split, large)),
        assess(partial, None),
        assess(risky, 7_000),
        s.attest(s.attester, hit, Subject.ASSESSMENT, possible_match),
        (same_block, HELD),
        assess(same_block),
    )
    released = s.pick("SETTLED", None)
    assert s.final_labels(same_block, *held) == [*[released] * 3, *[None] * 5]
    s.expect(*(s.pause(s.attester, payment, RESUME) for payment in (large, partial, risky, hit)))
    assert s.final_labels(large, partial, risky, hit) == [None, None, None, released]
    s.expect(s.restrict(s.reviewer, s.savings, RestrictionFlag.NO_DEBITS), assess(frozen))
    assert s.final_label(frozen) == s.pick("DECLINED", None)


def keep_own_authorization(builder: HistoryBuilder | int) -> None:
    """A root account neither pauses nor ends its own authorization."""
    s = GuardedScenario(builder)
    ended, paused = (s.authorize(s.alder, s.bob, amount) for amount in (50, 60))
    s.expect(s.issue(s.alder, 110), (ended, AUTHORIZED), (paused, AUTHORIZED))
    s.expect(
        (s.pause(s.alder, ended, END), s.pick("NOT_PENDING", "SETTLED")),
        (s.pause(s.alder, paused, PAUSE), s.pick("NOT_PENDING", "SETTLED")),
        (s.resolve(s.bob, ended, CAPTURE), s.pick("SETTLED", "DENIED")),
        (s.resolve(s.bob, paused, CAPTURE), s.pick("SETTLED", "DECLINED")),
    )


def cancel_with_one_key(builder: HistoryBuilder | int) -> None:
    """One key under signing limits cancels a queued or held payment that is not paused."""
    s = GuardedScenario(builder)
    allowed = s.pick("SETTLED", "WRONG_KEYS")
    s.expect(s.set_keys(s.alice, 60, 61))
    legs = s.leg(s.alice, s.bob, 70), s.leg(s.bob, s.alice, 7, "JPY")
    s.expect(
        (queued := s.queue(s.alice, s.bob, LARGE), UNFUNDED),
        (paused := s.queue(s.alice, s.bob, LARGE), UNFUNDED),
        (side := s.commit(s.alice, 0x8DEA2, legs, s.now_ms + DAY_MS), COMMITTED),
        s.restrict(s.reviewer, s.alice, REVIEW),
        (held := s.payment(s.alice, s.bob, 5), HELD),
        (with_one_key(s.resolve(s.alice, queued, CANCEL)), "WRONG_KEYS"),
        s.sign(SetSigningLimits, s.alice, limits=(SigningLimit("EUR", 1, 1),)),
        s.pause(s.attester, paused, PAUSE),
    )
    withdrawal = s.resolve(s.alice, side, CANCEL)
    s.expect(
        (with_one_key(s.resolve(s.alice, queued, CANCEL)), allowed),
        (with_one_key(s.decide(s.alice, held, Ruling.CANCEL)), allowed),
        (with_one_key(s.resolve(s.alice, paused, CANCEL)), s.pick("DECLINED", "WRONG_KEYS")),
        (with_one_key(withdrawal), "WRONG_KEYS"),
    )
    assert s.final_labels(queued, held) == s.pick(["REVOKED", "CANCELLED"], [None, None])
    s.expect(withdrawal, s.pause(s.attester, paused, END))  # the stripped copy did not use the id
    assert s.balance(s.alice) == FUNDS_MINOR - s.pick(0, 5)


def bind_former_settlement_account(builder: HistoryBuilder | int) -> None:
    """An account does not escape the close by becoming a customer's account for one payment."""
    s = GuardedScenario(builder)
    first = make_short_day(s, s.now_ms)
    second = make_short_day(s, s.now_ms + 60_000, later=1)
    s.expect(s.calendar(s.central, first, second))
    s.skip_to(first.close_ms)
    s.expect(
        s.assign_bank_role(s.alder, "settlement-account", NO_ACCOUNT),
        (s.transfer(s.alice, s.bob, 1), s.pick("NOT_PERMITTED", "SETTLED")),
        (s.queue(s.alice, s.bob, 1), s.pick(CLOSED, "SETTLED")),
        s.transfer(s.savings, s.bob, 1),
    )
    s.skip_to(second.open_ms)
    s.expect(s.transfer(s.alice, s.bob, 1))
    s.skip_to(second.close_ms)


def queue_possible_match(builder: HistoryBuilder | int) -> None:
    """An unfunded payment with a possible match stays queued and paused until it is decided."""
    s = GuardedScenario(builder)
    s.expect(s.set_limits(s.alder, SCREENING, holder=s.alice))
    amount = FUNDS_MINOR + 5
    cleared, confirmed = payments = [
        s.queue(s.alice, s.bob, amount, options=MAY_QUEUE | MAY_HOLD) for _ in range(2)
    ]
    s.expect(
        *map(s.flag, payments), *((payment, s.pick(UNFUNDED, "DECLINED")) for payment in payments)
    )
    s.expect(
        s.issue(s.alice, amount + 5),
        (s.resolve(s.alice, cleared, CANCEL), s.pick("DECLINED", "NOT_PENDING")),
    )
    s.sweep()
    assert s.balance(s.alice) == 2 * amount
    assert sum(s.blocks(s.alice).values()) == s.pick(0, FUNDS_MINOR)
    s.run(s.pause(s.attester, cleared, RESUME), s.pause(s.attester, confirmed, END))
    s.sweep()
    assert s.final_labels(cleared, confirmed) == s.pick(["SETTLED", "REVOKED"], [None, None])
    s.expect(
        (s.block(s.attester, s.alice, cleared, amount), "NOT_PERMITTED"),
        (s.block(s.attester, s.alice, confirmed, amount), s.pick("SETTLED", "NOT_PERMITTED")),
    )


def queue_behind_blocked_funds(builder: HistoryBuilder | int) -> None:
    """A bank's payment that only blocked funds would cover waits until free funds cover it."""
    s = GuardedScenario(builder)
    s.expect(s.restrict(s.alder, s.alice, BLOCK, amount_minor=5))
    payment = s.queue(s.alice, s.bob, FUNDS_MINOR)
    s.expect((payment, s.pick(UNFUNDED, "DECLINED")), s.transfer(s.bob, s.alice, 4))
    s.sweep()
    assert s.balance(s.alice) == FUNDS_MINOR + 4
    s.expect(s.transfer(s.bob, s.alice, 1))
    s.sweep()
    assert s.balance(s.alice) == s.pick(5, FUNDS_MINOR + 5)


def block_expired_queued_payment(builder: HistoryBuilder | int) -> None:
    """The attester can block the amount of a queued payment that expired while it was paused."""
    s = GuardedScenario(builder)
    s.expect((queued := s.queue(s.alice, s.bob, LARGE, settle_by_ms=s.now_ms + 60_000), UNFUNDED))
    s.expect(s.pause(s.attester, queued, PAUSE))
    s.skip_to(s.now_ms + 180_000)
    s.sweep()
    assert s.final_label(queued) == "NOT_FUNDED"
    s.expect(
        (s.block(s.attester, s.alice, queued, 100), s.pick_unfunded("SETTLED", "NOT_PERMITTED"))
    )


def block_what_new_keys_revoke(builder: HistoryBuilder | int) -> None:
    """New keys revoke a paused deal or queued payment, but its amount does not escape the block."""
    s = GuardedScenario(builder)
    legs = s.leg(s.savings, s.bob, 70), s.leg(s.bob, s.savings, 7, "JPY")
    terms = 0x8DEA3, legs, s.now_ms + DAY_MS
    s.expect(
        (side := s.commit(s.savings, *terms), COMMITTED),
        (queued := s.queue(s.alice, s.bob, LARGE), UNFUNDED),
    )
    s.expect(s.pause(s.attester, side, PAUSE), s.pause(s.attester, queued, PAUSE))
    s.expect(s.set_keys(s.savings, 60), s.set_keys(s.alice, 61))
    s.expect((other_side := s.commit(s.bob, *terms), COMMITTED), s.transfer(s.bob, s.alice, 1))
    s.sweep()
    assert s.final_labels(side, queued) == ["KEYS_REPLACED", "REVOKED"]
    assert s.blocks(s.savings) == s.pick({s.digest(side): 70}, {})
    s.expect(
        (s.block(s.attester, s.alice, queued, 100), s.pick_unfunded("SETTLED", "NOT_PERMITTED")),
        s.resolve(s.bob, other_side, CANCEL),
    )


def take_over_attesters_block(builder: HistoryBuilder | int) -> None:
    """The attester cannot lift the ledger's block by placing its own for that payment first."""
    s = GuardedScenario(builder)
    s.expect(s.set_limits(s.alder, SCREENING, holder=s.savings))
    earlier_amounts = {s.payment(s.savings, s.carol, 10): amount for amount in (9, 10, 11)}
    for held, amount in earlier_amounts.items():
        s.expect(s.flag(held), (held, HELD), s.block(s.attester, s.savings, held, amount))
    s.skip_to(s.now_ms + 180_000)
    s.sweep()
    assert sorted(s.blocks(s.savings).values()) == s.pick([10, 10, 11], [9, 10, 11])
    for held in earlier_amounts:
        s.expect(
            (s.unblock(s.attester, s.savings, held), s.pick("NOT_PERMITTED", "SETTLED")),
            (s.unblock(s.reviewer, s.savings, held), s.pick("SETTLED", "NO_RESTRICTION")),
        )


def list_banks_keys_in_vain(builder: HistoryBuilder | int) -> None:
    """A payer does not pass for its bank's staff by listing their public keys, now or earlier."""
    s = GuardedScenario(builder)
    (own_key,) = s.account(s.savings).keys
    staff_keys = {s.account(account).keys[0] for account in (s.attester, s.reviewer, s.alder)}
    paused, denied, ended, signed_by_reviewer = (
        s.authorize(s.savings, s.bob, amount) for amount in (1, 2, 3, 4)
    )
    listing, removal = (
        s.sign(ReplaceKeys, s.savings, holder=s.savings, keys=tuple(sorted(keys)), threshold=1)
        for keys in ({own_key, *staff_keys}, {own_key})
    )
    s.expect(*((payment, AUTHORIZED) for payment in (paused, denied, ended, signed_by_reviewer)))
    s.expect(listing)
    s.expect(
        s.pause(s.attester, paused, PAUSE),
        (s.resolve(s.bob, paused, CAPTURE), "DECLINED"),
        s.resolve(s.reviewer, denied, DENY),
    )
    s.expect(removal)
    s.expect(s.pause(s.alder, ended, END))
    s.expect(s.sign(ReplaceKeys, s.deputy, holder=s.deputy, keys=(own_key,), threshold=1))
    s.expect((s.resolve(s.deputy, signed_by_reviewer, DENY), s.pick("NOT_PENDING", "SETTLED")))


def remember_late_hits(builder: HistoryBuilder | int) -> None:
    """Neither an earlier resumption nor the expiry of its attestation clears a late hit."""
    s = GuardedScenario(builder)
    screener = s.authority
    s.expect(
        s.assign_role(s.governor, "screening", screener),
        s.set_limits(s.alder, limit_row("screening", 0, if_missing=HOLD), holder=s.savings),
    )
    resumed, match, bank_hit, network_hit = held = [
        s.split(s.savings, (s.carol, amount), options=MAY_HOLD) for amount in (1, 2, 3, 4)
    ]
    s.expect(*((payment, HELD) for payment in held))
    s.expect(s.pause(s.attester, resumed, PAUSE), s.pause(s.attester, resumed, RESUME))
    s.expect(
        *map(s.flag, (resumed, match)),
        s.assess(s.attester, bank_hit, screening_hit=True),
        s.assess(screener, network_hit, screening_hit=True),
    )
    s.expect(s.endorse(s.birch, resumed), s.assess(screener, resumed, screening_hit=False))
    assert s.final_label(resumed) is None
    s.skip_to(s.now_ms + 180_000)
    s.expect(
        *(s.assess(screener, payment, screening_hit=False) for payment in (match, bank_hit)),
        s.assess(s.attester, network_hit, screening_hit=False),
    )
    if read_level(s.builder.ledger).denies_late_hits:
        assert s.blocks(s.savings) == {s.digest(held.pop()): 4}
    assert not any(s.final_labels(*held))
    s.expect(*(s.pause(s.attester, payment, RESUME) for payment in held[1:]))
    assert s.final_label(match) == s.pick("SETTLED", None)
    assert not any(s.final_labels(*held[2:]))
    s.expect(
        s.resolve(s.reviewer, bank_hit, ResolveAction.RELEASE),
        s.assign_role(s.governor, "screening", NO_ACCOUNT),
    )
    assert s.final_label(bank_hit) == "SETTLED"


def ignore_other_banks_results(builder: HistoryBuilder | int) -> None:
    """Another bank's attester can neither keep a payment held nor trigger its release."""
    s = GuardedScenario(builder)
    s.expect(
        s.assign_bank_role(s.birch, "attester", s.carol),
        s.set_limits(s.alder, limit_row("screening", 0, if_missing=HOLD), holder=s.savings),
    )
    accused, unscreened = (s.payment(s.savings, s.bob, amount) for amount in (1, 2))
    s.expect((accused, HELD), (unscreened, HELD), s.assess(s.carol, accused, screening_hit=True))
    s.expect(
        s.assess(s.attester, accused, screening_hit=False), s.set_limits(s.alder, holder=s.savings)
    )
    s.expect(
        s.assess(s.carol, unscreened, screening_hit=False),
        s.assign_bank_role(s.birch, "attester", NO_ACCOUNT),
    )
    assert s.final_labels(accused, unscreened) == [s.pick("SETTLED", None), None]


SCENARIOS = (
    clear_hits_within_limits,
    review_within_limits,
    block_what_a_pause_returns,
    overflow_blocks,
    block_on_settlement_account,
    block_many_payments,
    release_on_late_result,
    keep_own_authorization,
    cancel_with_one_key,
    queue_possible_match,
    queue_behind_blocked_funds,
    block_expired_queued_payment,
    block_what_new_keys_revoke,
    take_over_attesters_block,
    list_banks_keys_in_vain,
    remember_late_hits,
    ignore_other_banks_results,
    bind_former_settlement_account,
)
