"""What a measure must define. Everything else about limit rows is derived from these fields."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Protocol

from msgspec import Struct

from tallystick.contracts.aml.rule_outcome import HOLD, REJECT, REPORT
from tallystick.network.proofs.aml_findings import Unit
from tallystick.network.proofs.control_records import Flow
from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX
from tallystick.network.wire.transactions.controls import Assessment, LimitRow, Period

ROLLING: Final = (Period.HOUR, Period.DAY, Period.WEEK, Period.MONTH)
ANY_ACTION: Final = (REPORT, HOLD, REJECT)
NO_HOLD: Final = (REPORT, REJECT)
"""The actions of a payee's row. The payer's bank reviews holds, and must not learn of the row."""


class Attempt(Struct, frozen=True, gc=False):
    """A payment in one asset, as one side's limit rows see it."""

    amount_minor: int
    legs: int
    """The number of payees. A split counts as that many payments."""
    counterparty: bytes
    """The payee of the first leg, or the payer if the payment is incoming. Empty for an issue."""
    digest: bytes


class Inputs(Protocol):
    """The ledger data about one account and asset that a measure can observe."""

    def holdings(self, row: LimitRow, attempt: Attempt) -> tuple[int, bool]:
        """Return the available and reserved funds of the row's account or customer, and whether
        the payer is one of those accounts.
        """

    def assessment(self, digest: bytes, for_network: bool) -> Assessment:
        """Return what approved services have attested about a payment."""


@dataclass(frozen=True, slots=True)
class Measure:
    """Something that a limit row can limit."""

    number: int
    """The value of `LimitRow.measure`. It never changes."""
    name: str
    """The name in change files and API responses."""
    noun: str
    """The name in sentences, such as "amount sent"."""
    unit: Unit
    observe: Callable[[Inputs, LimitRow, bool, Attempt], int | None]
    """Returns the value that a row compares with its threshold, or None if an input is missing.

    The third argument is whether the row is the network's. A row with a rolling period observes
    the total of `flow` instead.
    """
    incoming: bool = False
    """Whether the row belongs to the payee."""
    flow: Flow | None = None
    """The flow that must be counted if the row has a rolling period."""
    periods: tuple[Period, ...] = (Period.PAYMENT,)
    actions: tuple[int, ...] = ANY_ACTION
    threshold_max: int = AMOUNT_MINOR_MAX
    trips_at_threshold: bool = False
    """Whether the threshold itself triggers the action. Otherwise only a higher value does."""
    attested: bool = False
    """Whether the value comes from an attestation. Customers never see such a row."""
    blocks_amount: bool = False
    """Whether a rejection by an observed value also blocks the amount on the payer's account."""
