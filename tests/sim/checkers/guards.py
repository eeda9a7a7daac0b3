"""Checks pauses, releases and blocked amounts against a model that only reads outcomes (I10).

A paused payment never settles. From level 8:

- Its payer cannot cancel it, and its reserved funds are blocked however it ends. Replacing the
  keys that signed it still revokes a queued payment or a side of a deal.
- A hold settles without reviewers only on a clear result, and only if nothing else held it.
- What no reviewer released stays within the 24-hour limit.
- One person at a root account neither weakens dual approval nor appoints the second approver.
- A payer neither pauses nor ends its own authorization.
- On its bank's own account, an attester blocks only the amount of one payment, once. From level 10,
  it blocks any amount there if a screening row applies.
- Under the plain reference, an attester does nothing, except that from level 10 it adds a freeze.
- One key of an account with two cancels only a queued or held payment.
"""

from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field

from tallystick.contracts.aml.restriction_changes import OVERFLOW_REFERENCE
from tallystick.contracts.protocol_levels import LEVELS, Level
from tallystick.network.proofs.control_records import Restriction
from tallystick.network.proofs.receipts import Cause, Outcome, Status
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    Appoint,
    Attest,
    ChangePolicy,
    Decide,
    Instruction,
    OpenAccount,
    Payment,
    ReplaceKeys,
    Resolve,
    Restrict,
    Ruling,
    Subject,
    Transaction,
    Transfer,
)
from tallystick.network.wire.transactions.controls import (
    POSSIBLE_MATCH,
    Assessment,
    LimitRow,
    PauseAction,
    RestrictionFlag,
)
from tallystick.network.wire.transactions.instructions import ResolveAction
from tests.sim.checkers import require
from tests.sim.checkers.legs import list_movements
from tests.sim.workload import ROLLING_MINOR

SCREENED_ASSET, DAILY_LIMIT_MINOR = "EUR", 2_500
"""The asset in which the workload of level 8 gives customers a low 24-hour limit (rule R04)."""
PAYMENT_LIMIT_MINOR = 3_000
"""Rule R01 in every asset and tier."""
SENT_AMOUNT, SCREENING, HOLD, REJECT = 1, 7, 2, 3
FREEZE = RestrictionFlag.NO_DEBITS | RestrictionFlag.NO_CREDITS
HELD, AUTHORIZED, QUEUED, COMMITTED = "hold", "authorization", "queued payment", "deal side"


@dataclass(slots=True)
class PendingPayment:
    payment: Transaction
    state: str
    is_guarded: bool
    """Whether it began at level 8."""
    needs_reviewer: bool
    """Whether its amount alone required a review."""
    is_paused: bool
    approvers: set[bytes] = field(default_factory=set)
    reviewed_height: int = 0
    """The last block in which it had all the approvals that it needs."""
    cleared_height: int = 0
    """The last block in which it was resumed or assessed."""
    has_replaced_keys: bool = False
    """Whether its payer's keys were replaced while it was pending."""


@dataclass(slots=True)
class GuardChecker:
    roots: dict[bytes, bytes]
    """Maps each customer account to its bank's root account."""
    case_counts: Counter[str]
    daily_limit_minor: int = ROLLING_MINOR
    """A customer's 24-hour limit in `SCREENED_ASSET`."""
    is_guarded: bool = False
    """Whether level 8 applies to the current block."""
    pending: dict[bytes, PendingPayment] = field(default_factory=dict)
    assessments: dict[bytes, Attest] = field(default_factory=dict)
    """The latest assessment of each payment, by digest."""
    roles: dict[tuple[bytes, str], bytes] = field(default_factory=dict)
    """The holder of each (root account, role)."""
    rows: dict[tuple[bytes, bytes, str], tuple[LimitRow, ...]] = field(default_factory=dict)
    """The limit rows of each (root account or empty, holder, asset)."""
    appointments: dict[bytes, Appoint] = field(default_factory=dict)
    former_thresholds: dict[bytes, dict[str, int]] = field(default_factory=dict)
    """The dual approval thresholds that each root account has replaced. No run lasts 7 days."""
    own_appointees: set[bytes] = field(default_factory=set)
    """The reviewers that still count as their bank's root account."""
    joint_accounts: set[bytes] = field(default_factory=set)
    unreviewed_minor: Counter[bytes] = field(default_factory=Counter)
    blocks: defaultdict[bytes, dict[tuple[bytes, str], int]] = field(
        default_factory=lambda: defaultdict(dict)
    )
    """The returned funds that each account must have blocked, by (digest, asset)."""
    attester_blocks: defaultdict[bytes, dict[tuple[bytes, str], int]] = field(
        default_factory=lambda: defaultdict(dict)
    )
    """The same for what the attester has blocked without a permission."""
    blockable: Counter[tuple[bytes, bytes, str]] = field(default_factory=Counter)
    """What an attester could block, by (account, digest, asset)."""
    _time_ms: int = 0
    _level: Level = LEVELS[1]

    def begin_block(self, level: int, time_ms: int) -> None:
        self.is_guarded, self._time_ms = LEVELS[level].guards_pending, time_ms
        self._level = LEVELS[level]

    def check_outcome(self, transaction: Transaction, outcome: Outcome) -> None:
        """Check the next outcome of the current block."""
        if outcome.cause != Cause.TRANSACTION:
            self._check_ending(self.pending.pop(outcome.digest), outcome)
        elif not outcome.final:
            self._begin_pending(transaction, outcome)
        elif outcome.status == Status.SETTLED:
            self._apply_settled(transaction, outcome)
        elif BY_NUMBER[outcome.reason].code == "SECOND_PERSON":
            if transaction.account in self.own_appointees:
                self._count("new reviewer was not a second person")
        elif isinstance(transaction, Attest) and transaction.subject == Subject.PAUSE:
            target = self.pending.get(self._find_pause_target(transaction))
            if target and self._stops_own_authorization(transaction, target):
                self._count("payer could not stop its authorization")

    def check_blocks(self, node: str, account: bytes, restrictions: Sequence[Restriction]) -> None:
        """Check that an account's stored restrictions cover the funds that it must have blocked."""
        stored = {
            (entry.reference, entry.asset): entry.amount_minor
            for entry in restrictions
            if not entry.by_authority
        }
        is_kept = self.attester_blocks[account].items() <= stored.items()
        require(is_kept, "I10", f"{node} lost a block of the attester")
        overflow = Counter[str]()
        for entry in restrictions:
            if (
                not entry.by_authority
                and not entry.account
                and entry.reference == OVERFLOW_REFERENCE
            ):
                overflow[entry.asset] += entry.amount_minor
        for (digest, asset), amount in self.blocks[account].items():
            if stored.get((digest, asset), 0) < amount:
                overflow[asset] -= amount
                require(overflow[asset] >= 0, "I10", f"{node} freed the funds of a paused payment")

    def _find_pause_target(self, action: Attest) -> bytes:
        """Return the digest of the payment that a `PauseAction` names, or b"" if there is none."""
        if not any(action.payload_root):
            return action.basis
        name = action.payload_root[-20:], action.basis
        digests = (
            digest
            for digest, entry in self.pending.items()
            if (entry.payment.account, entry.payment.id) == name
        )
        return next(digests, b"")

    def _count(self, case: str) -> None:
        if self.is_guarded:
            self.case_counts[f"Level 8: {case}"] += 1

    def _get_root(self, account: bytes) -> bytes:
        return self.roots.get(account, account)

    def _list_rows(self, payer: bytes, asset: str) -> list[LimitRow]:
        root = self._get_root(payer)
        tier_scopes = [] if payer == root else [(b"", NO_ACCOUNT), (root, NO_ACCOUNT)]
        scopes = (*tier_scopes, (root, payer))
        return [row for scope in scopes for row in self.rows.get((*scope, asset), ())]

    def _find_assessment(self, payer: bytes, digest: bytes) -> Attest | None:
        assessment = self.assessments.get(digest)
        attester = self.roles.get((self._get_root(payer), "attester"))
        if assessment is None or assessment.account != attester:
            return None
        return assessment if self._time_ms <= assessment.valid_until_ms else None

    def _begin_pending(self, payment: Transaction, outcome: Outcome) -> None:
        state = QUEUED if outcome.status == Status.QUEUED else COMMITTED
        if BY_NUMBER[outcome.reason].code == "A_PERSON_DECIDES":
            state = HELD
        elif isinstance(payment, Instruction) and payment.is_authorization:
            state = AUTHORIZED
        is_screened = needs_reviewer = False
        for asset, amount in _sum_by_asset(payment).items():
            rows = self._list_rows(payment.account, asset)
            is_screened |= any((row.measure, row.action) == (SCREENING, REJECT) for row in rows)
            holding = [row for row in rows if (row.measure, row.action) == (SENT_AMOUNT, HOLD)]
            needs_reviewer |= amount > min([PAYMENT_LIMIT_MINOR, *(r.threshold for r in holding)])
        total_minor = (
            self.unreviewed_minor[payment.account] + _sum_by_asset(payment)[SCREENED_ASSET]
        )
        if state == HELD and total_minor > self.daily_limit_minor:
            self._count("hold above the 24-hour limit")
        assessment = self._find_assessment(payment.account, outcome.digest)
        is_match = assessment is not None and bool(assessment.value & POSSIBLE_MATCH)
        is_paused = state in (HELD, QUEUED) and is_screened and is_match
        self.pending[outcome.digest] = PendingPayment(
            payment, state, self.is_guarded, needs_reviewer, is_paused
        )

    def _check_ending(self, entry: PendingPayment, outcome: Outcome) -> None:
        payment = entry.payment
        if outcome.status == Status.SETTLED:
            require(not entry.is_paused, "I10", "a paused payment settled")
            self._record_credits(payment, outcome.digest)
            is_reviewed = entry.reviewed_height == outcome.height
            if entry.state == HELD and self.is_guarded and not is_reviewed:
                self._check_release_without_reviewer(entry, outcome)
            elif entry.state == HELD:
                approvers = "two reviewers" if len(entry.approvers) > 1 else "a reviewer"
                self._count(f"hold released by {approvers}")
        elif entry.is_paused and self.is_guarded:
            is_cancelled = outcome.cause == Cause.CANCELLED and entry.state != AUTHORIZED
            is_revoked = entry.has_replaced_keys and entry.state in (QUEUED, COMMITTED)
            require(not is_cancelled or is_revoked, "I10", "a payer cancelled a paused payment")
            self._count(f"paused {entry.state} ended")
            if outcome.cause == Cause.LAPSED:
                self._count("paused payment expired")
            if not entry.is_guarded:
                self._count("paused payment from level 7 ended")
            for asset, amount in _sum_by_asset(payment).items():
                if entry.state != QUEUED:
                    self.blocks[payment.account][outcome.digest, asset] = amount

    def _check_release_without_reviewer(self, entry: PendingPayment, outcome: Outcome) -> None:
        assessment = self.assessments.get(outcome.digest)
        is_cleared = entry.cleared_height == outcome.height and entry.is_guarded
        is_match = assessment is not None and bool(assessment.value & POSSIBLE_MATCH)
        is_clear = assessment is not None and not Assessment.from_value(assessment.value)[1]
        require(
            is_cleared and (is_match or is_clear) and not entry.needs_reviewer,
            "I10",
            "a hold settled without its reviewers",
        )
        self._count("possible match cleared" if is_match else "hold released by a late result")
        self._count_unreviewed(entry.payment)

    def _count_unreviewed(self, payment: Transaction) -> None:
        if self.is_guarded and payment.account in self.roots:
            self.unreviewed_minor[payment.account] += _sum_by_asset(payment)[SCREENED_ASSET]
            is_within = self.unreviewed_minor[payment.account] <= self.daily_limit_minor
            require(is_within, "I10", "payments passed the 24-hour limit without a reviewer")

    def _record_credits(self, payment: Transaction, digest: bytes) -> None:
        for movement in list_movements(payment):
            self.blockable[movement.creditor, digest, movement.asset] += movement.amount_minor

    def _apply_settled(self, transaction: Transaction, outcome: Outcome) -> None:
        self._record_credits(transaction, outcome.digest)
        root = self._get_root(transaction.account)
        match transaction:
            case Transfer() | Payment() | Instruction():
                self._count_unreviewed(transaction)
            case Attest(subject=Subject.PAUSE):
                self._apply_pause(transaction, outcome.height)
            case Attest(subject=Subject.ASSESSMENT):
                self.assessments[transaction.id] = transaction
                if transaction.id in self.pending:
                    self.pending[transaction.id].cleared_height = outcome.height
            case Decide(verdict=Ruling.LET_GO) | Resolve(action=ResolveAction.RELEASE):
                self._apply_approval(transaction.account, transaction.payment, outcome.height)
            case Decide(verdict=Ruling.CANCEL) | Resolve(action=ResolveAction.CANCEL):
                self._check_cancellation(transaction)
            case Restrict():
                self._apply_restriction(transaction)
            case Appoint():
                self._apply_appointment(transaction)
            case OpenAccount(threshold=2):
                self.joint_accounts.add(outcome.opened)
            case ReplaceKeys():
                self.joint_accounts.discard(transaction.holder)
                for entry in self.pending.values():
                    entry.has_replaced_keys |= entry.payment.account == transaction.holder
            case ChangePolicy():
                scope = root if transaction.for_bank else b""
                self.roles |= {(scope, role.role): role.holder for role in transaction.roles}
                for limit_set in transaction.limit_sets:
                    self.rows[scope, limit_set.holder, limit_set.asset] = limit_set.rows

    def _check_cancellation(self, cancellation: Decide | Resolve) -> None:
        entry = self.pending[cancellation.payment]
        is_overdue = _get_deadline_ms(entry.payment) < self._time_ms
        if self.is_guarded and not is_overdue:
            require(not entry.is_paused, "I10", "a payer cancelled a paused payment")
        if cancellation.account in self.joint_accounts and len(cancellation.witnesses) == 1:
            is_allowed = self.is_guarded and (entry.state in (HELD, QUEUED) or is_overdue)
            require(is_allowed, "I10", f"one key of two cancelled a {entry.state}")
            self._count("one key cancelled")

    def _stops_own_authorization(self, action: Attest, entry: PendingPayment) -> bool:
        is_own = entry.state == AUTHORIZED and action.account == entry.payment.account
        return is_own and action.value != PauseAction.RESUME

    def _apply_pause(self, action: Attest, height: int) -> None:
        digest = self._find_pause_target(action)
        require(digest in self.pending, "I8", "a payment that is not pending was paused")
        entry = self.pending[digest]
        is_own = self.is_guarded and self._stops_own_authorization(action, entry)
        require(not is_own, "I10", "a payer stopped its own authorization")
        entry.is_paused = action.value != PauseAction.RESUME
        if action.value == PauseAction.RESUME:
            entry.cleared_height = height
        elif action.value == PauseAction.END and entry.state == QUEUED:
            for asset, amount in _sum_by_asset(entry.payment).items():
                self.blockable[entry.payment.account, digest, asset] = amount

    def _apply_approval(self, reviewer: bytes, digest: bytes, height: int) -> None:
        entry, root = self.pending[digest], self._get_root(reviewer)
        entry.approvers.add(reviewer)
        needs_two = any(
            thresholds and amount > thresholds.get(asset, 0)
            for thresholds in (self._get_thresholds(root), self.former_thresholds.get(root, {}))
            for asset, amount in _sum_by_asset(entry.payment).items()
        )
        people = {root if name in self.own_appointees else name for name in entry.approvers}
        if len(people) > 1 or not needs_two:
            entry.reviewed_height = height
        elif root in self.former_thresholds and not self._get_thresholds(root):
            self._count("removed dual approval still applied")

    def _get_thresholds(self, root: bytes) -> dict[str, int]:
        thresholds = self.appointments[root].two_above if root in self.appointments else ()
        return {threshold.asset: threshold.amount_minor for threshold in thresholds}

    def _apply_appointment(self, appointment: Appoint) -> None:
        """Apply an appointment. Root accounts have one key, and the workload has one threshold."""
        root = appointment.account
        thresholds = self._get_thresholds(root) or self.former_thresholds.get(root)
        if self.is_guarded and thresholds:
            self.former_thresholds[root] = thresholds
            self.own_appointees |= {*appointment.deciders} - {*self.appointments[root].deciders}
        self.appointments[root] = appointment

    def _apply_restriction(self, change: Restrict) -> None:
        if change.by_authority or change.whole_customer:
            return
        blocks, root = self.blocks[change.holder], self._get_root(change.holder)
        reviewers = self.appointments[root].deciders if root in self.appointments else ()
        is_reviewer = change.account == root or (
            change.account in reviewers and change.holder != root
        )
        own_blocks = self.attester_blocks[change.holder]
        for key in [key for key in own_blocks if key[0] == change.reference]:
            del own_blocks[key]
        for key in [key for key in blocks if key[0] == change.reference]:
            require(is_reviewer, "I10", "an attester changed the block of a paused payment")
            del blocks[key]
            self._count("reviewer lifted a block")
        is_pooled = change.holder in (root, self.roles.get((root, "settlement-account")))
        if is_reviewer:
            return
        is_screened = any(
            row.measure == SCREENING for row in self._list_rows(change.holder, change.asset)
        )
        if not any(change.reference):
            only_freezes = not change.lift and change.add | FREEZE == FREEZE
            is_allowed = self._level.allows_plain_freeze and only_freezes and not is_pooled
            require(is_allowed, "I10", "an attester misused the plain reference")
            self.case_counts["Level 10: plain freeze"] += 1
        elif is_pooled and is_screened and self._level.blocks_any_reference:
            require(
                change.add == RestrictionFlag.BLOCK_AMOUNT,
                "I10",
                "an attester froze its bank's own account",
            )
            self.attester_blocks[change.holder][change.reference, change.asset] = (
                change.amount_minor
            )
        elif is_pooled and change.add:
            amount = self.blockable.pop((change.holder, change.reference, change.asset), 0)
            require(
                change.add == RestrictionFlag.BLOCK_AMOUNT and 0 < change.amount_minor <= amount,
                "I10",
                "an attester blocked more than one payment's amount on its bank's own account",
            )
            self._count("attester blocked a payment on its bank's own account")


def _sum_by_asset(payment: Transaction) -> Counter[str]:
    totals = Counter[str]()
    for movement in list_movements(payment):
        totals[movement.asset] += movement.amount_minor
    return totals


def _get_deadline_ms(payment: Transaction) -> int:
    return payment.settle_by_ms if isinstance(payment, Instruction) else payment.valid_until_ms
