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
from tallystick.network.wire.money import decimals_of, format_amount
from tallystick.services.iso.interbank import bounds
from tallystick.services.iso.interbank.envelope import AnnouncedPayment, Notice, RejectedMessage
from tallystick.services.iso.interbank.travel_rule import missing_in

PAYMENTS: Final = (CustomerTransfer, BankTransfer, Return)
"""The message types that instruct a single interbank payment."""


def refusal(id_: bytes, code: str, sentence: str) -> RejectedMessage:
    """Build the rejection of one message, truncating the text to the protocol's limit."""
    return RejectedMessage(id_, code, sentence[: bounds.SENTENCE_LENGTH_MAX])  # type: ignore[arg-type]


def validate_announced_payment(
    passed: AnnouncedPayment, exponents: Mapping[str, int], now_ms: int
) -> tuple[Message | None, RejectedMessage | None]:
    """Validate an announced payment, and return (message, None) or (None, rejection).

    `exponents` maps each asset to its number of decimal places in the genesis document.
    """
    message, fault = _message(passed.payment, passed.name, passed.document)
    if message is None or fault is not None:
        return None, fault
    content = message.content
    if not isinstance(content, PAYMENTS):
        return None, refusal(
            passed.payment, "FF01", f"{passed.name} is not an interbank payment message"
        )
    if not now_ms <= passed.until_ms <= now_ms + bounds.UNTIL_MS_MAX:
        return None, refusal(
            passed.payment, "AB03", "the payment's deadline has passed or is too far in the future"
        )
    if missing := missing_in(content):
        sentence = "; ".join(each.sentence for each in missing)
        return None, refusal(passed.payment, missing[0].code, sentence)
    if other := _amount_mismatch(content.amount, passed, exponents):
        return None, refusal(passed.payment, "AM09", other)
    return message, None


def validate_notice(notice: Notice) -> tuple[Message | None, RejectedMessage | None]:
    """Validate a notice, and return (message, None) or (None, rejection)."""
    message, fault = _message(notice.notice, notice.name, notice.document)
    if message is not None and not isinstance(message.content, Recall | RecallResolution):
        return None, refusal(
            notice.notice, "FF01", f"{notice.name} cannot be sent to another bank without a payment"
        )
    return message, fault


def _message(
    id_: bytes, name: str, document: bytes
) -> tuple[Message | None, RejectedMessage | None]:
    try:
        messages = read([document])
    except Unreadable as error:
        return None, refusal(id_, "FF01", error.sentence)
    (message, *others) = messages
    if message.faults:
        return None, refusal(id_, "FF01", str(message.faults[0]))
    if others or message.name != name or message.canonical != document:
        return None, refusal(id_, "FF01", f"the document is not a single {name} in canonical form")
    return message, None


def _amount_mismatch(amount: Amount, passed: AnnouncedPayment, exponents: Mapping[str, int]) -> str:
    """Describe how the message's amount differs from the payment's, or return "" if they are equal.

    The asset's number of decimal places may differ from ISO 4217.
    """
    decimals = decimals_of(amount.currency)
    exponent = exponents.get(passed.asset, decimals_of(passed.asset))
    same = amount.minor * 10**exponent == passed.amount_minor * 10**decimals
    if same and amount.currency == passed.asset:
        return ""
    told = f"{format_amount(amount.minor, decimals)} {amount.currency}"
    paid = f"{format_amount(passed.amount_minor, exponent)} {passed.asset}"
    return f"the message is for {told}, but the payment is for {paid}"
