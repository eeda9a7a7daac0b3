"""Reports which limit rows and restrictions apply to an account, and how much of each row is used.

The rows are evaluated by the code that the ledger uses (`Controls`), on a view that is discarded
afterwards. The result is informational. `LimitStatus.for_customer` defines what a customer may see.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace

from tallystick.contracts.aml.control_state import DEFERRED
from tallystick.contracts.aml.controls import AccountFacts, Controls
from tallystick.contracts.aml.counters import SPANS
from tallystick.contracts.aml.measures import Source
from tallystick.contracts.aml.measures.definition import Attempt, Measure
from tallystick.contracts.aml.profile import Profile
from tallystick.contracts.aml.rule_sets import Rule
from tallystick.network.proofs.control_records import IncomingFinding, Restriction
from tallystick.network.wire.transactions.controls import NOT_ASSESSED, LimitRow

_NO_PAYMENT = Attempt(0, 0, b"", b"")


@dataclass(frozen=True, slots=True)
class RowStatus:
    """One limit row as it applies to an account. Quantities are in the measure's unit."""

    asset: str
    source: Source
    row: LimitRow
    measure: Measure
    used: int | None
    """The total or balance so far. 0 for a limit per payment, and None for an attested measure."""
    headroom: int | None
    """How much more the row allows before its action applies. None for an attested measure."""
    counted_since_ms: int | None
    """When the row's counter started, or None if it has none. Earlier payments are not included."""


@dataclass(frozen=True, slots=True)
class ConfidentialStatus:
    """The controls that only the account's bank and supervisors may know."""

    customer: bytes
    """The customer's pseudonym, or empty if the account is not linked."""
    customer_accounts: tuple[bytes, ...]
    restrictions: tuple[Restriction, ...]
    customer_restrictions: tuple[Restriction, ...]
    incoming: tuple[IncomingFinding, ...]
    incoming_total: int


@dataclass(frozen=True, slots=True)
class LimitStatus:
    """An account's limit rows, reserved funds and restrictions."""

    rows: tuple[RowStatus, ...]
    reserved: tuple[tuple[str, int], ...]
    """(asset code, minor units) of the account's pending payments, sorted by code."""
    confidential: ConfidentialStatus | None

    def for_customer(self) -> "LimitStatus":
        """Return only the visible rows and the reserved funds.

        A counter's start is omitted, because a hidden row may have started it.
        """
        rows = (
            replace(status, counted_since_ms=None) for status in self.rows if status.row.visible
        )
        return LimitStatus(tuple(rows), self.reserved, None)


class _AccountCache(dict[bytes, AccountFacts | None]):
    def __init__(self, read: Callable[[bytes], AccountFacts | None]) -> None:
        super().__init__()
        self._read = read

    def __missing__(self, account_id: bytes) -> AccountFacts | None:
        account = self[account_id] = self._read(account_id)
        return account


class StateView:
    """A read-only `LedgerView` over functions that read one version of the ledger state."""

    def __init__(
        self,
        height: int,
        time_ms: int,
        account: Callable[[bytes], AccountFacts | None],
        record: Callable[[bytes], bytes | None],
    ) -> None:
        self.height, self.time_ms = height, time_ms
        self.accounts: Mapping[bytes, AccountFacts | None] = _AccountCache(account)
        self._record = record

    def record(self, key: bytes) -> bytes | None:
        return self._record(key)

    def create_controls(self) -> Controls:
        """Return a new view of the controls. Nothing that it changes is stored."""
        return Controls(self, lambda *_: NOT_ASSESSED)


def get_limit_status(controls: Controls, account_id: bytes, assets: Iterable[str]) -> LimitStatus:
    """Return the status of the existing account `account_id` in `assets`.

    Rows are ordered by asset. Within an asset, those on sending come before those on receiving.
    """
    rows: list[RowStatus] = []
    bank = None
    for asset in sorted(assets):
        profile = controls.get_or_create_profile(account_id, asset)
        bank = profile.bank
        rules = profile.rules.outgoing + profile.rules.incoming
        rows.extend(_build_row_status(profile, rule) for rule in rules)
    account_state = controls.get_account_state(account_id)
    customer_state = None
    if account_state.customer and bank is not None:
        customer_state = controls.get_customer_state(bank, account_state.customer)
    confidential_status = ConfidentialStatus(
        customer=account_state.customer,
        customer_accounts=() if customer_state is None else customer_state.members,
        restrictions=account_state.restrictions,
        customer_restrictions=() if customer_state is None else customer_state.restrictions,
        incoming=account_state.incoming,
        incoming_total=account_state.incoming_total,
    )
    return LimitStatus(tuple(rows), account_state.reserved, confidential_status)


def _build_row_status(profile: Profile, rule: Rule) -> RowStatus:
    row, measure = rule.row, rule.measure
    used = None if measure.attested else profile.observe(rule, _NO_PAYMENT)
    headroom = None if used is None else max(0, rule.allowed_max - used)
    tally = profile.scopes[rule.scope][rule.flow] if rule.window_s else None
    since_ms = None if tally is None else tally.ring_start_ms(SPANS[row.period])
    return RowStatus(profile.asset, rule.source, row, measure, used, headroom, since_ms)


def get_deferred_by_hour(
    controls: Controls, account_id: bytes, asset: str, time_ms: int
) -> tuple[tuple[int, int], ...]:
    """Return `Controls.deferred_minor` by hour, as (hours since the Unix epoch, minor units)."""
    tally = controls.get_account_state(account_id).get_flow_counters(asset)[DEFERRED]
    return () if tally is None else tuple(tally.hourly_totals(time_ms))
