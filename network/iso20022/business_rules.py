"""What schemas cannot say of a message: each rule looks at one element that has just ended, and yields what is broken in it.

From the usage guidelines that CBPR+ and market infrastructures share, and from what settlement needs: who pays whom, how much, when, under which id.
Codes and check digits of single texts are judged by `field_formats`.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from tallystick.network.iso20022 import amounts
from tallystick.network.iso20022.values import (
    BankTransfer,
    Content,
    CustomerTransfer,
    Header,
    Return,
)
from tallystick.network.iso20022.versions import PAIN_001_2009
from tallystick.network.iso20022.xml_element import Element

ADDRESS_LINES_MAX: Final = 2

_PACS_009_VARIANTS: Final = ("", "CORE", "COV")
"""Suffixes that T2 appends to the name of a pacs.009 in the header's `MsgDefIdr`."""

Broken = tuple[str, str | None, str]
"""The path from the element on, the value, and the rule."""

Rule = Callable[[Element, Element], Iterator[Broken]]
"""Is given the element, and the message that it stands in."""


def _address(address: Element, _: Element) -> Iterator[Broken]:
    """Software that writes pain.001.001.03 predates the address rules, so they do not apply."""
    if not address.namespace.endswith(PAIN_001_2009):
        lines = [line.text for line in address.all("AdrLine")]
        yield from address_faults(address.words("TwnNm"), address.words("Ctry"), lines)


def address_faults(town: str | None, country: str | None, lines: Sequence[str]) -> Iterator[Broken]:
    """Check that an address is structured or hybrid.

    Town and country have their own fields, and at most two free lines do not repeat them.
    """
    for tag, text in (("TwnNm", town), ("Ctry", country)):
        if text is None:
            yield (
                tag,
                None,
                "is missing: since November 2026 addresses need town and country in fields of their own",
            )
    if len(lines) > ADDRESS_LINES_MAX:
        yield (
            "AdrLine",
            None,
            f"stands {len(lines)} times, and at most {ADDRESS_LINES_MAX} lines are allowed",
        )
    if town is None or country is None:
        return
    again = re.compile(
        rf"[\d\W]*{re.escape(town)}[\d\W]*(?:\b{country}\W*)?|\W*{country}\W*", re.IGNORECASE
    )
    for line in lines:
        if any(part.strip() and again.fullmatch(part) for part in re.split("[,;]", line)):
            yield (
                "AdrLine",
                line,
                "repeats the town or the country, which stand in fields of their own",
            )


def _missing(element: Element, message: Element, *tags: str) -> Iterator[Broken]:
    """What stands neither in the payment nor in the group's header."""
    for tag in tags:
        if element.find(tag) is None and message.below_header(tag) is None:
            yield tag, None, "is missing: payments are not settled without it"


def _payment(amount: str, uetr: str) -> Rule:
    """The rules of a payment between banks."""

    def rule(payment: Element, message: Element) -> Iterator[Broken]:
        if payment.find(uetr) is None:
            yield uetr, None, "is missing: payments are known by it from bank to bank"
        yield from _missing(payment, message, "IntrBkSttlmDt", "InstgAgt", "InstdAgt")
        yield from _positive(payment, amount)

    return rule


def _positive(payment: Element, path: str) -> Iterator[Broken]:
    found = payment.find(path)
    if found is not None and found.amount is not None and not found.amount.minor:
        yield path, found.text, "is nothing: a payment moves money"


def _order(order: Element, _: Element) -> Iterator[Broken]:
    yield from _positive(order, "Amt/InstdAmt")
    yield from _positive(order, "Amt/EqvtAmt/Amt")
    if order.find("ChqInstr") is not None:
        yield "ChqInstr", None, "asks for a cheque, and only transfers are taken"


def _totals(element: Element, prefix: str) -> Iterator[Broken]:
    """Count and control sum, as the sender has them, against what is there."""
    count, total = element.find(f"{prefix}NbOfTxs"), element.find(f"{prefix}CtrlSum")
    if count is not None and count.text != str(element.payments):
        yield (
            f"{prefix}NbOfTxs",
            count.text,
            f"is not the number of payments, which is {element.payments}",
        )
    if (
        total is not None
        and element.total is not None
        and amounts.sum_of(total.text) != element.total
    ):
        yield f"{prefix}CtrlSum", total.text, "is not the sum of the payments' amounts"


def _batch(batch: Element, _: Element) -> Iterator[Broken]:
    yield from _totals(batch, "")
    if batch.words("PmtMtd") == "CHK":
        yield "PmtMtd", "CHK", "asks for cheques, and only transfers are taken"


def _initiation(message: Element, _: Element) -> Iterator[Broken]:
    yield from _totals(message, "GrpHdr/")


def _one_payment(total: str) -> Rule:
    """The rules of a message that moves money between banks: it holds one payment."""

    def rule(message: Element, _: Element) -> Iterator[Broken]:
        yield from _totals(message, "GrpHdr/")
        if message.payments != 1:
            yield (
                "GrpHdr/NbOfTxs",
                None,
                f"is missing its one payment: the message holds {message.payments}",
            )
        stated = message.find(f"GrpHdr/{total}")
        if stated is None or stated.amount is None or message.total is None:
            return
        if amounts.to_add(stated.amount) != message.total:
            yield f"GrpHdr/{total}", stated.text, "is not the sum of the payments' amounts"

    return rule


def _about_payments(tag: str) -> Rule:
    """The rules of a message that asks something about payments: it names them."""

    def rule(message: Element, _: Element) -> Iterator[Broken]:
        if message.find(tag) is None:
            yield tag, None, "is missing: name each payment, also when all of a message are meant"

    return rule


def _named(payment: Element, _: Element) -> Iterator[Broken]:
    if payment.find("OrgnlUETR") is None:
        yield "OrgnlUETR", None, "is missing: payments are known by it from bank to bank"


def _named_status(payment: Element, message: Element) -> Iterator[Broken]:
    """Customers' orders need no UETR, so neither does the answer to one."""
    if not (payment.words("OrgnlGrpInf/OrgnlMsgNmId") or "").startswith("pain."):
        yield from _named(payment, message)


def _status_report(message: Element, _: Element) -> Iterator[Broken]:
    if message.find("TxInfAndSts") is None and message.find("OrgnlGrpInfAndSts/GrpSts") is None:
        yield "TxInfAndSts", None, "is missing: the report says nothing of any payment"


def _recall(message: Element, _: Element) -> Iterator[Broken]:
    message.payments = sum(1 for each in message.all("Undrlyg") for _ in each.all("TxInf"))
    message.total = None
    yield from _totals(message, "CtrlData/")


RULES: Final[dict[str, Rule]] = {
    "Address": _address,
    "CustomerPayment": _payment("IntrBkSttlmAmt", "PmtId/UETR"),
    "BankPayment": _payment("IntrBkSttlmAmt", "PmtId/UETR"),
    "ReturnedPayment": _payment("RtrdIntrBkSttlmAmt", "OrgnlUETR"),
    "CustomerTransfer": _one_payment("TtlIntrBkSttlmAmt"),
    "BankTransfer": _one_payment("TtlIntrBkSttlmAmt"),
    "Return": _one_payment("TtlRtrdIntrBkSttlmAmt"),
    "Order": _order,
    "Batch": _batch,
    "Initiation": _initiation,
    "PaymentStatus": _named_status,
    "StatusReport": _status_report,
    "AskedPayment": _named,
    "StatusRequest": _about_payments("TxInf"),
    "RecalledPayment": _named,
    "Recalled": _about_payments("TxInf"),
    "Recall": _recall,
    "ResolvedPayment": _named,
    "Cancellation": _about_payments("TxInfAndSts"),
    "Resolution": _about_payments("CxlDtls"),
}
"""By the group's name in `message_definitions`."""

PAYMENTS: Final[dict[str, tuple[str, ...]]] = {
    "CustomerPayment": ("IntrBkSttlmAmt",),
    "BankPayment": ("IntrBkSttlmAmt",),
    "ReturnedPayment": ("RtrdIntrBkSttlmAmt",),
    "Order": ("Amt/InstdAmt", "Amt/EqvtAmt/Amt"),
}
"""The groups that are payments, and where their amount stands."""

SUMS: Final = {
    "CustomerTransfer": "CdtTrfTxInf",
    "BankTransfer": "CdtTrfTxInf",
    "Return": "TxInf",
    "Batch": "CdtTrfTxInf",
    "Initiation": "PmtInf",
}
"""The groups whose payments are counted and summed up, and the children that these stand in."""


def disagreements(header: Header, definition: str, content: Content | None) -> Iterator[Broken]:
    """Where header and document contradict each other. Paths begin at the header."""
    variant = header.definition.removeprefix(definition)
    allowed = _PACS_009_VARIANTS if definition == "pacs.009.001.08" else ("",)
    if not header.definition.startswith(definition) or variant not in allowed:
        yield "MsgDefIdr", header.definition, f"contradicts the document, which is a {definition}"
    elif (
        variant and isinstance(content, BankTransfer) and (variant == "COV") != bool(content.covers)
    ):
        has = "has" if content.covers else "has no"
        yield (
            "MsgDefIdr",
            header.definition,
            f"contradicts the document, which {has} UndrlygCstmrCdtTrf",
        )
    if definition == "pacs.009.001.08" and ".adv" in (header.service or ""):
        yield (
            "BizSvc",
            header.service,
            "says that this is an advice, which moves no money: only core and cover payments are taken",
        )
    if (
        isinstance(content, BankTransfer)
        and ".cov" in (header.service or "")
        and content.covers is None
    ):
        yield (
            "BizSvc",
            header.service,
            "says that this is a cover payment, and the document has no UndrlygCstmrCdtTrf",
        )
    if not isinstance(content, CustomerTransfer | BankTransfer | Return):
        return
    sides = [("Fr", header.sender, content.instructing, "InstgAgt")]
    if content.settlement_method != "CLRG":  # else it may be the clearing system's
        sides.append(("To", header.receiver, content.instructed, "InstdAgt"))
    for tag, outside, inside, name in sides:
        if (
            outside
            and outside.bic
            and inside.bic
            and _head_office(outside.bic) != _head_office(inside.bic)
        ):
            yield tag, outside.bic, f"contradicts the document, whose {name} is {inside.bic}"


def _head_office(bic: str) -> str:
    """A BIC of 8 characters names the head office, and so does one whose branch is three times X."""
    return bic[:8] if bic[8:] == 3 * "X" else bic
