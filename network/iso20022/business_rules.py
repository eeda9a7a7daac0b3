"""Validation rules that XML schemas cannot express. Each checks one element and yields its errors.

The rules come from the usage guidelines that CBPR+ and market infrastructures share, and from the
data that settlement needs: payer, payee, amount, date and id. `field_formats` validates the codes
and check digits of single values.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from tallystick.network.iso20022 import amounts
from tallystick.network.iso20022.component_builder import (
    ORIGINAL_AGENT_PATHS,
    find_original_group,
    find_settlement_element,
)
from tallystick.network.iso20022.values import (
    BankTransfer,
    Content,
    CustomerTransfer,
    Header,
    Return,
)
from tallystick.network.iso20022.xml_element import Element

NO_TRANSACTION_IDS: Final = (None, "NOTPROVIDED", "NONREF")
"""Values of `TxId` that identify no payment."""

_PACS_009_VARIANTS: Final = ("", "CORE", "COV")
"""Suffixes that T2 appends to the name of a pacs.009 in the header's `MsgDefIdr`."""

RuleViolation = tuple[str, str | None, str]
"""A rule violation: the path relative to the element, the value, and the error text."""

Rule = Callable[[Element, Element], Iterator[RuleViolation]]
"""A function that checks an element, given the message that contains it."""


def is_instant_payment(payment: Element, message: Element) -> bool:
    """Return whether a payment or its group header has the local instrument INST."""
    path = "PmtTpInf/LclInstrm/Cd"
    return "INST" in (payment.find_text(path), message.find_text(f"GrpHdr/{path}"))


def _check_required_elements(
    element: Element, message: Element, *tags: str
) -> Iterator[RuleViolation]:
    """Yield an error for each required element that both the payment and the group header lack."""
    for tag in tags:
        if find_settlement_element(element, message, tag) is None:
            yield tag, None, "is missing: it is required for settlement"


def _make_payment_rule(amount_path: str, check_ids: Rule) -> Rule:
    """Return the rule that checks an interbank payment's ids, date, agents and amount."""

    def check_payment(payment: Element, message: Element) -> Iterator[RuleViolation]:
        yield from check_ids(payment, message)
        yield from _check_required_elements(payment, message, "IntrBkSttlmDt", "InstgAgt")
        is_cleared = message.find_text("GrpHdr/SttlmInf/SttlmMtd") == "CLRG"
        if not (is_cleared and message.tag == "FIToFICstmrCdtTrf"):  # SEPA leaves it to clearing
            yield from _check_required_elements(payment, message, "InstdAgt")
        yield from _check_positive_amount(payment, amount_path)

    return check_payment


def _check_ids(
    payment: Element, prefix: str, agent_paths: Sequence[str], default_agent: Element | None = None
) -> Iterator[RuleViolation]:
    """Require a UETR, or else a `TxId` and the debtor agent at the first of `agent_paths`."""
    if payment.find(f"{prefix}UETR") is not None:
        return
    agent = next(filter(None, map(payment.find, agent_paths)), default_agent)
    if payment.find_text(f"{prefix}TxId") in NO_TRANSACTION_IDS:
        yield f"{prefix}UETR", None, f"is missing: identify the payment by it or by {prefix}TxId"
    elif agent_paths and not (
        agent and agent.find_text("FinInstnId/BICFI", "FinInstnId/ClrSysMmbId/MmbId")
    ):
        yield agent_paths[0], None, "needs a BIC or member id to identify a payment without a UETR"


def _check_payment_ids(payment: Element, message: Element) -> Iterator[RuleViolation]:
    is_covered = message.find_text("GrpHdr/SttlmInf/SttlmMtd") == "COVE"
    if (is_covered or payment.find("UndrlygCstmrCdtTrf")) and not payment.find("PmtId/UETR"):
        yield "PmtId/UETR", None, "is missing: it is required to link a payment and its cover"
    else:
        yield from _check_ids(payment, "PmtId/", ("DbtrAgt", "Dbtr"))


def _check_positive_amount(payment: Element, path: str) -> Iterator[RuleViolation]:
    element = payment.find(path)
    if element is not None and element.amount is not None and not element.amount.minor:
        yield path, element.text, "must be greater than zero"


def _check_order(order: Element, _: Element) -> Iterator[RuleViolation]:
    yield from _check_positive_amount(order, "Amt/InstdAmt")
    yield from _check_positive_amount(order, "Amt/EqvtAmt/Amt")
    if order.find("ChqInstr") is not None:
        yield "ChqInstr", None, "requests a cheque, but only credit transfers are supported"


def _check_totals(element: Element, prefix: str) -> Iterator[RuleViolation]:
    """Check the stated `NbOfTxs` and `CtrlSum` against the actual payments."""
    count = element.find(f"{prefix}NbOfTxs")
    total = element.find(f"{prefix}CtrlSum")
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


def _check_batch(batch: Element, _: Element) -> Iterator[RuleViolation]:
    yield from _check_totals(batch, "")
    if batch.find_text("PmtMtd") == "CHK":
        yield "PmtMtd", "CHK", "requests cheques, but only credit transfers are supported"


def _check_initiation(message: Element, _: Element) -> Iterator[RuleViolation]:
    yield from _check_totals(message, "GrpHdr/")


def _make_single_payment_rule(total_tag: str) -> Rule:
    """Return the rule that an interbank message has exactly one payment and matching totals."""

    def check_single_payment(message: Element, _: Element) -> Iterator[RuleViolation]:
        yield from _check_totals(message, "GrpHdr/")
        if message.payments > 1 and not any(child.payments for child in message.children):
            if message.find("SplmtryData"):  # the payments have been split off without it
                yield "SplmtryData", None, "is not supported for a batch: put it in each payment"
        elif message.payments != 1:
            yield (
                "GrpHdr/NbOfTxs",
                None,
                f"must be 1: only one payment per message is supported, not {message.payments}",
            )
        stated_total = message.find(f"GrpHdr/{total_tag}")
        if stated_total is None or stated_total.amount is None or message.total is None:
            return
        if amounts.to_control_sum_units(stated_total.amount) != message.total:
            yield (
                f"GrpHdr/{total_tag}",
                stated_total.text,
                "does not match the sum of the payment amounts",
            )

    return check_single_payment


def _make_payment_list_rule(tag: str) -> Rule:
    """Return a validation rule that requires a message to list the earlier payments it refers to.

    The message must have at least one element at the path `tag`.
    """

    def check_payment_list(message: Element, _: Element) -> Iterator[RuleViolation]:
        if message.find(tag) is None:
            yield (
                tag,
                None,
                "is missing: list each payment, even when referring to a whole message",
            )

    return check_payment_list


def _check_original_ids(payment: Element, _: Element) -> Iterator[RuleViolation]:
    yield from _check_ids(payment, "Orgnl", ORIGINAL_AGENT_PATHS)


def _check_requested_ids(payment: Element, message: Element) -> Iterator[RuleViolation]:
    """Check a status request, whose instructing agent is the default debtor agent."""
    group = payment.find("OrgnlGrpInf") or find_original_group(payment, message)
    message_id = None if group is None else group.find_text("OrgnlMsgId")
    ids = payment.find_text("OrgnlEndToEndId"), payment.find_text("OrgnlInstrId"), message_id
    if any(id_ not in NO_TRANSACTION_IDS for id_ in ids):
        return
    paths = (*ORIGINAL_AGENT_PATHS, "InstgAgt")
    yield from _check_ids(payment, "Orgnl", paths, message.find_in_group_header("InstgAgt"))


def _check_status_ids(payment: Element, _: Element) -> Iterator[RuleViolation]:
    """Require a status report entry to identify its payment by UETR or `TxId`.

    The status of a payment from a customer's message (pain.001) is exempt.
    """
    if not (payment.find_text("OrgnlGrpInf/OrgnlMsgNmId") or "").startswith("pain."):
        yield from _check_ids(payment, "Orgnl", ())


def _check_status_report(message: Element, _: Element) -> Iterator[RuleViolation]:
    if message.find("TxInfAndSts") is None and message.find("OrgnlGrpInfAndSts/GrpSts") is None:
        yield (
            "TxInfAndSts",
            None,
            "is missing: the report must contain a payment status or a group status",
        )


def _check_recall(message: Element, _: Element) -> Iterator[RuleViolation]:
    message.payments = sum(
        1 for underlying in message.find_all("Undrlyg") for _ in underlying.find_all("TxInf")
    )
    message.total = None
    yield from _check_totals(message, "CtrlData/")


RULES: Final[dict[str, Rule]] = {
    "CustomerPayment": _make_payment_rule("IntrBkSttlmAmt", _check_payment_ids),
    "BankPayment": _make_payment_rule("IntrBkSttlmAmt", _check_payment_ids),
    "ReturnedPayment": _make_payment_rule("RtrdIntrBkSttlmAmt", _check_original_ids),
    "CustomerTransfer": _make_single_payment_rule("TtlIntrBkSttlmAmt"),
    "BankTransfer": _make_single_payment_rule("TtlIntrBkSttlmAmt"),
    "Return": _make_single_payment_rule("TtlRtrdIntrBkSttlmAmt"),
    "Order": _check_order,
    "Batch": _check_batch,
    "Initiation": _check_initiation,
    "PaymentStatus": _check_status_ids,
    "StatusReport": _check_status_report,
    "AskedPayment": _check_requested_ids,
    "StatusRequest": _make_payment_list_rule("TxInf"),
    "RecalledPayment": _check_original_ids,
    "Recalled": _make_payment_list_rule("TxInf"),
    "Recall": _check_recall,
    "ResolvedPayment": _check_original_ids,
    "Cancellation": _make_payment_list_rule("TxInfAndSts"),
    "Resolution": _make_payment_list_rule("CxlDtls"),
}
"""The rules, by group name in `message_definitions`."""

PAYMENT_AMOUNT_PATHS: Final[dict[str, tuple[str, ...]]] = {
    "CustomerPayment": ("IntrBkSttlmAmt",),
    "BankPayment": ("IntrBkSttlmAmt",),
    "ReturnedPayment": ("RtrdIntrBkSttlmAmt",),
    "Order": ("Amt/InstdAmt", "Amt/EqvtAmt/Amt"),
}
"""The groups that are payments, and the paths at which their amount may be."""

SUMMED_GROUPS: Final = {
    "CustomerTransfer": "CdtTrfTxInf",
    "BankTransfer": "CdtTrfTxInf",
    "Return": "TxInf",
    "Batch": "CdtTrfTxInf",
    "Initiation": "PmtInf",
}
"""The groups whose payments are counted and summed, and the child tag that contains them."""


def find_header_mismatches(
    header: Header, definition: str, content: Content | None
) -> Iterator[RuleViolation]:
    """Yield the contradictions between a header and its document, with paths relative to the
    header.
    """
    variant = header.definition.removeprefix(definition)
    is_bank_transfer = definition.startswith("pacs.009")
    allowed_variants = _PACS_009_VARIANTS if is_bank_transfer else ("",)
    if not header.definition.startswith(definition) or variant not in allowed_variants:
        yield (
            "MsgDefIdr",
            header.definition,
            f"does not match the document, which is a {definition}",
        )
    elif (
        variant and isinstance(content, BankTransfer) and (variant == "COV") != bool(content.covers)
    ):
        verb = "has" if content.covers else "has no"
        yield (
            "MsgDefIdr",
            header.definition,
            f"does not match the document, which {verb} UndrlygCstmrCdtTrf",
        )
    if is_bank_transfer and ".adv" in (header.service or ""):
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
    for tag, header_agent, document_agent, agent_tag in sides:
        if not (header_agent and header_agent.bic and document_agent.bic):
            continue
        header_bic = _strip_head_office_branch(header_agent.bic)
        if header_bic != _strip_head_office_branch(document_agent.bic):
            yield (
                tag,
                header_agent.bic,
                f"does not match the document, whose {agent_tag} is {document_agent.bic}",
            )


def _strip_head_office_branch(bic: str) -> str:
    return bic[:8] if bic[8:] == 3 * "X" else bic
