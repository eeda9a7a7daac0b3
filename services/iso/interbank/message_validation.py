"""Whether a message that another bank hands over is sound, and says the same as the payment that will be ordered for it.

What is wrong is told before anybody pays. Decided here: from the message alone. Not here: whose accounts these are (`account_check`).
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
from tallystick.services.iso.interbank.envelope import Notice, NotTaken, Passed
from tallystick.services.iso.interbank.travel_rule import missing_in

PAYMENTS: Final = (CustomerTransfer, BankTransfer, Return)
"""Messages that order one payment between banks."""


def refusal(id_: bytes, code: str, sentence: str) -> NotTaken:
    """The answer for one message, its sentence cut to what an answer has room for."""
    return NotTaken(id_, code, sentence[: bounds.SENTENCE_LENGTH_MAX])  # type: ignore[arg-type]


def judge(
    passed: Passed, exponents: Mapping[str, int], now_ms: int
) -> tuple[Message | None, NotTaken | None]:
    """The message, or why nobody should pay for it. `exponents`: decimals of the network's assets, as its genesis has them."""
    message, fault = _message(passed.payment, passed.name, passed.document)
    if message is None or fault is not None:
        return None, fault
    content = message.content
    if not isinstance(content, PAYMENTS):
        return None, refusal(
            passed.payment, "FF01", f"a {passed.name} orders no payment between banks"
        )
    if not now_ms <= passed.until_ms <= now_ms + bounds.UNTIL_MS_MAX:
        return None, refusal(
            passed.payment, "AB03", "the payment's deadline has passed, or lies too far ahead"
        )
    if missing := missing_in(content):
        sentence = "; ".join(each.sentence for each in missing)
        return None, refusal(passed.payment, missing[0].code, sentence)
    if other := _other_money(content.amount, passed, exponents):
        return None, refusal(passed.payment, "AM09", other)
    return message, None


def judge_notice(notice: Notice) -> tuple[Message | None, NotTaken | None]:
    """The message, or why it is not taken."""
    message, fault = _message(notice.notice, notice.name, notice.document)
    if message is not None and not isinstance(message.content, Recall | RecallResolution):
        return None, refusal(
            notice.notice, "FF01", f"a {notice.name} is not passed on without a payment"
        )
    return message, fault


def _message(id_: bytes, name: str, document: bytes) -> tuple[Message | None, NotTaken | None]:
    try:
        messages = read([document])
    except Unreadable as error:
        return None, refusal(id_, "FF01", error.sentence)
    (message, *others) = messages
    if message.faults:
        return None, refusal(id_, "FF01", str(message.faults[0]))
    if others or message.name != name or message.canonical != document:
        return None, refusal(id_, "FF01", f"the document is not one {name} in its canonical form")
    return message, None


def _other_money(amount: Amount, passed: Passed, exponents: Mapping[str, int]) -> str:
    """How the message's amount differs from the payment's; empty if it does not. An asset may have other decimals than ISO 4217 gives it."""
    decimals = decimals_of(amount.currency)
    exponent = exponents.get(passed.asset, decimals_of(passed.asset))
    same = amount.minor * 10**exponent == passed.amount_minor * 10**decimals
    if same and amount.currency == passed.asset:
        return ""
    told = f"{format_amount(amount.minor, decimals)} {amount.currency}"
    paid = f"{format_amount(passed.amount_minor, exponent)} {passed.asset}"
    return f"the message is about {told}, and the payment about {paid}"
