"""Validation rules that XML schemas cannot express. Each checks one element and yields its errors.

The rules come from the usage guidelines that CBPR+ and market infrastructures share, and from the
data that settlement needs: payer, payee, amount, date and id. `field_formats` validates the codes
and check digits of single values.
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

RuleViolation = tuple[str, str | None, str]
"""A rule violation: the path relative to the element, the value, and the error text."""

Rule = Callable[[Element, Element], Iterator[RuleViolation]]
"""A function that checks an element, given the message that contains it."""


def _address(address: Element, _: Element) -> Iterator[RuleViolation]:
    """Check a postal address, except in pain.001.001.03, whose software predates the address
    rules.
    """
    if not address.namespace.endswith(PAIN_001_2009):
        lines = [line.text for line in address.all("AdrLine")]
        yield from address_faults(address.words("TwnNm"), address.words("Ctry"), lines)


def address_faults(
    town: str | None, country: str | None, lines: Sequence[str]
) -> Iterator[RuleViolation]:
    """Check that a postal address has its town and country in dedicated fields.

    ISO 20022 calls such an address structured or hybrid. At most two free-text address lines are
    allowed, and they must not repeat the town or the country.
    """
    for tag, text in (("TwnNm", town), ("Ctry", country)):
        if text is None:
            yield (
                tag,
                None,
                "is missing: since November 2026, town and country must have their own fields",
            )
    if len(lines) > ADDRESS_LINES_MAX:
        yield (
            "AdrLine",
            None,
            f"occurs {len(lines)} times, but at most {ADDRESS_LINES_MAX} lines are allowed",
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
                "repeats the town or country, which belong only in TwnNm and Ctry",
            )


def _missing(element: Element, message: Element, *tags: str) -> Iterator[RuleViolation]:
    """Yield an error for each required element that both the payment and the group header lack."""
    for tag in tags:
        if element.find(tag) is None and message.below_header(tag) is None:
            yield tag, None, "is missing: it is required for settlement"


def _payment(amount: str, uetr: str) -> Rule:
    """Return the rule that checks an interbank payment's UETR, date, agents and amount."""

    def rule(payment: Element, message: Element) -> Iterator[RuleViolation]:
        if payment.find(uetr) is None:
            yield uetr, None, "is missing: it is required to identify the payment between banks"
        yield from _missing(payment, message, "IntrBkSttlmDt", "InstgAgt", "InstdAgt")
        yield from _positive(payment, amount)

    return rule


def _positive(payment: Element, path: str) -> Iterator[RuleViolation]:
    found = payment.find(path)
    if found is not None and found.amount is not None and not found.amount.minor:
        yield path, found.text, "must be greater than zero"


def _order(order: Element, _: Element) -> Iterator[RuleViolation]:
    yield from _positive(order, "Amt/InstdAmt")
    yield from _positive(order, "Amt/EqvtAmt/Amt")
    if order.find("ChqInstr") is not None:
        yield "ChqInstr", None, "requests a cheque, but only credit transfers are supported"


def _totals(element: Element, prefix: str) -> Iterator[RuleViolation]:
    """Check the stated `NbOfTxs` and `CtrlSum` against the actual payments."""
    count, total = element.find(f"{prefix}NbOfTxs"), element.find(f"{prefix}CtrlSum")
    if count is not None and count.text != str(element.payments):
        yield (
            f"{prefix}NbOfTxs",
            count.text,
            f"does not match the number of payments, which is {element.payments}",
        )
    if (
        total is not None
        and element.total is not None
        and amounts.parse_control_sum(total.text) != element.total
    ):
        yield f"{prefix}CtrlSum", total.text, "does not match the sum of the payment amounts"


def _batch(batch: Element, _: Element) -> Iterator[RuleViolation]:
    yield from _totals(batch, "")
    if batch.words("PmtMtd") == "CHK":
        yield "PmtMtd", "CHK", "requests cheques, but only credit transfers are supported"


def _initiation(message: Element, _: Element) -> Iterator[RuleViolation]:
    yield from _totals(message, "GrpHdr/")


def _one_payment(total: str) -> Rule:
    """Return the rule that an interbank message has exactly one payment and matching totals."""

    def rule(message: Element, _: Element) -> Iterator[RuleViolation]:
        yield from _totals(message, "GrpHdr/")
        if message.payments != 1:
            yield (
                "GrpHdr/NbOfTxs",
                None,
                f"must be 1: only one payment per message is supported, not {message.payments}",
            )
        stated = message.find(f"GrpHdr/{total}")
        if stated is None or stated.amount is None or message.total is None:
            return
        if amounts.control_sum_units(stated.amount) != message.total:
            yield f"GrpHdr/{total}", stated.text, "does not match the sum of the payment amounts"

    return rule


def _about_payments(tag: str) -> Rule:
    """Return a validation rule that requires a message to list the earlier payments it refers to.

    The message must have at least one element at the path `tag`.
    """

    def rule(message: Element, _: Element) -> Iterator[RuleViolation]:
        if message.find(tag) is None:
            yield (
                tag,
                None,
                "is missing: list each payment, even when referring to a whole message",
            )

    return rule


def _named(payment: Element, _: Element) -> Iterator[RuleViolation]:
    if payment.find("OrgnlUETR") is None:
        yield "OrgnlUETR", None, "is missing: it is required to identify the payment between banks"


def _named_status(payment: Element, message: Element) -> Iterator[RuleViolation]:
    """Require a status report entry to identify its payment by UETR.

    The status of a payment from a customer's message (pain.001) is exempt.
    """
    if not (payment.words("OrgnlGrpInf/OrgnlMsgNmId") or "").startswith("pain."):
        yield from _named(payment, message)


def _status_report(message: Element, _: Element) -> Iterator[RuleViolation]:
    if message.find("TxInfAndSts") is None and message.find("OrgnlGrpInfAndSts/GrpSts") is None:
        yield (
            "TxInfAndSts",
            None,
            "is missing: the report must contain a payment status or a group status",
        )


def _recall(message: Element, _: Element) -> Iterator[RuleViolation]:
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
"""The rules, by group name in `message_definitions`."""

PAYMENTS: Final[dict[str, tuple[str, ...]]] = {
    "CustomerPayment": ("IntrBkSttlmAmt",),
    "BankPayment": ("IntrBkSttlmAmt",),
    "ReturnedPayment": ("RtrdIntrBkSttlmAmt",),
    "Order": ("Amt/InstdAmt", "Amt/EqvtAmt/Amt"),
}
"""The groups that are payments, and the paths at which their amount may be."""

SUMS: Final = {
    "CustomerTransfer": "CdtTrfTxInf",
    "BankTransfer": "CdtTrfTxInf",
    "Return": "TxInf",
    "Batch": "CdtTrfTxInf",
    "Initiation": "PmtInf",
}
"""The groups whose payments are counted and summed, and the child tag that contains them."""


def header_mismatches(
    header: Header, definition: str, content: Content | None
) -> Iterator[RuleViolation]:
    """Yield the contradictions between a header and its document, with paths relative to the
    header.
    """
    variant = header.definition.removeprefix(definition)
    allowed = _PACS_009_VARIANTS if definition == "pacs.009.001.08" else ("",)
    if not header.definition.startswith(definition) or variant not in allowed:
        yield (
            "MsgDefIdr",
            header.definition,
            f"does not match the document, which is a {definition}",
        )
    elif (
        variant and isinstance(content, BankTransfer) and (variant == "COV") != bool(content.covers)
    ):
        has = "has" if content.covers else "has no"
        yield (
            "MsgDefIdr",
            header.definition,
            f"does not match the document, which {has} UndrlygCstmrCdtTrf",
        )
    if definition == "pacs.009.001.08" and ".adv" in (header.service or ""):
        yield (
            "BizSvc",
            header.service,
            "indicates an advice, which moves no funds: send a core or cover payment",
        )
    if (
        isinstance(content, BankTransfer)
        and ".cov" in (header.service or "")
        and content.covers is None
    ):
        yield (
            "BizSvc",
            header.service,
            "indicates a cover payment, but the document has no UndrlygCstmrCdtTrf",
        )
    if not isinstance(content, CustomerTransfer | BankTransfer | Return):
        return
    sides = [("Fr", header.sender, content.instructing, "InstgAgt")]
    if content.settlement_method != "CLRG":  # with CLRG, it may be the clearing system
        sides.append(("To", header.receiver, content.instructed, "InstdAgt"))
    for tag, outside, inside, name in sides:
        if (
            outside
            and outside.bic
            and inside.bic
            and _head_office(outside.bic) != _head_office(inside.bic)
        ):
            yield tag, outside.bic, f"does not match the document, whose {name} is {inside.bic}"


def _head_office(bic: str) -> str:
    """Strip the branch code from a BIC if it denotes the head office."""
    return bic[:8] if bic[8:] == 3 * "X" else bic
