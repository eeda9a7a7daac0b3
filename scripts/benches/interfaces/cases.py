"""The features, and the type in which an interface lists its ways to use them."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Final, TypeAlias

from benches.interfaces.site import Site

Measure: TypeAlias = Callable[[Site, int], int]
"""Uses a feature on that many items inside `site.stopwatch`, and returns the number of items for
which it got the right result.
"""


@dataclass(frozen=True, slots=True)
class Feature:
    """Something that users do, and the number of items in its small and its large input."""

    name: str
    small: int
    large: int


PAY: Final = Feature("payments, in turn", 1, 30)
PAY_TOGETHER: Final = Feature("payments, together", 1, 500)
PAY_REQUEST: Final = Feature("requests paid", 1, 30)
BALANCE: Final = Feature("balance reads", 1, 50)
VERIFY: Final = Feature("receipts verified", 1, 50)
HISTORY: Final = Feature("history entries", 10, 1_000)
PROVEN_HISTORY: Final = Feature("verified entries", 10, 1_000)
STATEMENT: Final = Feature("statement, CSV", 10, 2_000)
WORKBOOK: Final = Feature("statement, Excel", 10, 2_000)
EVENTS: Final = Feature("events", 10, 2_000)
CUSTOMER_IMPORT: Final = Feature("customers imported", 1, 2_000)
CUSTOMER_SEARCH: Final = Feature("customers found", 1, 50)
LIST_IMPORT: Final = Feature("list entries imported", 10, 5_000)
SCREENING: Final = Feature("list entries searched", 10, 5_000)
ISO_MESSAGES: Final = Feature("pacs.008, in turn", 1, 20)
ISO_FILE: Final = Feature("pain.001 payments", 1, 300)
STAFF_PAGES: Final = Feature("rounds of staff pages", 1, 5)


@dataclass(frozen=True, slots=True)
class Interface:
    """One way to reach the product, and the features that it offers."""

    name: str
    find_missing: Callable[[], str | None] = lambda: None
    """Returns the reason why the interface cannot be measured on this machine, if any."""
    cases: dict[Feature, Measure] = field(default_factory=dict)

    def add(self, feature: Feature, large: int | None = None) -> Callable[[Measure], Measure]:
        """Register a function. `large` replaces a size that would take this interface too long."""

        def register(measure: Measure) -> Measure:
            self.cases[replace(feature, large=large or feature.large)] = measure
            return measure

        return register
