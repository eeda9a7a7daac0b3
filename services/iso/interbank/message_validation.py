"""Validates a message from another bank and checks that it matches the announced payment.

Errors are reported before the payment is made. These checks need only the message; `account_check`
verifies who owns the accounts.
"""

from collections.abc import Mapping
from typing import Final

from tallystick.network.iso20022.errors import Unreadable
from tallystick.network.iso20022.messages import Message, read
from tallystick.network.iso20022.values import (
    BankTransfer,
    CustomerTransfer,
    Recall,
    RecallResolution,
    Return,
)
from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.wire.money import asset_decimals, format_amount
from tallystick.services.iso.interbank import bounds
from tallystick.services.iso.interbank.envelope import AnnouncedPayment, Notice, RejectedMessage
from tallystick.services.iso.interbank.travel_rule import find_missing_fields

PAYMENT_TYPES: Final = (CustomerTransfer, BankTransfer, Return)
"""The message types that instruct a single interbank payment."""


def build_rejection(id_: bytes, code: str, text: str) -> RejectedMessage:
    """Build the rejection of one message, truncating the text to the protocol's limit."""
    return RejectedMessage(id_, code, text[: bounds.SENTENCE_LENGTH_MAX])  # type: ignore[arg-type]


def validate_announced_payment(
    announced: AnnouncedPayment, exponents: Mapping[str, int], now_ms: int
) -> tuple[Message | None, RejectedMessage | None]:
    """Validate an announced payment, and return (message, None) or (None, rejection).

    `exponents` maps each asset to its number of decimal places in the genesis document.
    """
    message, rejection = _parse_message(announced.payment, announced.name, announced.document)
    if message is None or rejection is not None:
        return None, rejection
    content = message.content
    if not isinstance(content, PAYMENT_TYPES):
        return None, build_rejection(
            announced.payment, "FF01", f"{announced.name} is not an interbank payment message"
        )
    if not now_ms <= announced.until_ms <= now_ms + bounds.UNTIL_MS_MAX:
        return None, build_rejection(
            announced.payment,
            "AB03",
            "the payment's deadline has passed or is too far in the future",
        )
    if missing := find_missing_fields(content):
        text = "; ".join(field.message for field in missing)
        return None, build_rejection(announced.payment, missing[0].code, text)
    if mismatch := _find_amount_mismatch(content.amount, announced, exponents):
        return None, build_rejection(announced.payment, "AM09", mismatch)
    return message, None


def validate_notice(notice: Notice) -> tuple[Message | None, RejectedMessage | None]:
    """Validate a notice, and return (message, None) or (None, rejection)."""
    message, rejection = _parse_message(notice.notice, notice.name, notice.document)
    if message is not None and not isinstance(message.content, Recall | RecallResolution):
        return None, build_rejection(
            notice.notice, "FF01", f"{notice.name} cannot be sent to another bank without a payment"
        )
    return message, rejection


def _parse_message(
    id_: bytes, name: str, document: bytes
) -> tuple[Message | None, RejectedMessage | None]:
    try:
        messages = read([document])
    except Unreadable as error:
        return None, build_rejection(id_, "FF01", error.sentence)
    (message, *others) = messages
    if message.faults:
        return None, build_rejection(id_, "FF01", str(message.faults[0]))
    if others or message.name != name or message.canonical != document:
        return None, build_rejection(
            id_, "FF01", f"the document is not a single {name} in canonical form"
        )
    return message, None


def _find_amount_mismatch(
    amount: Amount, announced: AnnouncedPayment, exponents: Mapping[str, int]
) -> str:
    """Describe how the message's amount differs from the payment's, or return "" if they are equal.

    The asset's number of decimal places may differ from ISO 4217.
    """
    decimals = asset_decimals(amount.currency)
    exponent = exponents.get(announced.asset, asset_decimals(announced.asset))
    is_equal = amount.minor * 10**exponent == announced.amount_minor * 10**decimals
    if is_equal and amount.currency == announced.asset:
        return ""
    message_amount = f"{format_amount(amount.minor, decimals)} {amount.currency}"
    payment_amount = f"{format_amount(announced.amount_minor, exponent)} {announced.asset}"
    return f"the message is for {message_amount}, but the payment is for {payment_amount}"
