"""One block's view of all limit rows, customers, restrictions and counters.

Records are loaded on first use and written back by `Controls.changed_records`. The view reads the
ledger through `LedgerView`, so reports and replays evaluate rows with the same code as the ledger.
`tallystick.contracts.clearance` turns the results into a payment's outcome.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Protocol, TypeVar

from msgspec import Struct

from tallystick.common.errors import require_present
from tallystick.contracts.aml.control_state import RECEIVED, SENT, ControlState, decode_state
from tallystick.contracts.aml.measures import Source
from tallystick.contracts.aml.measures.definition import Attempt
from tallystick.contracts.aml.profile import STOPS_CREDITS, Profile, RowFinding
from tallystick.contracts.aml.rule_outcome import HOLD, REJECT
from tallystick.contracts.aml.rule_sets import NO_RULES, Policy, Rule, build_policy
from tallystick.contracts.work_meter import (
    CONTROLS_BYTES_PER_UNIT,
    WORK_COUNTER,
    WORK_FINDING,
    WORK_PROFILE,
    WorkMeter,
)
from tallystick.network.proofs.bank_records import decode_bank_flags
from tallystick.network.proofs.control_records import (
    CONTROLS,
    IncomingFinding,
    bank_role_key,
    customer_key,
    policy_key,
)
from tallystick.network.proofs.governance_records import ATTESTER, ROLE, RoleRecord
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions.controls import Assessment

K = TypeVar("K")
T = TypeVar("T")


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


class _LazyDict(dict[K, T]):
    """Values that are built on first use."""

    __slots__ = ("_build",)

    def __init__(self, build: Callable[[K], T]) -> None:
        self._build = build

    def __missing__(self, key: K) -> T:
        value = self[key] = self._build(key)
        return value


class Controls:
    """The controls of all accounts during one block. Implements `profile.ProfileContext`."""

    def __init__(
        self,
        ledger: LedgerView,
        assess: Callable[[int, bytes, bool], Assessment],
        parent_record: Callable[[bytes], bytes | None] | None = None,
        meter: WorkMeter | None = None,
    ) -> None:
        """Create the view. `assess` implements `ProfileContext.assessment`.

        Only this view writes controls records, so it can read them from the state before the block
        with `parent_record`, if that is faster than `ledger.record`.
        """
        self.time_ms = ledger.time_ms
        self.meter = meter or WorkMeter()
        self.profiles: dict[tuple[bytes, str], Profile | None] = _LazyDict(self._build_profile)
        """By account id and asset code. None for an account that has no controls in the asset."""
        self.unchecked: dict[str, dict[bytes, int | None]] = _LazyDict(self._build_fast_path_cache)
        """By asset code, then account id. For an account whose payments nothing checks or counts,
        the reserved and queued minor units that count towards rule R04. None for any other account.

        Plain payments read only this, which is much cheaper than a profile.
        """
        self.incoming: list[tuple[Credit, IncomingFinding]] = []
        """The findings of the payees' rows in this block, in order."""
        self.bank_flags: Mapping[int, int] = {}
        """The `BankFlag` values of each bank that is not active. See `load_bank_flags`."""
        self.checks_every_payee_bank = False
        """See `Level.checks_every_payee_bank`."""
        self.awaits_attesters = False
        """Whether `is_awaiting_attester` applies at this level."""
        self.on_screened_credit: Callable[[bytes, str, int, bytes], None] | None = None
        """Gets the account, asset, amount and digest of each credit to a screened account."""
        self.bank_roles: dict[tuple[int, str], RoleRecord | None] = _LazyDict(self._read_bank_role)
        """By bank and role name. Payments read roles through this cache."""
        self._ledger = ledger
        self._assess = assess
        self._read = parent_record or ledger.record
        self._states: dict[bytes, ControlState] = {}
        self._original_records: dict[bytes, bytes | None] = {}
        """The records in `_states` as they were before the block."""
        self._policies: dict[str, dict[int, Policy]] = _LazyDict(self._build_policy_cache)
        self._pending_credits: defaultdict[bytes, dict[str, int]] = defaultdict(dict)
        """The credits that were admitted but are not in a balance yet, by account and asset."""
        self._internal_credits: defaultdict[tuple[bytes, str], int] = defaultdict(int)
        """The part of `_pending_credits` that another account of the same customer pays.
        The customer's total leaves it out, because it still includes the payer's funds.
        """

    def invalidate(self) -> None:
        """Discard the caches, after a change of rows, roles, tiers, links or restrictions."""
        self.profiles.clear()
        self.unchecked.clear()
        self._policies.clear()
        self.bank_roles.clear()

    def load_bank_flags(self, banks_record: bytes | None) -> None:
        """Apply each bank's status in the `banks` record to all of its accounts."""
        self.bank_flags = decode_bank_flags(banks_record)
        self.invalidate()

    def get_account_state(self, account_id: bytes) -> ControlState:
        """Return the modifiable controls of an existing account."""
        return self._load_state(CONTROLS + account_id + self._get_account(account_id).seed)

    def move_controls_to_new_seed(self, account_id: bytes, new_seed: bytes) -> None:
        """Move an account's controls to the key of its next seed, which the caller then sets."""
        old_key = CONTROLS + account_id + self._get_account(account_id).seed
        new_key = CONTROLS + account_id + new_seed
        # Profiles refer to the moved object, so they stay valid.
        self._states[new_key], self._states[old_key] = (
            self._load_state(old_key),
            self._load_state(new_key),
        )

    def get_customer_state(self, bank: int, customer: bytes) -> ControlState:
        """Return the modifiable controls of a bank's customer."""
        return self._load_state(customer_key(bank, customer))

    def preload(self, account_id: bytes) -> None:
        """Load an existing account's controls and its customer's, which charges for them."""
        self._find_customer_state(account_id)

    def get_or_create_profile(self, account_id: bytes, asset: str) -> Profile:
        """Return an account's profile even if it has no controls yet, so as to add some."""
        self.unchecked[asset].pop(account_id, None)
        profile = self.profiles[account_id, asset]
        if profile is None:
            location = self._get_account(account_id).participant, account_id, asset
            profile = Profile(
                self, location, self.get_account_state(account_id), None, NO_RULES, ()
            )
            self.profiles[account_id, asset] = profile
        return profile

    def deferred_minor(self, account_id: bytes, asset: str) -> int:
        """Return an account's reserved and queued payments that count towards rule R04."""
        profile = self.profiles[account_id, asset]
        return 0 if profile is None else profile.deferred_minor()

    def link_account(self, name: bytes, pseudonym: bytes, assets: Iterable[str]) -> None:
        """Add an unlinked account to a customer, with its counters and its funds in `assets`.

        Credits that the account has been promised are included in any asset.
        """
        account_state = self.get_account_state(name)
        customer = self.get_customer_state(self._get_account(name).participant, pseudonym)
        account_state.customer = pseudonym
        customer.members += (name,)
        customer.merge_counters(account_state, self.time_ms)
        self.meter.work += WORK_COUNTER * account_state.count_counters_to_merge()
        for asset in {*assets, *self._pending_credits[name]}:
            customer.add_holdings(asset, self.account_holdings(name, asset))
        self.invalidate()

    def unlink_account(self, account_id: bytes, assets: Iterable[str]) -> None:
        """Remove a linked account from its customer, with its funds as in `link_account`."""
        account_state = self.get_account_state(account_id)
        customer = require_present(
            self._find_customer_state(account_id), "an account is not linked"
        )
        # A credit between two of these accounts may no longer be internal when it is delivered.
        for member_id in customer.members:
            for asset in self._pending_credits[member_id]:
                customer.add_holdings(asset, self._internal_credits.pop((member_id, asset), 0))
        for asset in {*assets, *self._pending_credits[account_id]}:
            customer.add_holdings(asset, -self.account_holdings(account_id, asset))
        account_state.customer = b""
        customer.members = tuple(member for member in customer.members if member != account_id)
        account_state.merge_counters(customer, self.time_ms, overlaps=True)
        self.meter.work += 2 * WORK_COUNTER * customer.count_counters_to_merge()
        self.invalidate()

    def account_holdings(self, account_id: bytes, asset: str) -> int:
        """Return an account's available, reserved and promised funds in minor units."""
        reserved_minor = dict(self.get_account_state(account_id).reserved).get(asset, 0)
        promised_minor = self._pending_credits[account_id].get(asset, 0)
        return self._get_account(account_id).balance(asset) + reserved_minor + promised_minor

    def customer_holdings(self, customer: ControlState, asset: str) -> int:
        """Return the funds of all of a customer's accounts, without reading the accounts."""
        return dict(customer.holdings).get(asset, 0)

    def add_holdings(self, account_id: bytes, asset: str, change_minor: int) -> None:
        """Apply a change of an account's funds to its customer's total, if it has a customer."""
        if (customer := self._find_customer_state(account_id)) is not None:
            customer.add_holdings(asset, change_minor)

    def reserve(self, account_id: bytes, asset: str, change_minor: int) -> None:
        """Increase or decrease the funds that an account's pending payments have reserved."""
        self.get_account_state(account_id).reserve(asset, change_minor)
        self.add_holdings(account_id, asset, change_minor)

    def assessment(self, bank: int, digest: bytes, for_network: bool) -> Assessment:
        return self._assess(bank, digest, for_network)

    def is_awaiting_attester(self, bank: int) -> bool:
        """Return whether a key recovery vacated the bank's attester role, and nobody has set it."""
        role = self.bank_roles[bank, ATTESTER] if self.awaits_attesters else None
        return role is not None and role.after_ms > 0

    def admit_credits(
        self, incoming_credits: Sequence[Credit], digest: bytes, is_payer_stopped: bool = False
    ) -> bool:
        """Apply the payees' restrictions and rows to the credits of one payment, all or nothing.

        Call this only once the payment is known to be funded. Otherwise a stranger could use up a
        payee's limits for free. If it returns True, the credits are counted, and the caller must
        call `mark_delivered` for each of them when it changes the balance.

        A bank's findings must not depend on another bank's decision, including `is_payer_stopped`.
        Otherwise it could always refuse its own credit, and learn that decision for free.
        """
        if is_payer_stopped and not self.checks_every_payee_bank:
            return False
        reports: list[tuple[Profile, Credit, IncomingFinding]] = []
        counted_credits: list[Credit] = []
        refusing_banks: list[int] = []
        payees = self._load_payee_profiles(incoming_credits)
        for credit, profile in payees:
            if profile is not None and (
                profile.bank in refusing_banks
                or profile.flags & STOPS_CREDITS
                or not self._check_incoming_rules(
                    profile, profile.rules.incoming, credit, digest, reports
                )
            ):
                refusing_banks.append(profile.bank)
                if not self.checks_every_payee_bank:
                    break
            else:
                self._add_credit_to_counters(credit, 1)
                counted_credits.append(credit)
        if refusing_banks or is_payer_stopped:
            for credit in counted_credits:
                self._add_credit_to_counters(credit, -1)
            return False
        for report in reports:
            self._record_incoming_finding(*report)
        for credit, profile in payees:
            if profile is not None and profile.rules.screens and self.on_screened_credit:
                self.on_screened_credit(credit.creditor, credit.asset, credit.amount_minor, digest)
        return True

    def admit_seized_funds(self, credit: Credit, digest: bytes) -> bool:
        """Apply the network's rows to a bank's seizure into a blocked account, and count it.

        The bank's own rows and restrictions do not apply. The caller must then move the funds.
        """
        profile = self.get_or_create_profile(credit.creditor, credit.asset)
        rules = tuple(rule for rule in profile.rules.incoming if rule.source is Source.NETWORK)
        reports: list[tuple[Profile, Credit, IncomingFinding]] = []
        if not self._check_incoming_rules(profile, rules, credit, digest, reports):
            return False
        profile.add_to_flow_counters(RECEIVED, credit.amount_minor, 1)
        for report in reports:
            self._record_incoming_finding(*report)
        return True

    def count_if_clear(
        self, debtor: bytes, creditor: bytes, asset: str, amount_minor: int, digest: bytes
    ) -> Sequence[RowFinding] | None:
        """Count a funded plain payment that no row or restriction stops, and return the payer's
        findings. The caller must then change both balances, without `add_holdings`.

        Returns None, and counts nothing, if the payment needs the general checks in `clearance`.
        """
        payer = self.profiles[debtor, asset]
        findings: Sequence[RowFinding] = ()
        if payer is not None:
            attempt = Attempt(amount_minor, 1, creditor, digest)
            result = payer.evaluate_rules(payer.rules.outgoing, attempt)
            if payer.flags or result.action >= HOLD:
                return None
            findings = result.findings
        payee = self.profiles[creditor, asset]
        if payee is not None:
            if not payee.can_receive_freely(Attempt(amount_minor, 1, debtor, digest)):
                return None
            payee.add_to_flow_counters(RECEIVED, amount_minor, 1)
            if payee.customer is not None:
                payee.customer.add_holdings(asset, amount_minor)
            if payee.rules.screens and self.on_screened_credit:
                self.on_screened_credit(creditor, asset, amount_minor, digest)
        if payer is not None:
            payer.add_to_flow_counters(SENT, amount_minor, 1)
            if payer.customer is not None:
                payer.customer.add_holdings(asset, -amount_minor)
        return findings

    def has_incoming_controls(self, account_id: bytes, asset: str) -> bool:
        """Return whether a restriction or a row applies to an account's incoming payments."""
        profile = self.profiles[account_id, asset]
        return profile is not None and bool(profile.flags & STOPS_CREDITS or profile.rules.incoming)

    def find_refused_credits(self, incoming_credits: Sequence[Credit]) -> list[int]:
        """Return the positions of the credits that their payees would refuse, and record nothing.

        `admit_credits` then accepts any of the others, in the same order.
        """
        refused_indexes = []
        accepted_credits = []
        for index, (credit, profile) in enumerate(self._load_payee_profiles(incoming_credits)):
            attempt = Attempt(credit.amount_minor, 1, credit.debtor, ZERO)
            is_refused = profile is not None and (
                profile.flags & STOPS_CREDITS
                or profile.evaluate_rules(profile.rules.incoming, attempt).action == REJECT
            )
            if is_refused:
                refused_indexes.append(index)
            else:
                self._add_credit_to_counters(credit, 1)
                accepted_credits.append(credit)
        # Each credit was counted only so that the later ones are checked against it.
        for credit in accepted_credits:
            self._add_credit_to_counters(credit, -1)
        return refused_indexes

    def mark_delivered(self, credit: Credit) -> None:
        """Record that an admitted credit is now part of its account's balance."""
        self._adjust_pending_credits(credit, -credit.amount_minor)

    def changed_records(self) -> dict[bytes, bytes | None]:
        """Return the controls records that the block changed. None means deleted."""
        stored = self._original_records
        return {
            key: value
            for key, state in self._states.items()
            if (value := state.encode_or_none()) != stored[key]
        }

    def close(self) -> None:
        """End the view's use, so that the block's state is freed without a garbage collection."""
        vars(self).clear()

    def _load_payee_profiles(
        self, incoming_credits: Sequence[Credit]
    ) -> list[tuple[Credit, Profile | None]]:
        """Load all payees' profiles before anything is counted. Loading one can start a ring of a
        shared customer, after which an earlier credit could not be taken back.
        """
        return [
            (credit, self.profiles[credit.creditor, credit.asset]) for credit in incoming_credits
        ]

    def _check_incoming_rules(
        self,
        profile: Profile,
        rules: tuple[Rule, ...],
        credit: Credit,
        digest: bytes,
        reports: list[tuple[Profile, Credit, IncomingFinding]],
    ) -> bool:
        """Return whether a payee's rules allow a credit.

        A rejection is recorded immediately. Other findings are appended to `reports`.
        """
        attempt = Attempt(credit.amount_minor, 1, credit.debtor, digest)
        result = profile.evaluate_rules(rules, attempt)
        if not result.action:
            return True
        payment_fields = self._ledger.height, digest, credit.asset
        for rule, _, outcome, _, window_s, observed, threshold, _ in result.findings:
            if outcome == result.action:
                finding = IncomingFinding(
                    *payment_fields, rule, outcome, window_s, observed, threshold
                )
                if outcome == REJECT:
                    self._record_incoming_finding(profile, credit, finding)
                    return False
                reports.append((profile, credit, finding))
        return True

    def _record_incoming_finding(
        self, profile: Profile, credit: Credit, finding: IncomingFinding
    ) -> None:
        self.meter.work += WORK_FINDING
        profile.own.record_incoming_finding(finding)
        self.incoming.append((credit, finding))

    def _add_credit_to_counters(self, credit: Credit, sign: int) -> None:
        self._adjust_pending_credits(credit, sign * credit.amount_minor)
        profile = self.profiles[credit.creditor, credit.asset]
        if profile is not None:
            profile.add_to_flow_counters(RECEIVED, sign * credit.amount_minor, sign)

    def _adjust_pending_credits(self, credit: Credit, change_minor: int) -> None:
        account_id, asset = credit.creditor, credit.asset
        promised = self._pending_credits[account_id]
        promised[asset] = promised.get(asset, 0) + change_minor
        customer = self._find_customer_state(account_id)
        if customer is None:
            return
        if credit.debtor in customer.members:
            # The lower bound applies if the accounts were linked after the credit was admitted.
            internal_minor = max(change_minor, -self._internal_credits[account_id, asset])
            self._internal_credits[account_id, asset] += internal_minor
            change_minor -= internal_minor
        customer.add_holdings(asset, change_minor)

    def _find_customer_state(self, account_id: bytes) -> ControlState | None:
        pseudonym = self.get_account_state(account_id).customer
        return (
            self.get_customer_state(self._get_account(account_id).participant, pseudonym)
            if pseudonym
            else None
        )

    def _get_account(self, account_id: bytes) -> AccountFacts:
        return require_present(
            self._ledger.accounts[account_id], "controls were applied to a missing account"
        )

    def _load_state(self, key: bytes) -> ControlState:
        state = self._states.get(key)
        if state is None:
            stored = self._original_records[key] = self._read(key)
            state = self._states[key] = ControlState() if stored is None else self._decode(stored)
        return state

    def _decode(self, stored: bytes) -> ControlState:
        self.meter.work += 1 + len(stored) // CONTROLS_BYTES_PER_UNIT
        return decode_state(stored)

    def _read_bank_role(self, bank_and_role: tuple[int, str]) -> RoleRecord | None:
        stored = self._ledger.record(bank_role_key(*bank_and_role))
        return None if stored is None else ROLE.decode_trusted(stored)

    def _build_policy_cache(self, asset: str) -> dict[int, Policy]:
        record = self._ledger.record
        network = record(policy_key(None, asset))
        return _LazyDict(lambda bank: build_policy(network, record(policy_key(bank, asset))))

    def _build_fast_path_cache(self, asset: str) -> dict[bytes, int | None]:
        return _LazyDict(partial(self._compute_unchecked_minor, asset, self._policies[asset]))

    def _compute_unchecked_minor(
        self, asset: str, policies: dict[int, Policy], account_id: bytes
    ) -> int | None:
        account = self._ledger.accounts[account_id] or self._get_account(account_id)
        bank = account.participant
        if policies[bank].tiers[account.tier].rules or bank in self.bank_flags:
            return None
        key = CONTROLS + account_id + account.seed
        if key in self._states:
            return self._states[key].fast_path_deferred_minor(asset, self.time_ms)
        stored = self._read(key)
        return (
            0
            if stored is None
            else self._decode(stored).fast_path_deferred_minor(asset, self.time_ms)
        )

    def _build_profile(self, cache_key: tuple[bytes, str]) -> Profile | None:
        """Combine an account's rules and counters for one asset. Return None if it has none."""
        account_id, asset = cache_key
        account = self._ledger.accounts[account_id] or self._get_account(account_id)
        bank = account.participant
        record_key = CONTROLS + account_id + account.seed
        policy = self._policies[asset][bank]
        rule_set = policy.tiers[account.tier]
        needs_profile = rule_set.rules or bank in self.bank_flags
        if not needs_profile and record_key not in self._states and self._read(record_key) is None:
            return None
        account_state = self._load_state(record_key)
        if account_state.limits:
            rule_set = rule_set.with_rows(Source.ACCOUNT, account_state.get_limit_set(asset))
        customer = None
        rings = rule_set.rings
        if account_state.customer:
            customer = self.get_customer_state(bank, account_state.customer)
            rings = rings + policy.customer_rings
        own_rules_cost = len(rule_set.rules) if account_state.limits else 0
        self.meter.work += WORK_PROFILE + own_rules_cost
        return Profile(self, (bank, account_id, asset), account_state, customer, rule_set, rings)
