"""Payment requests: short texts with which a payee asks for a payment, and which any payer can pay.

The ledger stores only a 32-byte commitment to the request, in the payment's `payload_root`. The
request contains 16 random bytes, so the commitment cannot be guessed without it. The payee uses the
commitment to match a payment to its request.

This module defines the text format, the ids of a payer's attempts, and how a payment is matched.
`wallet.payment_requests` pays requests.
"""

from collections.abc import Mapping
from decimal import Decimal
from enum import StrEnum
from typing import Annotated, Final, Literal, Protocol

import msgspec
from msgspec import Meta, Struct

from tallystick.network.card_numbers import refuse_card_numbers
from tallystick.network.proofs.payment_details import minor_of
from tallystick.network.wire import bounds, money
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis, ParticipantEntry
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.text_checks import is_name
from tallystick.network.wire.transactions import AssetCode, Bytes16, Chain
from tallystick.wallet.core.payee_credential import Badge, TimeS, check_badge
from tallystick.wallet.core.text_token import ShortText
from tallystick.wallet.errors import own_errors

_COMMITMENT: Final = Tag(b"tallystick/payment-request")
_ATTEMPT: Final = Tag(b"tallystick/payment-attempt")
_encode: Final = msgspec.msgpack.encode

REFERENCE_LENGTH_MAX: Final = 140
"""Maximum length of a reference in characters, the same as for ISO 20022 remittance text."""
CLOCK_MS: Final = 300_000
"""Tolerance for a payee's clock that runs ahead."""
ENDED: Final = "the payment request has expired; ask the payee for a new one"


class PaidLine(Protocol):
    """The fields of a history entry (`wallet.history.entries.Entry`) that are needed to match a
    payment to a request.
    """

    @property
    def place(self) -> str: ...
    @property
    def time_ms(self) -> int: ...
    @property
    def account(self) -> bytes: ...
    @property
    def asset(self) -> str: ...
    @property
    def moved(self) -> Decimal: ...
    @property
    def request(self) -> bytes | None: ...


class RequestVerdict(StrEnum):
    """The result of matching an incoming payment against a payment request. Only `PAID` is truthy.

    Attributes:
        PAID: The payment fulfils the request.
        TOO_LITTLE: The amount is less than requested.
        TOO_MUCH: The amount is more than requested.
        TOO_LATE: The payment settled after the request expired.
        WRONG_ASSET: The payment is in a different asset.
        ANOTHER: The payment is not for this request.
    """

    PAID = "paid"
    TOO_LITTLE = "too little"
    TOO_MUCH = "too much"
    TOO_LATE = "too late"
    PAID_TWICE = "paid twice"
    """An earlier payment has already paid the request. Refund this one."""
    WRONG_ASSET = "wrong asset"
    ANOTHER = "another request"
    NOT_SETTLED = "not settled"
    """The entry is not a settled payment into the payee's account."""

    def __bool__(self) -> bool:
        """Return True for `PAID` only."""
        return self is RequestVerdict.PAID


class PaymentRequest(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A payee's request for a payment.

    `str(request)` returns the text to send to the payer, and `PaymentRequest.read` parses it.

    Attributes:
        form: The format version.
        chain: The network's chain id.
        asset: The requested asset.
        made_s: Creation time in Unix seconds.
    """

    form: Literal[1]
    chain: Chain
    badge: Badge
    """The payee credential, signed by the payee's bank."""
    asset: AssetCode
    amount_minor: Annotated[int, Meta(ge=0, le=bounds.AMOUNT_MINOR_MAX)]
    """The requested amount in minor units, or 0 if the payer chooses the amount."""
    several: bool
    """Whether the request can be paid more than once, as for donations or a QR sticker at a
    till.
    """
    made_s: TimeS
    until_s: TimeS
    """Expiry time in Unix seconds. The ledger enforces it as the payment's settlement deadline."""
    secret: Bytes16
    """Random bytes that keep the commitment from revealing the reference."""
    reference: Annotated[str, Meta(min_length=1, max_length=REFERENCE_LENGTH_MAX)]
    """The payee's reference, such as an order number. It is visible to the payer."""

    def __str__(self) -> str:
        return _TEXT.write(self)

    @staticmethod
    @own_errors
    def read(text: str) -> "PaymentRequest":
        """Parse a payment request. The payee credential is not verified.

        Args:
            text: The request's text, or a link that contains it.

        Returns:
            The payment request.

        Raises:
            NotSent: The text is not a payment request, is incomplete or mistyped, or has an invalid
                reference.
        """
        found = _TEXT.read(text)
        if not is_name(found.reference):
            raise Refused(
                RejectReason.BAD_FIELD, "the request's reference contains invisible characters"
            )
        return found

    @property
    def commitment(self) -> bytes:
        """The 32-byte hash that identifies this request on the ledger. It does not change when the
        payee credential is renewed.
        """
        asked = (
            self.form,
            self.chain,
            self.badge.account,
            self.asset,
            self.amount_minor,
            self.several,
            self.made_s,
            self.until_s,
            self.secret,
            self.reference,
        )
        return _COMMITMENT.hash(_encode(asked))

    @property
    def payee(self) -> AccountId:
        """The account to be paid."""
        return AccountId(self.badge.account)

    @property
    def name(self) -> str:
        """The payee's name. Do not trust it until `Wallet.verify_request` has checked the bank's
        signature.
        """
        return self.badge.name

    @property
    def until_ms(self) -> int:
        """The expiry time in Unix milliseconds."""
        return self.until_s * 1_000

    def link(self, books: str) -> str:
        """Return a link to the web page on which the request can be paid.

        The request is in the URL fragment, which browsers do not send, so it never appears in
        server logs.

        Args:
            books: Base URL of the books service.

        Returns:
            The URL of the payment page.
        """
        return f"{books.rstrip('/')}/pay#{self}"

    def svg(self, books: str = "") -> str:
        """Render the request as a QR code in SVG format.

        Args:
            books: Base URL of the books service. If you pass `books`, the QR code links to that
                service's payment page, for customers without an app.

        Returns:
            An SVG element for embedding in a web page.
        """
        from tallystick.wallet.core.qr_codes import svg

        return svg(self.link(books) if books else str(self))

    def png(self, books: str = "") -> bytes:
        """Render the request as a QR code in PNG format, for print and email.

        Args:
            books: Base URL of the books service. If you pass `books`, the QR code links to that
                service's payment page.

        Returns:
            The contents of the PNG file.
        """
        from tallystick.wallet.core.qr_codes import png

        return png(self.link(books) if books else str(self))

    def attempt(self, payer: bytes, number: int, named: bytes = b"") -> PaymentId:
        """Derive the payment id for one of a payer's attempts to pay this request.

        Args:
            payer: The paying account.
            number: The attempt number, starting at 0.
            named: The payer's idempotency key, which tells separate payments apart if the request
                can be paid more than once.

        Returns:
            The payment id, which is the same in every process and on every machine.
        """
        return PaymentId(_ATTEMPT.hash(_encode((self.commitment, payer, named, number))))

    def verdict(self, payment: PaidLine, paid_by: str | None = None) -> RequestVerdict:
        """Check whether an incoming payment fulfils this request.

        Args:
            payment: An entry from the payee's history.
            paid_by: Ledger position (`Entry.place`) of the payment that already paid this request,
                if known.

        Returns:
            `RequestVerdict.PAID`, or the reason why the payment does not fulfil the request.
        """
        if payment.request != self.commitment or payment.account != self.payee:
            return RequestVerdict.ANOTHER
        if payment.moved <= 0 or getattr(payment, "status", "settled") != "settled":
            return RequestVerdict.NOT_SETTLED
        if payment.asset != self.asset:
            return RequestVerdict.WRONG_ASSET
        if not self.several and paid_by not in (None, payment.place):
            return RequestVerdict.PAID_TWICE
        paid_minor = _minor(payment.moved)
        if self.amount_minor and paid_minor != self.amount_minor:
            return (
                RequestVerdict.TOO_LITTLE
                if paid_minor < self.amount_minor
                else RequestVerdict.TOO_MUCH
            )
        return RequestVerdict.TOO_LATE if payment.time_ms > self.until_ms else RequestVerdict.PAID


_TEXT: Final = ShortText(Codec(PaymentRequest, bytes_max=2_048), "TALLYSTICK", "a payment request")


def _minor(amount: Decimal) -> int:
    """Convert an amount to minor units, such as 12.50 to 1250.

    The amount must be written with all of its asset's decimal places, as amounts from the books
    service are.
    """
    exponent = amount.as_tuple().exponent
    return int(amount.scaleb(-exponent)) if isinstance(exponent, int) else 0


@own_errors
def check_request(
    request: PaymentRequest, genesis: Genesis, chain: int, now_ms: int
) -> ParticipantEntry:
    """Validate a payment request and return the bank that issued its payee credential.

    The caller must verify the bank's signature. Raises `NotSent` if the request must not be paid.
    """
    if request.chain != chain:
        raise Refused(RejectReason.WRONG_CHAIN, "the request is for another network")
    # Payers use `made_s` to compute how long the ledger alone prevents a duplicate payment.
    if request.made_s * 1_000 > now_ms + CLOCK_MS:
        detail = (
            "the request's creation time is in the future; check this machine's clock and the "
            "payee's"
        )
        raise Refused(RejectReason.BAD_FIELD, detail)
    # For an expired request, check the credential as of the expiry time, so that a later retry
    # still reports that the request is paid.
    return check_badge(request.badge, genesis, min(now_ms, request.until_ms))


@own_errors
def check_reference(text: object) -> str:
    """Validate and return the reference for a new payment request.

    Raises `NotSent` for a wrong length, invisible characters, surrounding spaces or a card number.
    """
    if not isinstance(text, str) or not 1 <= len(text) <= REFERENCE_LENGTH_MAX or not is_name(text):
        detail = (
            f"the reference must be 1 to {REFERENCE_LENGTH_MAX} visible characters, without "
            "leading or trailing spaces"
        )
        raise Refused(RejectReason.BAD_FIELD, detail)
    refuse_card_numbers([text], "a reference")
    return text


@own_errors
def amount_to_pay(
    request: PaymentRequest, amount: Decimal | str | None, exponents: Mapping[str, int]
) -> int:
    """Return the amount to pay for a request, in minor units.

    `amount` is required if the request has no fixed amount. Otherwise it must be omitted or equal
    the requested amount.
    """
    exponent = exponents.get(request.asset, money.decimals_of(request.asset))
    wish = None if amount in (None, "") else minor_of(amount, exponent)
    if wish is None and not request.amount_minor:
        raise Refused(
            RejectReason.BAD_FIELD, "the request has no fixed amount; specify how much to pay"
        )
    if wish is not None and request.amount_minor not in (0, wish):
        asked = money.format_amount(request.amount_minor, exponent)
        raise Refused(
            RejectReason.BAD_FIELD,
            f"the request asks for {asked} {request.asset}; pay exactly that amount, or omit the "
            "amount",
        )
    return wish or request.amount_minor
