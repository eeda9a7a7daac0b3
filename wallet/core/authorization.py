"""Authorizations: payments whose funds are reserved until the capturer takes or frees them."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Final

from tallystick.network.proofs.hex_repr import format_repr
from tallystick.network.proofs.payment_refs import get_payment_reference
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Instruction
from tallystick.wallet.core.instruction_builder import PendingKey, derive_pending_key
from tallystick.wallet.core.outcomes import Interim, Outcome, get_instruction
from tallystick.wallet.core.payment_request import PaymentRequest, match_payment
from tallystick.wallet.core.text_token import TextTokenCodec
from tallystick.wallet.core.tx_builder import VALID_FOR_MS, Terms
from tallystick.wallet.errors import NotSent

AUTHORIZATION_TEXT: Final = TextTokenCodec(
    Codec(PendingKey, bytes_max=128), "TALLYSTICK-AUTH", "an authorization"
)


@dataclass(frozen=True, slots=True)
class Authorization:
    """An open authorization, read from its verified receipt. The payee has not been paid yet.

    Pass an `Authorization` to `Wallet.capture` or `Wallet.void`. `capture` and `void` also accept
    `str(authorization)`, a short string that you can store with your order.

    Attributes:
        payer: The account whose funds are reserved.
        payee: The account that receives the captured funds.
        capturer: The only account that can capture or void the authorization.
        amount: The reserved amount, which is the most that can be captured.
        asset: The asset code.
        expires_ms: The capture deadline, in Unix milliseconds.
        request: The hash that identifies the associated payment request, or empty if there is none.
        outcome: The verified interim outcome.
    """

    payer: AccountId
    payee: AccountId
    capturer: AccountId
    amount: Decimal
    asset: str
    expires_ms: int
    request: bytes
    outcome: Interim

    __repr__ = format_repr

    def __str__(self) -> str:
        return AUTHORIZATION_TEXT.write(extract_pending_key(self.outcome))

    @property
    def expires(self) -> datetime:
        """The deadline for capturing the authorization, in UTC."""
        return datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=self.expires_ms)


def build_authorization(outcome: Interim, instruction: Instruction, terms: Terms) -> Authorization:
    """Describe the authorization `instruction`, which is the transaction of `outcome`."""
    (leg,) = instruction.legs
    amount = Decimal(terms.text(leg.amount_minor, leg.asset))
    parties = leg.debtor, leg.creditor, instruction.capturer
    return Authorization(
        *parties,
        amount,
        leg.asset,
        instruction.settle_by_ms,
        get_payment_reference(instruction),
        outcome,
    )


def satisfies_request(request: PaymentRequest, instruction: Instruction, ordered_ms: int) -> bool:
    """Return whether an authorization that was ordered at `ordered_ms` meets a request's terms.

    The payer signs the deadline, so one that ends early would let the payer take the funds back
    after the payee has shipped. A wallet counts the lifetime from signing, which is at most
    `VALID_FOR_MS` before ordering.
    """
    (leg,) = instruction.legs
    capture_window_ms = request.capture_within_s * 1_000
    return (
        leg.creditor == request.payee
        and instruction.capturer == request.payee
        and leg.asset == request.asset
        and ordered_ms <= request.until_ms
        and instruction.settle_by_ms >= ordered_ms + capture_window_ms - VALID_FOR_MS
        and bool(match_payment(request, instruction, leg.amount_minor, 0))
    )


def extract_pending_key(outcome: Outcome) -> PendingKey:
    """Return the fields that identify the authorization in an outcome's receipt.

    Raises `NotSent` if the outcome does not belong to an authorization.
    """
    instruction = get_instruction(outcome)
    if instruction is None or not instruction.is_authorization:
        raise NotSent(RejectReason.BAD_FIELD, "this payment is not an authorization")
    return derive_pending_key(instruction, outcome.reference.digest)
