"""Who sees what of the books. The one table, and the type of whoever asks.

The payee's side sees what was settled. Why a payment was rejected or waits, and what a rule saw, is for the payer's bank and the
supervisor: no word of it may tip off a customer, neither in an answer nor by what a search finds.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from types import MappingProxyType
from typing import Final

from tallystick.network.wire.reason_codes import RejectReason


class Side(StrEnum):
    """How somebody stands to one payment. Of several, the first one here counts."""

    SUPERVISOR = "supervisor"
    """Whose token reads everything."""
    PAYER_BANK = "payer's bank"
    PAYER = "payer"
    """A token bound to the payer's account."""
    PAYEE_BANK = "payee's bank"
    PAYEE = "payee"
    """A token bound to the payee's account."""
    NOBODY = "nobody"


class Shown(StrEnum):
    """What there is to see of a payment."""

    SETTLED = "settled"
    """That it settled: place, time, both accounts, asset, amount, id, the own balance after it."""
    UNSETTLED = "unsettled"
    """That it was ordered and did not settle, and why, if no AML rule said so: too little money, an unknown payee."""
    WAITS = "waits"
    """That it waits for a person, and until when. Which rule asked is told by the findings alone."""
    RULED = "ruled"
    """That an AML rule stopped it, and which."""
    FINDINGS = "findings"
    """What AML rules saw, with their numbers."""
    RECEIPT = "receipt"
    """The receipt, which holds the findings as well."""
    REDACTED_RECEIPT = "redacted receipt"
    """The receipt, if it can be issued without findings and names no AML rule (`receipt_redaction`)."""
    NOTICE = "notice"
    """What a fraud model said of it, why, and people's verdicts. Asked for by itself (`queries.fraud_alerts`): in no stream, webhook or file."""
    REFERENCE = "reference"
    """What the payer's bank has noted beside it."""


SEEN: Final[Mapping[Side, frozenset[Shown]]] = MappingProxyType(
    {
        Side.SUPERVISOR: frozenset(Shown) - {Shown.REFERENCE},
        Side.PAYER_BANK: frozenset(Shown),
        Side.PAYER: frozenset(
            {Shown.SETTLED, Shown.UNSETTLED, Shown.WAITS, Shown.REFERENCE, Shown.REDACTED_RECEIPT}
        ),
        Side.PAYEE_BANK: frozenset({Shown.SETTLED, Shown.RECEIPT}),
        Side.PAYEE: frozenset({Shown.SETTLED, Shown.REDACTED_RECEIPT}),
        Side.NOBODY: frozenset(),
    }
)
"""What each side may see. The payee's bank gets the receipt, as it does from any node. A token
that is bound to accounts gets only redacted receipts, because findings show the payer's totals."""

RULED: Final = frozenset(
    {
        RejectReason.CAP_PER_PAYMENT,
        RejectReason.ROLLING_TOTAL,
        RejectReason.MISSING_RULE,
    }
)
"""Reasons that an AML rule gave."""


@dataclass(frozen=True, slots=True)
class Viewer:
    """Whoever asks, as his token or certificate says."""

    name: str
    everything: bool = False
    participant: int | None = None
    """All accounts of this bank, unless `accounts` names some."""
    accounts: frozenset[bytes] = frozenset()
    """These accounts alone."""

    @property
    def bank(self) -> int | None:
        """The bank whose accounts are all his to see."""
        return None if self.accounts else self.participant

    @property
    def is_customer(self) -> bool:
        """Whether he sees single accounts alone."""
        return bool(self.accounts) and not self.everything

    @property
    def sees_nothing(self) -> bool:
        """Whether no account is his at all."""
        return not (self.everything or self.accounts or self.participant is not None)

    def side(
        self, payer: bytes, payer_bank: int | None, payee: bytes | None, payee_bank: int | None
    ) -> Side:
        """How he stands to a payment. A bank is None where nobody knows the account."""
        if self.everything:
            return Side.SUPERVISOR
        if self.bank is not None and self.bank == payer_bank:
            return Side.PAYER_BANK
        if payer in self.accounts:
            return Side.PAYER
        if self.bank is not None and self.bank == payee_bank:
            return Side.PAYEE_BANK
        return Side.PAYEE if payee in self.accounts else Side.NOBODY

    def owns(self, account: bytes, participant: int | None) -> bool:
        """Whether he may ask for this account's history at all."""
        ours = self.bank is not None and self.bank == participant
        return self.everything or ours or account in self.accounts
