"""Evaluates monitoring rules. A rule matches a payment in its scope if all its conditions are true.

Evaluation is pure, so the stream, the check before ordering and a backtest agree on the same
history. `build_rule_file` builds the rules.
"""

import operator
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final, Literal

from tallystick.services.fraud.features import UNKNOWN, PaymentHistory
from tallystick.services.fraud.monitoring.quantities import Asset, format_quantity
from tallystick.services.fraud.monitoring.variables import VARIABLES, Direction, Observation
from tallystick.services.fraud.payment_record import CustomerKind, ObservedPayment, Party

Action = Literal["alert", "hold"]

IS_UNKNOWN: Final = "is unknown"
COMPARISONS: Final[Mapping[str, tuple[Callable[[int, int], bool], str]]] = {
    ">=": (operator.ge, "at least"),
    ">": (operator.gt, "more than"),
    "<=": (operator.le, "at most"),
    "<": (operator.lt, "less than"),
    "=": (operator.eq, "exactly"),
}
"""Each operator's function, and its wording in an alert."""
_AMOUNT_VARIABLES: Final = frozenset({"amount", "amount_of_threshold", "amount_of_limit"})


@dataclass(frozen=True, slots=True)
class Condition:
    variable: str
    operator: str
    """A key of `COMPARISONS`, or `IS_UNKNOWN`."""
    threshold: int = 0

    def matches(self, value: int) -> bool:
        """Return whether the condition is true. An unknown value fails every comparison."""
        if self.operator == IS_UNKNOWN:
            return value == UNKNOWN
        return value != UNKNOWN and COMPARISONS[self.operator][0](value, self.threshold)


@dataclass(frozen=True, slots=True)
class Scope:
    """The payments to which a rule applies. An empty set does not restrict the scope."""

    direction: Direction = "outgoing"
    assets: frozenset[str] = frozenset()
    customers: frozenset[CustomerKind] = frozenset()
    counterparties: frozenset[CustomerKind] = frozenset()
    tiers: frozenset[int] = frozenset()
    exempt: frozenset[bytes] = frozenset()
    """Accounts whose payments the rule skips, whether they are the payer or the payee."""

    def includes(self, observation: Observation) -> bool:
        payment = observation.payment
        if observation.is_outgoing:
            customer_kind = payment.payer_kind
            counterparty_kind = payment.payee_kind
            tier = payment.tier
        else:
            customer_kind = payment.payee_kind
            counterparty_kind = payment.payer_kind
            tier = payment.payee_tier
        return (
            observation.direction == self.direction
            and (not self.assets or payment.asset in self.assets)
            and (not self.customers or customer_kind in self.customers)
            and (not self.counterparties or counterparty_kind in self.counterparties)
            and (not self.tiers or tier in self.tiers)
            and self.exempt.isdisjoint((payment.payer, payment.payee, *observation.accounts))
        )


@dataclass(frozen=True, slots=True)
class Rule:
    name: str
    scope: Scope
    conditions: tuple[Condition, ...]
    action: Action = "alert"
    description: str = ""
    asset: Asset = Asset("", 0)  # noqa: RUF009  # a named tuple is immutable
    """The asset of the rule's amounts, if it has any."""

    def applies_to(self, observation: Observation) -> bool:
        """Return whether the payment is in scope. A payment without a customer is subject only to
        holds that depend on nothing but its amount.
        """
        if observation.party is not None and not observation.party.is_customer:
            variables = {condition.variable for condition in self.conditions}
            if self.action != "hold" or not variables <= _AMOUNT_VARIABLES:
                return False
        return self.scope.includes(observation)

    def evaluate(self, observation: Observation) -> tuple[int, ...] | None:
        """Return the observed value for each condition, or None if a condition is false."""
        values = []
        for condition in self.conditions:
            value = VARIABLES[condition.variable].read(observation, self._matches_amount_conditions)
            if not condition.matches(value):
                return None
            values.append(value)
        return tuple(values)

    def _matches_amount_conditions(self, amount_minor: int) -> bool:
        return all(
            condition.matches(amount_minor)
            for condition in self.conditions
            if condition.variable == "amount"
        )


@dataclass(frozen=True, slots=True)
class RuleSet:
    """One version of a bank's rules."""

    bank: int
    rules: tuple[Rule, ...]
    """The enabled rules."""
    version: str = ""
    """The hash of the proposed file, or empty for a draft."""

    def find_hits(self, observation: Observation) -> Iterator["Hit"]:
        for rule in self.rules:
            if rule.applies_to(observation) and (values := rule.evaluate(observation)) is not None:
                customer = observation.customer_keys[0]
                yield Hit(self.bank, self.version, rule, customer, values, observation.party)


@dataclass(frozen=True, slots=True)
class Hit:
    """A match of one rule, with the values that were observed."""

    bank: int
    version: str
    rule: Rule
    customer: bytes
    """The customer's first ledger account, or else their id as a person."""
    values: tuple[int, ...]
    party: Party | None = None

    def format_reasons(self) -> tuple[str, ...]:
        """Return one sentence per variable, with its observed value and the rule's thresholds."""
        asset = self.rule.asset
        observed_values = {}
        requirements: dict[str, list[str]] = {}
        for condition, value in zip(self.rule.conditions, self.values, strict=True):
            variable = VARIABLES[condition.variable]
            if condition.operator == IS_UNKNOWN:
                value_text = requirement = "unknown"
            else:
                value_text = format_quantity(value, variable.unit, asset)
                threshold = format_quantity(condition.threshold, variable.unit, asset)
                _, operator_text = COMPARISONS[condition.operator]
                requirement = f"{operator_text} {threshold}"
            observed_values[variable.label] = value_text
            requirements.setdefault(variable.label, []).append(requirement)
        return tuple(
            f"{label}: {value_text} (rule: {' and '.join(requirements[label])})"
            for label, value_text in observed_values.items()
        )


def iter_observations(
    bank: int, history: PaymentHistory, payment: ObservedPayment
) -> Iterator[Observation]:
    """Yield the views that a bank has of a payment outcome: none, one, or both.

    The payer's bank sees every attempt, once. The payee's bank sees a payment when it settles,
    which for a held payment is on release.
    """
    if payment.bank == bank and payment.result.is_new:
        yield Observation(history, payment, "outgoing")
    if payment.payee_bank == bank and payment.result.moves_money:
        yield Observation(history, payment, "incoming")
