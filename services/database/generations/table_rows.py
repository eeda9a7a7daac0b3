"""The rows that several modules build. Each has the columns of its table, in their order.

They are structs because a named tuple takes several times as long to create.
"""

from msgspec import Struct


class AccountRow(Struct, gc=False):
    """An account. One that was only mentioned has no bank."""

    number: int
    account: bytes
    participant: int | None = None
    serial: int | None = None
    tier: int | None = None
    opened: int | None = None
    address: bytes | None = None


class AssetRow(Struct, gc=False):
    """An asset. A code that was only mentioned has no exponent."""

    number: int
    code: str
    exponent: int | None = None
    issuer: int | None = None


class PaymentRow(Struct, gc=False):
    """The outcome of one leg, or of a transaction without legs."""

    position: int
    leg: int
    kind: int
    payer: int
    payee: int | None
    asset: int | None
    amount_minor: int | None
    status: int
    reason: int
    cause: int
    id: bytes
    id_end: int
    digest_end: int
    findings: bytes | None = None
    request: bytes | None = None
    payer_minor: int | None = None


class EntryRow(Struct, gc=False):
    """A debit or credit, with the account's running totals."""

    account: int
    asset: int
    position: int
    side: int
    other: int | None
    amount_minor: int
    balance_minor: int
    number: int
    out_minor: int
    out_turns: int
