"""The JSON of a history entry, declared once for the books service, the relay and the SDK.

The books service encodes these structs and derives its OpenAPI schemas from them. The relay
publishes a subset of the fields, and the SDK decodes into them. The order of the fields is their
order in the JSON. A field that defaults to `UNSET` is absent unless it has a value. Every other
field is always sent, and has a default only if the SDK accepts an entry without it.
"""

from typing import Annotated, Any, TypeAlias

from msgspec import UNSET, Meta, Struct, UnsetType

from tallystick.network.proofs.aml_findings import DECISIONS
from tallystick.network.wire import bounds


def openapi_enum(*choices: object) -> Meta:
    """List a field's values for the OpenAPI schema. Decoding also accepts a later release's."""
    return Meta(extra={"choices": choices})


Text: TypeAlias = Annotated[str, Meta(max_length=4_096)]
Hex: TypeAlias = Annotated[str, Meta(pattern="^([0-9a-f]{2})*$")]
Minor: TypeAlias = Annotated[str, Meta(pattern="^-?[0-9]{1,38}$")]
PlaceText: TypeAlias = Annotated[str, Meta(pattern="^[0-9]{1,13}-[0-9]{1,7}$")]
CursorText: TypeAlias = Annotated[str, Meta(pattern=r"^[0-9]{1,13}-[0-9]{1,7}\.[0-9]{1,2}$")]
Exponent: TypeAlias = Annotated[int, Meta(ge=0, le=18)]
StatusName: TypeAlias = Annotated[
    Text, openapi_enum("settled", "rejected", "expired", "queued", "held", "unknown")
]


class Party(Struct, frozen=True):
    """An account with its bank's number and name. If the account does not exist, the bank number is
    null and the bank name is empty.
    """

    account: Hex
    participant: int | None = None
    bank: Text = ""


class Finding(Struct, frozen=True, kw_only=True):
    """The result of evaluating one AML rule on a payment."""

    rule: str
    version: int
    decision: Annotated[str, openapi_enum(*DECISIONS)]
    observed_minor: Minor
    threshold_minor: Minor
    headroom_minor: Minor
    measure: str | UnsetType = UNSET
    """For a limit row, its measure; `restriction` for a restriction. The next fields need it."""
    unit: str | UnsetType = UNSET
    """The unit of the three numbers: `minor`, `count` or `basis_points`."""
    source: Annotated[str, openapi_enum("network", "bank", "account")] | UnsetType | None = UNSET
    per_customer: bool | UnsetType = UNSET
    window_s: int | UnsetType = UNSET


class OutcomeFields(Struct, frozen=True, kw_only=True):
    """The fields that a history entry shares with a payment."""

    place: PlaceText
    """The ledger position as height-index, such as 48210-17."""
    time_ms: int
    """Time of the block that contains the payment."""
    status: StatusName
    """settled, rejected, expired, queued, held or unknown."""
    reason: Text | None = None
    """Why the payment did not settle; null if it settled or you may not see the reason."""
    advice: Text | None = None
    """Recommended next step for a payment that did not settle."""
    id: Hex
    """The payment's idempotency key, chosen by the payer."""
    reference: Text | None = None
    """The reference assigned by the payer's bank. Visible only to that bank and the payer."""
    request: Hex | None = None
    """The commitment of the payment request being paid, or the root of the payment message that
    both banks hold; null if there is neither.
    """
    refunds: PlaceText | None = None
    """The position of the payment that this one refunds in whole or in part; null if it is not a
    refund.
    """
    findings: tuple[Finding, ...] = ()
    """The AML findings that you may see."""
    is_marker: Annotated[bool, openapi_enum(True)] | UnsetType = UNSET
    """Present only for a marker of the ISO 20022 gateway, which is bookkeeping and not a payment.
    Its payee, asset and amount are placeholders.
    """
    customer: Hex | UnsetType = UNSET
    """For a payment of your bank's ISO 20022 gateway, the random id of your own customer's account
    at the payment hub. Absent after an erasure.
    """


class Line(OutcomeFields, frozen=True, kw_only=True):
    """A payment from the perspective of one account, as used in histories, statements, streams and
    webhooks.
    """

    account: Hex
    """The account of this entry."""
    other: Party | None = None
    """The counterparty; null for an issuance or a redemption."""
    asset: Text
    """The asset code, such as USD."""
    exponent: Exponent
    """The asset's number of decimal places."""
    moved_minor: Minor
    """The change in balance: negative for a debit, 0 if no funds moved."""
    balance_minor: Minor
    """The account's balance after the payment."""
    amount_minor: Minor
    """The amount of the payment, whether or not it settled. For a capture, the amount captured."""
    kind: Annotated[Text, openapi_enum("instruction", "seize", "redeem")] | UnsetType = UNSET
    """Absent for a plain payment or an issuance, as are the next fields."""
    leg: Annotated[int, Meta(ge=0, lt=bounds.LEGS_MAX)] | UnsetType = UNSET
    """The index of the leg."""
    side: Annotated[Text, openapi_enum("payer", "payee")] | UnsetType = UNSET
    """The account's side of the leg."""
    reserved_change_minor: Minor | UnsetType = UNSET
    """For the payer, the change in reserved funds. Released funds are not income."""
    cursor: CursorText | UnsetType = UNSET
    """The entry's own position, if the account has several entries with this `place`."""


class Event(Line, frozen=True, kw_only=True):
    """A history entry as sent in an event stream."""

    receipt: dict[str, Any] | None = None
    """The receipt, in the format that `tallystick receipt verify` accepts. Included only with
    `?receipts=true`, and only if you may read it.
    """
