"""The scenes of level 8's rules for grants of authority and for validator changes.

Each one asserts its outcomes at level 8, and also at level 7, where it shows the fault.
"""

from hashlib import sha256
from typing import Any

from msgspec.structs import replace

from tallystick.network.proofs.governance_records import (
    APPOINTMENT,
    NOTICE_MS,
    appointment_key,
    role_keys_digest,
    setting_digest,
)
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    ActivateSpare,
    Appoint,
    Change,
    ChangeMembers,
    SetSigningLimits,
    SigningLimit,
    TwoAbove,
)
from tallystick.network.wire.transactions.banks import BankAction
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tests.ledger_actions import NO_CHANGE
from tests.vectors.levels.controls import HELD
from tests.vectors.levels.guarded_payments import BLOCK, REVIEW, SCREENING, GuardedScenario
from tests.vectors.levels.history_builder import (
    ALDER,
    BIRCH,
    HOUR_MS,
    HistoryBuilder,
    checkpoint_key,
    public_keys,
    vote_key,
)
from tests.vectors.levels.instructions import MAY_HOLD, RELEASE
from tests.vectors.levels.pauses import PAUSE
from tests.vectors.levels.rotation import read_membership
from tests.vectors.levels.scenario import DAY_MS

NO_DEBITS = RestrictionFlag.NO_DEBITS
ALONE = "ENDORSEMENT_MISSING"


class GrantScenario(GuardedScenario):
    """Adds a bank whose root account has one key, with a funded customer and four more accounts."""

    def add_bank(self, bank: int) -> list[bytes]:
        (self.root,) = self.admit(bank)
        self.customer, *others = self.open(*[self.root] * 5, first_key=60)
        self.expect(self.issue(self.customer, 1_000))
        return others

    def set_reviewers(self, *reviewers: bytes, two_above: int | None = None) -> Appoint:
        current = self.read_record(APPOINTMENT, appointment_key(self._get_bank(self.root)))
        return self.sign(
            Appoint,
            self.root,
            deciders=tuple(sorted(reviewers)),
            two_above=() if two_above is None else (TwoAbove("EUR", two_above),),
            replaces=setting_digest(current),
        )

    def hold(self) -> Any:
        """Return a held payment of the customer, who must be under review."""
        deadline_ms = self.now_ms + 30 * DAY_MS
        held = self.split(
            self.customer, (self.carol, 10), options=MAY_HOLD, settle_by_ms=deadline_ms
        )
        self.expect((held, HELD))
        return held

    def wait_for_notice(self) -> None:
        self.skip_to(self.now_ms + NOTICE_MS)


def second_key_is_no_second_person(builder: HistoryBuilder | int) -> None:
    """A root account's own second key is a second person only after the notice period."""
    s = GrantScenario(builder)
    vault, joint, *_ = s.add_bank(90)
    s.expect(
        s.restrict(s.root, s.customer, NO_DEBITS),
        s.restrict(s.root, vault, NO_DEBITS),
        s.set_keys(joint, 70, 71),
    )
    s.expect(
        s.sign(SetSigningLimits, joint, limits=(SigningLimit("EUR", 1, 1),)),
        s.set_keys(s.root, 90, 72),
    )
    s.expect(s.set_keys(s.root, 73, 74))  # two new keys do not establish their successors
    s.expect(
        (s.seize(s.root, s.customer, vault, 1), s.pick(ALONE, "SETTLED")),
        (s.set_keys(joint, 75, 76, by=s.root), s.pick("NOT_PERMITTED", "SETTLED")),
    )
    s.wait_for_notice()
    s.expect(s.seize(s.root, s.customer, vault, 1), s.set_keys(joint, 77, 78, by=s.root))
    s.expect(s.set_keys(s.root, 79, 80))
    s.expect(s.seize(s.root, s.customer, vault, 1))


def weaken_dual_approval_slowly(builder: HistoryBuilder | int) -> None:
    """One person sets dual approval up at once, but cannot supply the second reviewer or end it."""
    s = GrantScenario(builder)
    first, second, puppet, _ = s.add_bank(91)
    alone = s.pick("SECOND_PERSON", "SETTLED")
    s.expect(s.restrict(s.root, s.customer, REVIEW), s.set_reviewers(first, second, two_above=0))
    held = s.hold()
    s.expect(s.resolve(s.root, held, RELEASE), s.resolve(first, held, RELEASE))
    assert s.final_label(held) == "SETTLED"
    s.expect(s.set_reviewers(first, second, puppet, two_above=0), s.set_keys(second, 70, by=s.root))
    for newcomer in (puppet, second):
        held = s.hold()
        s.expect(s.resolve(s.root, held, RELEASE), (s.resolve(newcomer, held, RELEASE), alone))
    held = s.hold()
    s.expect(s.resolve(puppet, held, RELEASE), s.resolve(first, held, RELEASE))
    assert s.final_label(held) == "SETTLED"
    s.expect(s.set_reviewers(first, two_above=500))
    s.expect(s.set_reviewers(first))
    held = s.hold()
    s.expect(s.resolve(s.root, held, RELEASE))
    assert s.final_label(held) == s.pick(None, "SETTLED")
    s.wait_for_notice()
    held = s.hold()
    s.expect(s.resolve(s.root, held, RELEASE))
    assert s.final_label(held) == "SETTLED"


def grant_to_the_keys_that_were_seen(builder: HistoryBuilder | int) -> None:
    """A bank gains no network role by replacing the holder's keys just before the assignment."""
    s = GrantScenario(builder)
    holder, *_ = s.add_bank(92)

    def assign(*keys: int) -> Change:
        (role,) = s.assign_role(s.governor, "travel-rule", holder).roles
        if keys:
            role = replace(role, replaces=role_keys_digest(role.replaces, public_keys(*keys), 1))
        return s.sign(Change, s.governor, **(NO_CHANGE | {"roles": (role,)}))

    s.expect(
        s.set_keys(holder, 70, by=s.root),
        (assign(61), "STALE"),
        (assign(), s.pick("STALE", "SETTLED")),
    )
    s.expect((assign(70), s.pick("SETTLED", "STALE")))
    s.expect(s.assign_role(s.governor, "travel-rule", NO_ACCOUNT))
    s.skip_to(s.now_ms + HOUR_MS)
    s.expect(assign())
    s.expect(s.assign_role(s.governor, "travel-rule", NO_ACCOUNT))


def end_grants_at_recovery(builder: HistoryBuilder | int) -> None:
    """A recovery dismisses the old keys' delegates, and keeps blocks, pauses and screening."""
    s = GrantScenario(builder)
    thief, s.attester, reviewer, payer = s.add_bank(93)
    s.expect(
        *(s.assign_bank_role(s.root, role, thief) for role in ("account-opener", "issuer")),
        s.assign_bank_role(s.root, "attester", s.attester),
        s.set_reviewers(thief, two_above=0),
        s.restrict(s.root, s.customer, REVIEW | BLOCK, amount_minor=5),
        s.set_limits(s.root, SCREENING, holder=payer),
        s.issue(payer, 10),
    )
    paused, held = s.hold(), s.hold()
    s.expect(s.pause(s.attester, paused, PAUSE), s.resolve(thief, held, RELEASE), s.propose(93))
    s.wait_for_delay()
    s.expect(s.complete(93))
    s.expect(
        (s.opening(thief), s.pick("NOT_PERMITTED", "SETTLED")),
        (
            s.restrict(thief, payer, NO_DEBITS, whole_customer=True),
            s.pick("NOT_PERMITTED", "NO_CUSTOMER"),
        ),
        (s.pause(s.attester, paused, PAUSE), s.pick("NOT_APPROVED", "SETTLED")),
        (s.resolve(s.root, paused, RELEASE), "DECLINED"),
        (s.transfer(payer, s.carol, 1), s.pick("DECLINED", "SETTLED")),
        (unscreened := s.payment(payer, s.carol, 2), s.pick(HELD, "SETTLED")),
        s.resolve(s.root, held, RELEASE),
    )
    assert s.final_label(held) == s.pick(None, "SETTLED")
    assert sum(s.blocks(s.customer).values()) == 5
    s.expect(
        s.set_reviewers(reviewer, two_above=0), s.assign_bank_role(s.root, "attester", reviewer)
    )
    s.expect(
        (s.resolve(reviewer, held, RELEASE), s.pick("SETTLED", "NOT_PENDING")),
        s.assess(reviewer, unscreened, screening_hit=False),
        s.transfer(payer, s.carol, 1),
    )
    assert s.final_labels(held, unscreened) == ["SETTLED", s.pick("SETTLED", None)]


def take_over_at_leaving_bank(builder: HistoryBuilder | int) -> None:
    """A successor takes over although its bank is leaving."""
    s = GrantScenario(builder)
    s.add_bank(94)
    s.expect(s.assign_role(s.governor, "successor", s.root), s.govern(94, BankAction.START_LEAVING))
    s.skip_to(s.now_ms + DAY_MS)
    s.expect((s.assign_role(s.root, "governor", s.root), s.pick("SETTLED", "BANK_LEAVING")))
    s.expect(s.assign_role(s.pick(s.root, s.governor), "governor", s.governor))


def activate(s: GuardedScenario, bank: int, key: int, **overrides: Any) -> ActivateSpare:
    """Return the move of a bank's first validator to its first spare id, with the keys of `key`."""
    membership = read_membership(s)
    first = next(entry.id for entry in membership.members if entry.participant == bank)
    member = overrides.pop("member", first)
    spare = overrides.pop("spare", None)
    if spare is None:
        spare = next(entry.id for entry in membership.spares if entry.participant == bank)
    public_key = vote_key(key).public_key().public_bytes_raw()
    fields = {
        "vote_key": public_key,
        "tls_key_hash": sha256(public_key).digest(),
        "checkpoint_keys": (checkpoint_key(spare, key),),
    }
    return s.sign(
        ActivateSpare, s.builder.root(bank), member=member, spare=spare, **(fields | overrides)
    )


def copy_keys_in_vain(builder: HistoryBuilder | int) -> None:
    """Copied keys stay usable, except a vote or checkpoint key that the copier lists right now."""
    s = GuardedScenario(builder)
    s.skip_to(s.now_ms + DAY_MS)
    s.expect(copy := activate(s, BIRCH, 0x51))
    s.expect((activate(s, ALDER, 0x51), "MEMBER_KEY_USED"))
    s.skip_to(s.now_ms + DAY_MS)
    other_vote_key = vote_key(0x53).public_key().public_bytes_raw()
    s.expect(activate(s, BIRCH, 0x52, member=copy.spare, vote_key=other_vote_key))
    s.expect((activate(s, ALDER, 0x51), s.pick("SETTLED", "MEMBER_KEY_USED")))
    s.skip_to(s.now_ms + DAY_MS)
    s.expect((copied := activate(s, ALDER, 0x52), s.pick("BAD_CHECKPOINT_KEY", "MEMBER_KEY_USED")))
    renewed = activate(s, ALDER, 0x52, checkpoint_keys=(checkpoint_key(copied.spare, 0x56),))
    s.expect((renewed, s.pick("SETTLED", "MEMBER_KEY_USED")))
    s.skip_to(s.now_ms + DAY_MS)
    s.expect(*((activate(s, bank, 0x51), "MEMBER_KEY_USED") for bank in (ALDER, BIRCH)))


def remove_moving_validator(builder: HistoryBuilder | int) -> None:
    """A removal reaches a validator that moves in an earlier block or in the same one."""
    s = GuardedScenario(builder)
    for number, key in ((30, 0x54), (31, 0x55)):
        s.skip_to(s.now_ms + DAY_MS)
        s.expect(s.add_validator(number, BIRCH))
        move = activate(s, BIRCH, key)
        removal = s.sign(ChangeMembers, s.governor, leaving=(move.member,), joining=(), spares=())
        if number == 30:
            s.expect(move)
            s.expect((removal, s.pick("SETTLED", "UNKNOWN_MEMBER")))
        else:
            s.expect(move, (removal, s.pick("SETTLED", "EPOCH_CLOSING")))
        assert (move.spare in {entry.id for entry in read_membership(s).members}) == s.pick(
            False, True
        )


def confirm_governors_own_keys(builder: HistoryBuilder | int) -> None:
    """A governor gains no second person by making itself the freeze authority with two new keys."""
    s = GrantScenario(builder)
    s.expect(s.set_keys(s.governor, 70, 71))
    s.expect(
        s.assign_role(s.governor, "freeze-authority", s.governor),
        s.restrict(s.governor, s.savings, NO_DEBITS, order=1),
        (s.seize(s.governor, s.savings, s.carol, 1, order=1), s.pick(ALONE, "SETTLED")),
    )


def swap_ids_in_vain(builder: HistoryBuilder | int) -> None:
    """A bank cannot save one of two validators from removal by giving it the other's former id."""
    s = GuardedScenario(builder)
    s.skip_to(s.now_ms + 2 * DAY_MS)
    for number in (32, 33, 34):
        s.expect(s.add_validator(number, BIRCH))
    removal = s.sign(ChangeMembers, s.governor, leaving=(32, 33), joining=(), spares=())
    s.expect(move := activate(s, BIRCH, 0x57, member=32))
    swap = activate(s, BIRCH, 0x58, member=33, spare=32)
    s.expect((swap, s.pick("ROTATION_TOO_SOON", "SETTLED")))
    s.expect((removal, s.pick("SETTLED", "UNKNOWN_MEMBER")))
    remaining = {entry.id for entry in read_membership(s).members} & {32, 33, move.spare}
    assert remaining == s.pick(set(), {32, move.spare})
    s.expect((activate(s, BIRCH, 0x59, member=34, spare=32), s.pick("SETTLED", "UNKNOWN_SPARE")))


SCENARIOS = (
    second_key_is_no_second_person,
    weaken_dual_approval_slowly,
    grant_to_the_keys_that_were_seen,
    end_grants_at_recovery,
    copy_keys_in_vain,
    remove_moving_validator,
    swap_ids_in_vain,
    take_over_at_leaving_bank,
    confirm_governors_own_keys,
)
