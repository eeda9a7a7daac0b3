"""One block's view of all limit rows, customers, restrictions and counters.

Records are loaded on first use and written back by `Controls.records`. The view reads the ledger
through `LedgerView`, so reports and replays evaluate rows with the same code as the ledger.
`tallystick.contracts.clearance` turns the results into a payment's outcome.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from typing import Final, NamedTuple, Protocol, TypeVar

from msgspec import Struct

from tallystick.contracts.aml.control_state import ControlState
from tallystick.contracts.aml.counters import SPANS
from tallystick.contracts.aml.measures import Source
from tallystick.contracts.aml.measures.definition import Attempt
from tallystick.contracts.aml.profile import (
    STOPS_CREDITS,
    Profile,
    Rule,
    all_pass,
    judge_rows,
    rules_in,
)
from tallystick.contracts.aml.rule_outcome import REJECT
from tallystick.network.proofs.control_records import (
    CONTROLS,
    CONTROLS_RECORD,
    NO_POLICY,
    POLICY_RECORD,
    Flow,
    IncomingFinding,
    customer_key,
    policy_key,
)
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import present
from tallystick.network.wire.transactions.controls import Assessment, Period

T = TypeVar("T")

POLICIES_CACHED: Final = 512
"""The number of decoded pairs of network and bank policy that are kept between blocks."""

_DAY: Final = SPANS[Period.DAY]
_DEFERRED: Final = int(Flow.DEFERRED)


class AccountFacts(Protocol):
    """The fields of an account that controls depend on."""

    @property
    def participant(self) -> int: ...
    @property
    def tier(self) -> int: ...
    @property
    def seed(self) -> bytes: ...
    def balance(self, code: str, /) -> int: ...


class LedgerView(Protocol):
    """The ledger at one point of a block. `WorkingSet` implements it."""

    height: int
    time_ms: int

    @property
    def accounts(self) -> Mapping[bytes, AccountFacts | None]: ...

    def record(self, key: bytes) -> bytes | None: ...


class Credit(Struct, frozen=True, gc=False):
    """Money that is about to reach an account."""

    debtor: bytes
    """Empty if the money is newly issued."""
    creditor: bytes
    asset: str
    amount_minor: int


class Policy(NamedTuple):
    """The network's and one bank's rules for one asset."""

    tiers: tuple[tuple[Rule, ...], ...]
    customer_rings: tuple[tuple[int, int], ...]
    """The (flow, bucket length) pairs that any tier counts per customer. Every linked account feeds
    them, or a second account in another tier would go uncounted.
    """


@lru_cache(maxsize=POLICIES_CACHED)
def policy_of(network: bytes | None, bank: bytes | None) -> Policy:
    """Combine the network's and a bank's policy records for an asset. None is a missing record."""
    ours, theirs = (
        NO_POLICY if each is None else POLICY_RECORD.decode_own(each) for each in (network, bank)
    )
    tiers = tuple(
        rules_in(Source.NETWORK, first) + rules_in(Source.BANK, second)
        for first, second in zip(ours.tiers, theirs.tiers, strict=True)
    )
    rings = {
        (int(rule.measure.flow), SPANS[rule.row.period].bucket_ms)
        for rules in tiers
        for rule in rules
        if rule.row.per_customer and rule.row.period and rule.measure.flow is not None
    }
    return Policy(tiers, tuple(sorted(rings)))


class _Lazy(dict[tuple[bytes, str], T]):
    """Values by (account id, asset code), built on first use."""

    def __init__(self, build: Callable[[bytes, str], T]) -> None:
        super().__init__()
        self._build = build

    def __missing__(self, key: tuple[bytes, str]) -> T:
        found = self[key] = self._build(*key)
        return found


class Controls:
    """The controls of all accounts during one block. Implements `profile.Surroundings`."""

    def __init__(
        self, ledger: LedgerView, assess: Callable[[int, bytes, bool], Assessment]
    ) -> None:
        """Create the view. `assess` implements `Surroundings.assessment`."""
        self.time_ms = ledger.time_ms
        self.profiles = _Lazy(self._profile)
        """None for an account that has no controls in the asset."""
        self.unchecked = _Lazy(self._unchecked)
        """For an account whose payments in the asset nothing checks or counts, the reserved and
        queued minor units that count towards rule R04. None for any other account.

        Plain payments read only this, which is much cheaper than a profile.
        """
        self.incoming: list[tuple[Credit, IncomingFinding]] = []
        """The findings of the payees' rows in this block, in order."""
        self._ledger = ledger
        self._assess = assess
        self._states: dict[bytes, ControlState] = {}
        self._policies: dict[tuple[int, str], Policy] = {}
        self._promised: dict[tuple[bytes, str], int] = {}
        """The credits that were admitted but are not in a balance yet, by account and asset."""

    def invalidate(self) -> None:
        """Discard all profiles. Call this after changing rows, tiers, links or restrictions."""
        self.profiles.clear()
        self.unchecked.clear()
        self._policies.clear()

    def of_account(self, name: bytes) -> ControlState:
        """Return the modifiable controls of an existing account."""
        return self._state(CONTROLS + name + self._account(name).seed)

    def of_customer(self, bank: int, customer: bytes) -> ControlState:
        """Return the modifiable controls of a bank's customer."""
        return self._state(customer_key(bank, customer))

    def full_profile(self, name: bytes, asset: str) -> Profile:
        """Return an account's profile even if it has no controls yet, so as to add some."""
        self.unchecked.pop((name, asset), None)
        found = self.profiles[name, asset]
        if found is None:
            place = self._account(name).participant, name, asset
            found = Profile(self, place, self.of_account(name), None, ())
            self.profiles[name, asset] = found
        return found

    def holdings_of(self, name: bytes, asset: str) -> int:
        """Return an account's available, reserved and promised funds in minor units."""
        pending = self.of_account(name).reserved.get(asset, 0) + self._promised.get(
            (name, asset), 0
        )
        return self._account(name).balance(asset) + pending

    def assessment(self, bank: int, digest: bytes, for_network: bool) -> Assessment:
        return self._assess(bank, digest, for_network)

    def admit(self, due: Sequence[Credit], digest: bytes) -> bool:
        """Apply the payees' restrictions and rows to the credits of one payment, all or nothing.

        Call this only once the payment is known to be funded. Otherwise a stranger could use up a
        payee's limits for free. If it returns True, the credits are counted, and the caller must
        call `delivered` for each of them when it changes the balance.
        """
        reports: list[tuple[Profile, Credit, IncomingFinding]] = []
        for at, credit in enumerate(due):
            profile = self.profiles[credit.creditor, credit.asset]
            if profile is not None and not self._accepts(profile, credit, digest, reports):
                for earlier in due[:at]:
                    self._count(earlier, -1)
                return False
            self._count(credit, 1)
        for report in reports:
            self._record_incoming(*report)
        return True

    def admit_now(self, credit: Credit, digest: bytes) -> bool:
        """Admit a payment's only credit, which the caller adds to the balance immediately.

        This equals `admit` followed by `delivered`, and is faster if no row is exceeded.
        """
        profile = self.profiles[credit.creditor, credit.asset]
        if profile is None:
            return True
        attempt = Attempt(credit.amount_minor, 1, credit.debtor, digest)
        if not profile.flags and all_pass(profile.incoming, attempt):
            for tally in profile.received:
                tally.amount_minor += credit.amount_minor
                tally.payments += 1
            return True
        is_admitted = self.admit((credit,), digest)
        if is_admitted:
            self.delivered(credit)
        return is_admitted

    def can_refuse(self, name: bytes, asset: str) -> bool:
        """Return whether a restriction or a row applies to an account's incoming payments."""
        profile = self.profiles[name, asset]
        return profile is not None and bool(profile.flags & STOPS_CREDITS or profile.incoming)

    def refused_among(self, due: Sequence[Credit]) -> list[int]:
        """Return the positions of the credits that their payees would refuse, and record nothing.

        `admit` then accepts any of the others, in the same order.
        """
        refused, accepted = [], []
        for at, credit in enumerate(due):
            profile = self.profiles[credit.creditor, credit.asset]
            attempt = Attempt(credit.amount_minor, 1, credit.debtor, ZERO)
            if profile is not None and (
                profile.flags & STOPS_CREDITS
                or judge_rows(profile.incoming, attempt).action == REJECT
            ):
                refused.append(at)
            else:
                self._count(credit, 1)
                accepted.append(credit)
        for credit in accepted:
            self._count(credit, -1)
        return refused

    def delivered(self, credit: Credit) -> None:
        """Record that an admitted credit is now part of its account's balance."""
        self._promised[credit.creditor, credit.asset] -= credit.amount_minor

    def records(self) -> dict[bytes, bytes | None]:
        """Return the controls records that the block changed. None means deleted."""
        after = {key: state.encoded(self.time_ms) for key, state in self._states.items()}
        return {key: value for key, value in after.items() if value != self._states[key].stored}

    def close(self) -> None:
        """End the view's use, so that the block's state is freed without a garbage collection."""
        vars(self).clear()

    def _accepts(
        self,
        profile: Profile,
        credit: Credit,
        digest: bytes,
        reports: list[tuple[Profile, Credit, IncomingFinding]],
    ) -> bool:
        if profile.flags & STOPS_CREDITS:
            return False
        if not profile.incoming:
            return True
        verdict = judge_rows(
            profile.incoming, Attempt(credit.amount_minor, 1, credit.debtor, digest)
        )
        if not verdict.action:
            return True
        about = self._ledger.height, digest, credit.asset
        for rule, _, outcome, _, window_s, observed, threshold, _ in verdict.findings:
            if outcome == verdict.action:
                finding = IncomingFinding(*about, rule, outcome, window_s, observed, threshold)
                if outcome == REJECT:
                    self._record_incoming(profile, credit, finding)
                    return False
                reports.append((profile, credit, finding))
        return True

    def _record_incoming(self, profile: Profile, credit: Credit, finding: IncomingFinding) -> None:
        profile.own.record_incoming(finding)
        self.incoming.append((credit, finding))

    def _count(self, credit: Credit, sign: int) -> None:
        key, amount_minor = (credit.creditor, credit.asset), sign * credit.amount_minor
        self._promised[key] = self._promised.get(key, 0) + amount_minor
        profile = self.profiles[key]
        for tally in () if profile is None else profile.received:
            tally.amount_minor += amount_minor
            tally.payments += sign

    def _account(self, name: bytes) -> AccountFacts:
        return present(self._ledger.accounts[name], "controls were applied to a missing account")

    def _state(self, key: bytes) -> ControlState:
        found = self._states.get(key)
        if found is None:
            found = self._states[key] = ControlState(self._ledger.record(key))
        return found

    def _policy(self, bank: int, asset: str) -> Policy:
        record = self._ledger.record
        policy = policy_of(record(policy_key(None, asset)), record(policy_key(bank, asset)))
        self._policies[bank, asset] = policy
        return policy

    def _unchecked(self, name: bytes, asset: str) -> int | None:
        account = self._ledger.accounts[name] or self._account(name)
        bank, key = account.participant, CONTROLS + name + account.seed
        if (self._policies.get((bank, asset)) or self._policy(bank, asset)).tiers[account.tier]:
            return None
        if key in self._states:
            profile = self.profiles[name, asset]
            return None if profile is None or profile.is_active else profile.deferred_minor()
        stored = self._ledger.record(key)
        return 0 if stored is None else _deferred_in(stored, asset, self.time_ms)

    def _profile(self, name: bytes, asset: str) -> Profile | None:
        account, record = self._account(name), self._ledger.record
        bank, key = account.participant, CONTROLS + name + account.seed
        policy = self._policies.get((bank, asset)) or self._policy(bank, asset)
        rules = policy.tiers[account.tier]
        if not rules and key not in self._states and record(key) is None:
            return None
        own, customer = self._state(key), None
        if own.customer:
            customer = self.of_customer(bank, own.customer)
            for flow, bucket_ms in policy.customer_rings:
                customer.start_ring(asset, flow, bucket_ms, self.time_ms)
        rules += rules_in(Source.ACCOUNT, own.limits.get(asset))
        return Profile(self, (bank, name, asset), own, customer, rules)


def _deferred_in(stored: bytes, asset: str, time_ms: int) -> int | None:
    """Return an account's value in `Controls.unchecked`, given its record and no tier rows."""
    record = CONTROLS_RECORD.decode_own(stored)
    if record.customer or record.restrictions or record.limits:
        return None
    total_minor, oldest = 0, time_ms // _DAY.bucket_ms - _DAY.buckets
    for ring in record.counters:
        if ring.asset == asset:
            for index, amount_minor, _ in ring.buckets:
                total_minor += amount_minor if index > oldest else 0
            # An expired ring needs a profile too, which drops it.
            if ring.flow != _DEFERRED or not total_minor:
                return None
    return total_minor
