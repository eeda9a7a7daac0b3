"""Validates a message from another bank and checks that it matches the announced payment.

Errors are reported before the payment is made. These checks need only the message; `account_check`
verifies who owns the accounts.
"""

from collections.abc import Mapping
from typing import Final

from tallystick.network.iso20022.errors import Unreadable
from tallystick.network.iso20022.known_shapes import ShapeCache
from tallystick.network.iso20022.messages import Message, read
from tallystick.network.iso20022.values import (
    BankTransfer,
    CustomerTransfer,
    Recall,
    RecallResolution,
    Return,
)
from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.money import asset_decimals, format_amount
from tallystick.services.iso.interbank import bounds
from tallystick.services.iso.interbank.envelope import AnnouncedPayment, Notice, RejectedMessage
from tallystick.services.iso.interbank.travel_rule import find_missing_fields
from tallystick.services.iso.messages.default_agents import find_omitted_agents
from tallystick.services.iso.messages.recall_parts import narrow_recall

PAYMENT_TYPES: Final = (CustomerTransfer, BankTransfer, Return)
"""The message types that instruct a single interbank payment."""


def build_rejection(id_: bytes, code: str, text: str) -> RejectedMessage:
    """Build the rejection of one message, truncating the text to the protocol's limit."""
    return RejectedMessage(PaymentId(id_), code, text[: bounds.SENTENCE_LENGTH_MAX])


def validate_announced_payment(
    announced: AnnouncedPayment, exponents: Mapping[str, int], now_ms: int, shapes: ShapeCache
) -> Message | RejectedMessage:
    """Validate an announced payment, and return its message or the rejection.

    `exponents` maps each asset to its number of decimal places in the genesis document.
    """
    message = _parse_message(announced.payment, announced.name, announced.document, shapes)
    if isinstance(message, RejectedMessage):
        return message
    content = message.content
    if not isinstance(content, PAYMENT_TYPES):
        return build_rejection(
            announced.payment, "FF01", f"{announced.name} is not an interbank payment message"
        )
    if omitted := find_omitted_agents(message):
        return build_rejection(announced.payment, "FF01", f"{next(iter(omitted))} is missing")
    if not now_ms <= announced.until_ms <= now_ms + bounds.UNTIL_MS_MAX:
        text = "the payment's deadline has passed or is too far in the future"
        return build_rejection(announced.payment, "AB03", text)
    if missing := find_missing_fields(content):
        text = "; ".join(field.message for field in missing)
        return build_rejection(announced.payment, missing[0].code, text)
    if mismatch := _find_amount_mismatch(content.amount, announced, exponents):
        return build_rejection(announced.payment, "AM09", mismatch)
    return message


def validate_notice(notice: Notice) -> Message | RejectedMessage:
    """Validate a notice, and return its message or the rejection."""
    message = _parse_message(notice.notice, notice.name, notice.document)
    if isinstance(message, Message) and not isinstance(message.content, Recall | RecallResolution):
        return build_rejection(
            notice.notice, "FF01", f"{notice.name} cannot be sent to another bank without a payment"
        )
    if isinstance(message, Message) and not narrow_recall(notice.document, notice.about):
        return build_rejection(notice.notice, "FF01", "send one camt.056 for each payment")
    return message


def _parse_message(
    id_: bytes, name: str, document: bytes, shapes: ShapeCache | None = None
) -> Message | RejectedMessage:
    try:
        messages = read([document], shapes=shapes)
    except Unreadable as error:
        return build_rejection(id_, "FF01", error.sentence)
    (message, *others) = messages
    if message.faults:
        return build_rejection(id_, "FF01", str(message.faults[0]))
    if others or message.name != name or message.canonical != document:
        return build_rejection(
            id_, "FF01", f"the document is not a single {name} in canonical form"
        )
    return message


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
