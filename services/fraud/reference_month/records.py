"""The immutable records that the generator returns. Times are UTC milliseconds since 1970."""

from dataclasses import dataclass
from typing import Literal

Kind = Literal["person", "business"]
CURRENCY = "USD"


@dataclass(frozen=True, slots=True)
class Account:
    """An account with an invented name, which need not be unique.

    The opening balance funds every payment in order. It is derived from the account's future
    payments, so a model must not use it, or a balance computed from it, as an input.
    """

    id: str
    bank: str
    kind: Kind
    name: str
    opened_ms: int
    opening_balance_minor: int


@dataclass(frozen=True, slots=True)
class Payment:
    """A payment and its ground truth: `is_fraud`, `pattern` and `case`.

    `pattern` names the scenario, for legitimate payments too. `case` is empty for a legitimate
    payment. A case has one pattern and includes the transfers that move its proceeds onward.
    """

    time_ms: int
    id: str
    payer: str
    payee: str
    payer_bank: str
    payee_bank: str
    payer_kind: Kind
    payee_kind: Kind
    amount_minor: int
    is_fraud: bool
    pattern: str
    case: str


@dataclass(frozen=True, slots=True)
class Month:
    """The accounts, the warm-up history and the test month, with payments in time order.

    `warm_up` covers `[warm_up_start_ms, test_start_ms)` and `test` covers
    `[test_start_ms, test_end_ms)`. Some accounts are opened during these periods.
    """

    accounts: tuple[Account, ...]
    warm_up: tuple[Payment, ...]
    test: tuple[Payment, ...]
    warm_up_start_ms: int
    test_start_ms: int
    test_end_ms: int

    @property
    def payments(self) -> tuple[Payment, ...]:
        """The warm-up history followed by the test month."""
        return self.warm_up + self.test
