"""Visibility rules: which viewer may see which details of a payment.

The payee's side sees only settled payments. AML findings, and the AML reason why a payment was
rejected or held, are visible only to the payer's bank and the supervisor. Neither a response nor a
search result may tip off a customer.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from types import MappingProxyType
from typing import Final

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason


class ViewerSide(StrEnum):
    """A viewer's relationship to a payment. If several apply, the first in this order is used."""

    SUPERVISOR = "supervisor"
    """A token that may read everything."""
    PAYER_BANK = "payer's bank"
    PAYER = "payer"
    """A token bound to the payer's account."""
    PAYEE_BANK = "payee's bank"
    PAYEE = "payee"
    """A token bound to the payee's account."""
    NOBODY = "nobody"


class PaymentDetail(StrEnum):
    """A detail of a payment that can be shown or hidden."""

    SETTLED = "settled"
    """A settled payment: position, time, both accounts, asset, amount, id and the viewer's new
    balance.
    """
    UNSETTLED = "unsettled"
    """A payment that did not settle, with any non-AML reason, such as insufficient funds."""
    WAITS = "waits"
    """That the payment is held for review, and until when. Only the findings reveal the rule."""
    RULED = "ruled"
    """That an AML rule rejected the payment, and which rule."""
    FINDINGS = "findings"
    """The AML findings, including those of limit rows, screening and restrictions."""
    RECEIPT = "receipt"
    """The full receipt, which includes the findings."""
    REDACTED_RECEIPT = "redacted receipt"
    """The receipt, if it can be issued without findings and does not name an AML rule."""
    NOTICE = "notice"
    """The fraud score, its reasons and dispositions. Never included in streams, webhooks or
    exports.
    """
    REFERENCE = "reference"
    """The payment reference stored by the payer's bank."""


VISIBLE_DETAILS: Final[Mapping[ViewerSide, frozenset[PaymentDetail]]] = MappingProxyType(
    {
        ViewerSide.SUPERVISOR: frozenset(PaymentDetail) - {PaymentDetail.REFERENCE},
        ViewerSide.PAYER_BANK: frozenset(PaymentDetail),
        ViewerSide.PAYER: frozenset(
            {
                PaymentDetail.SETTLED,
                PaymentDetail.UNSETTLED,
                PaymentDetail.WAITS,
                PaymentDetail.REFERENCE,
                PaymentDetail.REDACTED_RECEIPT,
            }
        ),
        ViewerSide.PAYEE_BANK: frozenset({PaymentDetail.SETTLED, PaymentDetail.RECEIPT}),
        ViewerSide.PAYEE: frozenset({PaymentDetail.SETTLED, PaymentDetail.REDACTED_RECEIPT}),
        ViewerSide.NOBODY: frozenset(),
    }
)
"""What each side may see. The payee's bank gets the receipt, as it does from any node. A token
that is bound to accounts gets only redacted receipts, because findings show the payer's totals."""


class ComplianceRole(StrEnum):
    """A viewer's role in compliance work. An officer is a user with the scope `compliance`."""

    BANK_OFFICER = "bank's officer"
    BANK_STAFF = "bank's other staff"
    SUPERVISOR_OFFICER = "supervisor's officer"
    SUPERVISOR_STAFF = "supervisor's other staff"
    CUSTOMER = "customer"
    """A token that is bound to accounts or has no read scope."""


class ComplianceDetail(StrEnum):
    """A part of the compliance records that can be shown or hidden."""

    CASES = "cases"
    """The own bank's cases, with their alerts, thresholds, screened names, notes and decisions."""
    STATISTICS = "statistics"
    """Every bank's counts of holds and cases and its time to decide, without any customer."""
    ACCESS_LOG = "access log"
    """The own institution's access log."""


VISIBLE_COMPLIANCE: Final[Mapping[ComplianceRole, frozenset[ComplianceDetail]]] = MappingProxyType(
    {
        ComplianceRole.BANK_OFFICER: frozenset(
            {ComplianceDetail.CASES, ComplianceDetail.ACCESS_LOG}
        ),
        ComplianceRole.BANK_STAFF: frozenset(),
        ComplianceRole.SUPERVISOR_OFFICER: frozenset(
            {ComplianceDetail.STATISTICS, ComplianceDetail.ACCESS_LOG}
        ),
        ComplianceRole.SUPERVISOR_STAFF: frozenset({ComplianceDetail.STATISTICS}),
        ComplianceRole.CUSTOMER: frozenset(),
    }
)
"""What each role may see. Most of a bank's staff must not know that a customer is investigated."""


class ControlSide(StrEnum):
    """A viewer's relationship to an account that has limit rows or restrictions."""

    SUPERVISOR = "supervisor"
    OWN_BANK = "account's bank"
    HOLDER = "account holder"
    """A token bound to the account."""
    OTHER = "other"


class ControlDetail(StrEnum):
    """A part of an account's controls that can be shown or hidden."""

    VISIBLE_ROWS = "visible rows"
    """The limit rows in force that are marked as visible to customers."""
    HIDDEN_ROWS = "hidden rows"
    """All other limit rows, who changed any row and when, bank roles, and replays of a change."""
    RESTRICTIONS = "restrictions"
    """Restrictions and their history, including review flags and amounts blocked by screening."""
    CUSTOMERS = "customers"
    """Which accounts belong to one customer."""
    INCOMING_FINDINGS = "incoming findings"
    """What the account's own rows reported or rejected when it was paid. The payer's bank is just
    another bank here.
    """


VISIBLE_CONTROLS: Final[Mapping[ControlSide, frozenset[ControlDetail]]] = MappingProxyType(
    {
        ControlSide.SUPERVISOR: frozenset(ControlDetail),
        ControlSide.OWN_BANK: frozenset(ControlDetail),
        ControlSide.HOLDER: frozenset({ControlDetail.VISIBLE_ROWS}),
        ControlSide.OTHER: frozenset(),
    }
)
"""What each side may see. The network's rows apply to every bank's accounts, so every bank sees
them."""

AML_REJECTION_REASONS: Final = frozenset(
    {
        RejectReason.CAP_PER_PAYMENT,
        RejectReason.ROLLING_TOTAL,
        RejectReason.MISSING_RULE,
    }
)


@dataclass(frozen=True, slots=True)
class Viewer:
    """The authenticated caller of a query, with the read access that their token or certificate
    grants.
    """

    name: str
    everything: bool = False
    participant: int | None = None
    """Grants access to all of this bank's accounts, unless `accounts` is set."""
    accounts: frozenset[bytes] = frozenset()
    """If not empty, restricts access to these accounts."""

    @property
    def bank(self) -> int | None:
        """The viewer's bank, if the viewer may read all of that bank's accounts. Otherwise None."""
        return None if self.accounts else self.participant

    @property
    def staff_bank(self) -> int | None:
        """The bank whose ISO 20022 messages the viewer may read. A supervisor may read none."""
        return None if self.everything else self.bank

    @property
    def is_customer(self) -> bool:
        """Whether the viewer is restricted to specific accounts."""
        return bool(self.accounts) and not self.everything

    @property
    def has_no_account_access(self) -> bool:
        return not (self.everything or self.accounts or self.participant is not None)

    def get_payment_relationship(
        self, payer: bytes, payer_bank: int | None, payee: bytes | None, payee_bank: int | None
    ) -> ViewerSide:
        """Return the viewer's relationship to a payment, such as payer, payee's bank or supervisor.

        `payer_bank` or `payee_bank` is None if that account is unknown.
        """
        if self.everything:
            return ViewerSide.SUPERVISOR
        if self.bank is not None and self.bank == payer_bank:
            return ViewerSide.PAYER_BANK
        if payer in self.accounts:
            return ViewerSide.PAYER
        if self.bank is not None and self.bank == payee_bank:
            return ViewerSide.PAYEE_BANK
        return ViewerSide.PAYEE if payee in self.accounts else ViewerSide.NOBODY

    def owns(self, account: bytes, participant: int | None) -> bool:
        """Return whether the viewer may read this account's history."""
        is_own_bank = self.bank is not None and self.bank == participant
        return self.everything or is_own_bank or account in self.accounts

    def can_see_controls(
        self, detail: ControlDetail, bank: int | None, account: bytes | None = None
    ) -> bool:
        """Return whether the viewer may see a part of a bank's or its `account`'s controls."""
        if self.everything:
            side = ControlSide.SUPERVISOR
        elif bank is not None and self.bank == bank:
            side = ControlSide.OWN_BANK
        else:
            side = ControlSide.HOLDER if account in self.accounts else ControlSide.OTHER
        return detail in VISIBLE_CONTROLS[side]

    def can_see_compliance(self, detail: ComplianceDetail, *, compliance: bool = False) -> bool:
        """Return whether the viewer may see a part of the compliance records.

        `compliance` is whether their token has that scope.
        """
        if self.everything:
            roles = ComplianceRole.SUPERVISOR_STAFF, ComplianceRole.SUPERVISOR_OFFICER
        elif self.bank is not None:
            roles = ComplianceRole.BANK_STAFF, ComplianceRole.BANK_OFFICER
        else:
            roles = ComplianceRole.CUSTOMER, ComplianceRole.CUSTOMER
        return detail in VISIBLE_COMPLIANCE[roles[compliance]]


@dataclass(frozen=True, slots=True)
class Officer:
    """A user who may read and change one bank's cases. Every operation on a case takes one."""

    bank: int
    viewer: Viewer

    @property
    def name(self) -> str:
        """The subject of the officer's token."""
        return get_user_name(self.viewer)


def get_user_name(viewer: Viewer) -> str:
    """Return a viewer's name without the kind of credential, such as `anna` for `token:anna`."""
    return viewer.name.partition(":")[2] or viewer.name


def require_officer(viewer: Viewer, *, compliance: bool) -> Officer:
    """Return the viewer as an officer, or raise `Refused(FORBIDDEN)`.

    `compliance` is whether their token has that scope.
    """
    if viewer.bank is None or not viewer.can_see_compliance(
        ComplianceDetail.CASES, compliance=compliance
    ):
        raise Refused(
            RejectReason.FORBIDDEN,
            "Cases require a bank's token with the scopes compliance and read:own.",
        )
    return Officer(viewer.bank, viewer)
