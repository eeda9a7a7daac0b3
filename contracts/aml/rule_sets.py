"""Limit rows, prepared once so that every account that they apply to can share them.

The cache is keyed by the bytes of the policy records and holds immutable values. It therefore
needs no invalidation, and a block that is abandoned cannot affect another.
"""

from functools import lru_cache
from typing import Final, NamedTuple, TypeAlias

from msgspec import Struct

from tallystick.contracts.aml.counters import SPANS, get_column_index
from tallystick.contracts.aml.measures import MEASURES, Source, encode_rule_number
from tallystick.contracts.aml.measures.definition import Measure
from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.network.proofs.aml_findings import Unit
from tallystick.network.proofs.control_records import (
    NO_POLICY,
    POLICY_RECORD,
    Flow,
    StoredLimitSet,
)
from tallystick.network.wire.transactions.controls import LimitRow

POLICIES_CACHED: Final = 512
"""The number of decoded pairs of network and bank policy that are kept between blocks."""

ACCOUNT: Final = 0
CUSTOMER: Final = -1
"""Positions in `Profile.scopes`. An unlinked account has one scope, and so is its own customer."""

Rings: TypeAlias = tuple[tuple[int, int, int], ...]
"""The rings that rows read, as (scope, flow, `Counter.ring_bits`)."""


class Rule(Struct, frozen=True):
    """A limit row, with everything about it that does not depend on the account."""

    row: LimitRow
    measure: Measure
    source: Source
    number: int
    height: int
    """The height at which the row was set, which is its version in findings."""
    unit: int
    allowed_max: int
    """The highest observed value that does not trigger the row's action."""
    scope: int
    window_s: int = 0
    """The length of the rolling period, or 0 if there is none and the next fields do not apply."""
    flow: int = 0
    column: int = 0
    counts_payments: bool = False
    counts_held: bool = False
    """Whether held payments count, so that releases cannot exceed a cap. They do not count for a
    row that holds, or one large payment would send every small one to review.
    """


class RuleSet(Struct, frozen=True):
    """All rules that apply to an account in one asset."""

    rules: tuple[Rule, ...] = ()
    outgoing: tuple[Rule, ...] = ()
    incoming: tuple[Rule, ...] = ()
    rings: Rings = ()
    screens: bool = False
    """Whether one of the rules acts on sanctions screening."""

    def with_rows(self, source: Source, stored: StoredLimitSet | None) -> "RuleSet":
        """Return this set followed by the rows of `stored`."""
        if stored is None:
            return self
        rules = (*self.rules, *[_build_rule(source, row, stored.height) for row in stored.rows])
        outgoing = tuple([rule for rule in rules if not rule.measure.incoming])
        incoming = tuple([rule for rule in rules if rule.measure.incoming])
        screens = any(rule.measure.blocks_amount for rule in outgoing)
        return RuleSet(rules, outgoing, incoming, _collect_counter_periods(rules), screens)


NO_RULES: Final = RuleSet()


class Policy(NamedTuple):
    """The network's and one bank's rules for one asset."""

    tiers: tuple[RuleSet, ...]
    customer_rings: Rings
    """The rings that any tier reads per customer. Every linked account feeds them, or a second
    account in another tier would go uncounted.
    """


@lru_cache(maxsize=POLICIES_CACHED)
def build_policy(network: bytes | None, bank: bytes | None) -> Policy:
    """Combine the network's and a bank's policy records for an asset. None is a missing record."""
    network_policy, bank_policy = (
        NO_POLICY if record is None else POLICY_RECORD.decode_trusted(record)
        for record in (network, bank)
    )
    tiers = tuple(
        NO_RULES.with_rows(Source.NETWORK, network_rows).with_rows(Source.BANK, bank_rows)
        for network_rows, bank_rows in zip(network_policy.tiers, bank_policy.tiers, strict=True)
    )
    customer_rules = tuple(rule for tier in tiers for rule in tier.rules if rule.scope == CUSTOMER)
    return Policy(tiers, _collect_counter_periods(customer_rules))


def _build_rule(source: Source, row: LimitRow, height: int) -> Rule:
    """Precompute the values that are needed to evaluate a limit row."""
    measure = MEASURES[row.measure]
    scope = CUSTOMER if row.per_customer else ACCOUNT
    number = encode_rule_number(source, row)
    allowed_max = row.threshold - 1 if measure.trips_at_threshold else row.threshold
    common_fields = row, measure, source, number, height, int(measure.unit), allowed_max, scope
    if not row.period or measure.flow is None:
        return Rule(*common_fields)
    counts_payments = measure.unit is Unit.COUNT
    return Rule(
        *common_fields,
        window_s=SPANS[row.period].seconds,
        flow=int(measure.flow),
        column=get_column_index(row.period, counts_payments),
        counts_payments=counts_payments,
        counts_held=measure.flow is Flow.SENT and row.action != HOLD,
    )


def _collect_counter_periods(rules: tuple[Rule, ...]) -> Rings:
    bits: dict[tuple[int, int], int] = {}
    for rule in rules:
        if rule.window_s:
            key = rule.scope, rule.flow
            bits[key] = bits.get(key, 0) | 1 << SPANS[rule.row.period].ring
    return tuple([(scope, flow, ring_bits) for (scope, flow), ring_bits in bits.items()])
