"""A payment request: the payee says what he wants and for what, and anybody pays it by its one short text.

On the ledger stands only its commitment, in the `payload_root` of the payment: 32 bytes that nobody can guess who has not seen the
request, since it holds 16 random ones. The payee knows by it which of his requests was paid.
Decided here: the text, the ids of a payer's attempts, and what a payment means for the payee. Not here: paying (`wallet._api.payment_requests`).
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
"""Characters, as ISO 20022 has them for the text of a remittance."""
CLOCK_MS: Final = 300_000
"""By how much the payee's clock may be ahead."""
ENDED: Final = "the request has ended: ask the payee for a new one"


class PaidLine(Protocol):
    """A payment as its payee reads it in his history (`wallet.history.entries.Entry`)."""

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
    """What a payment means for the payee of a request."""

    PAID = "paid"
    TOO_LITTLE = "too little"
    TOO_MUCH = "too much"
    TOO_LATE = "too late"
    PAID_TWICE = "paid twice"
    """Another payment has paid the request before: give this one back."""
    WRONG_ASSET = "wrong asset"
    ANOTHER = "another request"
    NOT_SETTLED = "not settled"
    """The entry is not a settled payment into the payee's account."""

    def __bool__(self) -> bool:
        """Return True for `PAID` only."""
        return self is RequestVerdict.PAID


class PaymentRequest(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """What is asked for, by whom, until when. `str` gives the text that travels, `read` takes it back."""

    form: Literal[1]
    chain: Chain
    badge: Badge
    """Who asks, signed by his bank."""
    asset: AssetCode
    amount_minor: Annotated[int, Meta(ge=0, le=bounds.AMOUNT_MINOR_MAX)]
    """0: as much as the payer likes."""
    several: bool
    """It may be paid several times: a donation, the sticker at a till."""
    made_s: TimeS
    until_s: TimeS
    """The ledger itself settles it no later."""
    secret: Bytes16
    """Random: without it the commitment says nothing about the reference."""
    reference: Annotated[str, Meta(min_length=1, max_length=REFERENCE_LENGTH_MAX)]
    """The payee's own, such as an order's number. The payer sees it."""

    def __str__(self) -> str:
        return _TEXT.write(self)

    @staticmethod
    @own_errors
    def read(text: str) -> "PaymentRequest":
        """The request of a text or a link. `NotSent` if it is none, or only a part of one."""
        found = _TEXT.read(text)
        if not is_name(found.reference):
            raise Refused(
                RejectReason.BAD_FIELD, "the request's reference has characters that do not show"
            )
        return found

    @property
    def commitment(self) -> bytes:
        """What the payment names on the ledger: 32 bytes. It stays the same when the badge is renewed."""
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
        """The account that is to be paid."""
        return AccountId(self.badge.account)

    @property
    def name(self) -> str:
        """Who asks. Believe it after `Wallet.confirm_request` has checked the bank's signature."""
        return self.badge.name

    @property
    def until_ms(self) -> int:
        return self.until_s * 1_000

    def link(self, books: str) -> str:
        """A link to the page where it can be paid. Browsers keep what stands behind `#` to themselves, so no server's log has it."""
        return f"{books.rstrip('/')}/pay#{self}"

    def svg(self, books: str = "") -> str:
        """The request as a QR code, an SVG element for a page. `books`: the code leads to their page, for customers without an app."""
        from tallystick.wallet.core.qr_codes import svg

        return svg(self.link(books) if books else str(self))

    def png(self, books: str = "") -> bytes:
        """As `svg`, a PNG file for paper and mail."""
        from tallystick.wallet.core.qr_codes import png

        return png(self.link(books) if books else str(self))

    def attempt(self, payer: bytes, number: int, named: bytes = b"") -> PaymentId:
        """The id of a payer's attempt number 0, 1, …: the same in every process and on every machine of his.

        `named`: which of several payments, if the request may be paid several times.
        """
        return PaymentId(_ATTEMPT.hash(_encode((self.commitment, payer, named, number))))

    def verdict(self, payment: PaidLine, paid_by: str | None = None) -> RequestVerdict:
        """What a payment that came in means. `paid_by`: the place of the one that has paid this request already, if you know one."""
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
    """Minor units of an amount that has all of its asset's decimals, as those of the books have."""
    exponent = amount.as_tuple().exponent
    return int(amount.scaleb(-exponent)) if isinstance(exponent, int) else 0


@own_errors
def check_request(
    request: PaymentRequest, genesis: Genesis, chain: int, now_ms: int
) -> ParticipantEntry:
    """Return the bank that must have signed the request's badge, which the caller checks. `NotSent` for a request that nobody should pay."""
    if request.chain != chain:
        raise Refused(RejectReason.WRONG_CHAIN, "the request is for another network")
    # Payers count from `made_s` how long the ledger alone prevents a second payment.
    if request.made_s * 1_000 > now_ms + CLOCK_MS:
        detail = "the request was made in the future: this machine's clock is wrong, or the payee's"
        raise Refused(RejectReason.BAD_FIELD, detail)
    # A badge is looked at as of the request's end if that has come: who repeats a payment later hears that it is paid.
    return check_badge(request.badge, genesis, min(now_ms, request.until_ms))


@own_errors
def check_reference(text: object) -> str:
    """The reference of a new request. `NotSent` unless it shows what it says, and for the number of a payment card."""
    if not isinstance(text, str) or not 1 <= len(text) <= REFERENCE_LENGTH_MAX or not is_name(text):
        detail = f"a reference has 1 to {REFERENCE_LENGTH_MAX} characters that show, with no space at an end"
        raise Refused(RejectReason.BAD_FIELD, detail)
    refuse_card_numbers([text], "a reference")
    return text


@own_errors
def amount_to_pay(
    request: PaymentRequest, amount: Decimal | str | None, exponents: Mapping[str, int]
) -> int:
    """Minor units that the payer pays. `amount`: his own wish, which an open request needs; otherwise it must be what is asked for."""
    exponent = exponents.get(request.asset, money.decimals_of(request.asset))
    wish = None if amount in (None, "") else minor_of(amount, exponent)
    if wish is None and not request.amount_minor:
        raise Refused(RejectReason.BAD_FIELD, "the request leaves the amount open: say how much")
    if wish is not None and request.amount_minor not in (0, wish):
        asked = money.format_amount(request.amount_minor, exponent)
        raise Refused(RejectReason.BAD_FIELD, f"the request asks for {asked} {request.asset}")
    return wish or request.amount_minor
