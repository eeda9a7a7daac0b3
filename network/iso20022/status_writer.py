"""Writes pacs.002, pain.002, camt.029 and admi.002 responses, and files for forwarded messages.

Each function takes values and returns a complete file. The caller determines the status and reason.
Account reports are in `camt_writer`.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from html import unescape
from textwrap import wrap
from typing import Final, NamedTuple, TypeVar

from tallystick.network.iso20022 import values
from tallystick.network.iso20022.field_formats import BIC_2009
from tallystick.network.iso20022.messages import NAMESPACE, Message
from tallystick.network.iso20022.values import Agent, Header, PaymentIds
from tallystick.network.iso20022.versions import PAIN_001_2009
from tallystick.network.iso20022.xml_writer import (
    agent,
    branch,
    code,
    document,
    either,
    file,
    leaf,
    moment,
)
from tallystick.network.wire.errors import invariant, present

_T = TypeVar("_T")

RECALL_STATUS: Final = {"CNCL": "ACCR", "RJCR": "RJCR", "PDCR": "PDCR"}
"""A payment's cancellation status, by the status of the whole investigation."""

_TEXT_LINES_MAX: Final = 2
"""The number of 105-character `AddtlInf` lines that CBPR+ allows per reason."""
_CUSTOMER_LINES_MAX: Final = 5
"""The number of `AddtlInf` lines in a pain.002, which must fit a whole validation error."""
_LINE_LENGTH_MAX: Final = 105

_STATUS: Final = re.compile(r"<TxSts>([^<]*)<")
_REASON: Final = re.compile(r"<Rsn><(?:Cd|Prtry)>([^<]*)<")
_TEXT: Final = re.compile(r"<AddtlInf>([^<]*)<")


class Status(NamedTuple):
    """A payment's status code, reason code and explanation, as given in a status report."""

    status: str
    reason: str | None
    text: str | None


@dataclass(frozen=True, slots=True)
class Writer:
    """The bank that writes a response. At least one of BIC, member id and name must be set."""

    bic: str | None
    clearing_system: str | None
    member_id: str | None
    """The bank's member id in the clearing system."""
    name: str | None

    @property
    def agent(self) -> Agent:
        name = None if self.bic or self.member_id else self.name
        return Agent(self.bic, None, self.clearing_system, self.member_id, name)


@dataclass(frozen=True, slots=True)
class _About:
    """The original payment that a status report refers to."""

    message_id: str | None
    message_name: str | None
    created: str | None
    ids: PaymentIds
    instructing: Agent | None
    instructed: Agent | None
    place: str | None = None
    """Text that locates the order in a customer's file."""


def payment_status(
    by: Writer,
    about: Message,
    order: int | None,
    status: str,
    reason: str | None,
    text: str | None,
    now: datetime,
    number: str,
    *,
    settled: datetime | None = None,
    entry: str | None = None,
) -> bytes:
    """Return a pacs.002.001.10 with the status of one payment.

    Args:
        about: The pacs.008, pacs.009, pacs.004 or pain.001 that instructed the payment, or the
            pacs.028 that asks about it.
        order: The payment's 1-based position in a pain.001 or pacs.028, counted across batches. For
            a split pain.001, this is its position in the original message.
        number: The report's own message id.
        settled: When the payment settled.
        entry: The reference of the booked entry in statements.
    """
    payment = _payment(by, about, order)
    ids = payment.ids
    original = branch(
        "OrgnlGrpInf",
        leaf("OrgnlMsgId", payment.message_id),
        leaf("OrgnlMsgNmId", payment.message_name),
        leaf("OrgnlCreDtTm", payment.created),
    )
    content = branch(
        "FIToFIPmtStsRpt",
        branch("GrpHdr", _number("MsgId", number), moment("CreDtTm", now)),
        branch(
            "TxInfAndSts",
            original if payment.message_id and payment.message_name else "",
            leaf("OrgnlInstrId", ids.instruction),
            leaf("OrgnlEndToEndId", ids.end_to_end),
            leaf("OrgnlTxId", ids.transaction),
            leaf("OrgnlUETR", ids.uetr, 36),
            leaf("TxSts", status, 4),
            _reason("StsRsnInf", by, reason, ": ".join(filter(None, (payment.place, text)))),
            branch("FctvIntrBkSttlmDt", moment("DtTm", settled)),
            leaf("ClrSysRef", entry),
            agent("InstgAgt", payment.instructed or by.agent),
            agent("InstdAgt", payment.instructing),
        ),
    )
    name = "pacs.002.001.10"
    return file(answer_header(by, about.header, name, now, number), document(name, content))


def order_status(
    by: Writer,
    about: Message,
    order: int,
    status: Status,
    now: datetime,
    number: str,
    entry: str | None = None,
) -> bytes:
    """Return a pain.002 with the status of one order of a pain.001.

    Args:
        about: The pain.001. Version 03 gets pain.002.001.03, version 09 gets pain.002.001.10.
        order: The order's position in the customer's message, from 1.
        number: The report's own message id.
        entry: The reference of the booked entry in statements.
    """
    content = about.content
    if not isinstance(content, values.Initiation):
        raise TypeError(
            f"cannot write a pain.002 status report: {about.name} contains no customer orders"
        )
    orders = [(batch.batch_id, each) for batch in content.batches for each in batch.orders]
    batch_id, ordered = _nth(orders, order if len(orders) > 1 else 1)
    transaction = branch(
        "TxInfAndSts",
        leaf("StsId", str(order)),
        leaf("OrgnlInstrId", ordered.ids.instruction),
        leaf("OrgnlEndToEndId", ordered.ids.end_to_end),
        leaf("OrgnlUETR", ordered.ids.uetr, 36),
        leaf("TxSts", status.status, 4),
        _customer_reason(by, about, status.reason, status.text),
        leaf("AcctSvcrRef", entry),
    )
    batch = branch("OrgnlPmtInfAndSts", leaf("OrgnlPmtInfId", batch_id), transaction)
    group = leaf("OrgnlCreDtTm", content.created)
    return _customer_report(by, about, content.message_id, group, batch, now, number)


def orders_rejected(
    by: Writer, about: Message, reason: str, text: str, now: datetime, number: str
) -> bytes:
    """Return a pain.002 that rejects a whole pain.001. This also works if the pain.001 is
    invalid.
    """
    message_id = about.reference if about.content is None else about.content.message_id
    group = leaf("GrpSts", "RJCT") + _customer_reason(by, about, reason, text)
    return _customer_report(by, about, message_id or "NOTPROVIDED", group, "", now, number)


def status_in(answer: bytes) -> Status | None:
    """Return the payment status in a pacs.002 or pain.002 that this module wrote, else None."""
    text = answer.decode()
    status, reason = _STATUS.search(text), _REASON.search(text)
    if status is None:
        return None
    explanation = unescape("".join(_TEXT.findall(text))) or None
    return Status(status[1], unescape(reason[1]) if reason else None, explanation)


def _customer_report(
    by: Writer, about: Message, message_id: str, group: str, batch: str, now: datetime, number: str
) -> bytes:
    """Return a pain.002 file in the version that corresponds to the pain.001."""
    name, bank = "pain.002.001.10", agent("DbtrAgt", by.agent)
    if about.name == PAIN_001_2009:
        name, bank = (
            "pain.002.001.03",
            agent("DbtrAgt", _in_2009(by).agent).replace("BICFI>", "BIC>"),
        )
    original = leaf("OrgnlMsgId", message_id) + leaf("OrgnlMsgNmId", about.name)
    content = branch(
        "CstmrPmtStsRpt",
        branch("GrpHdr", _number("MsgId", number), moment("CreDtTm", now), bank),
        branch("OrgnlGrpInfAndSts", original, group),
        batch,
    )
    return file(answer_header(by, about.header, name, now, number), document(name, content))


def _customer_reason(by: Writer, about: Message, reason: str | None, text: str | None) -> str:
    if about.name == PAIN_001_2009:
        return _reason("StsRsnInf", _in_2009(by), reason, text, "BICOrBEI", _CUSTOMER_LINES_MAX)
    return _reason("StsRsnInf", by, reason, text, lines_max=_CUSTOMER_LINES_MAX)


def _in_2009(by: Writer) -> Writer:
    """Adapt the responding bank's identity to the 2009 ISO 20022 schemas.

    If those schemas do not allow the bank's BIC, the bank is identified by name instead.
    """
    if by.bic is None or re.fullmatch(BIC_2009, by.bic):
        return by
    return replace(by, bic=None, name=by.name or by.bic)


def recall_resolution(
    by: Writer,
    about: Message,
    payment: int,
    status: str,
    reason: str | None,
    text: str | None,
    now: datetime,
    number: str,
) -> bytes:
    """Return a camt.029.001.09 with the result of one payment's recall.

    Args:
        payment: The payment's 1-based position in the camt.056.
        status: CNCL (cancelled or returned), PDCR (pending) or RJCR (rejected, with a reason).
    """
    recall = about.content
    if not isinstance(recall, values.Recall):
        raise TypeError(
            f"cannot write a camt.029 response: {about.name} is not a recall (camt.056)"
        )
    recalled = _nth(recall.payments, payment)
    original = recalled.original
    group = branch(
        "OrgnlGrpInf",
        leaf("OrgnlMsgId", original.message_id),
        leaf("OrgnlMsgNmId", original.message_name),
    )
    content = branch(
        "RsltnOfInvstgtn",
        branch(
            "Assgnmt",
            _number("Id", number),
            either("Assgnr", recall.assignee) or either("Assgnr", by.agent),
            either("Assgne", recall.assigner) or either("Assgne", by.agent),
            moment("CreDtTm", now),
        ),
        branch("Sts", leaf("Conf", status, 4)),
        branch(
            "CxlDtls",
            branch(
                "TxInfAndSts",
                leaf("CxlStsId", recalled.recall_id),
                _resolved(recalled.case),
                group if original.message_id and original.message_name else "",
                leaf("OrgnlInstrId", original.ids.instruction),
                leaf("OrgnlEndToEndId", original.ids.end_to_end),
                leaf("OrgnlTxId", original.ids.transaction),
                leaf("OrgnlUETR", original.ids.uetr, 36),
                leaf("TxCxlSts", RECALL_STATUS[status]),
                _reason("CxlStsRsnInf", by, reason, text),
            ),
        ),
    )
    name = "camt.029.001.09"
    return file(answer_header(by, about.header, name, now, number), document(name, content))


def rejection_file(
    by: Writer,
    reference: str,
    reason: str,
    sentence: str,
    place: str | None,
    now: datetime,
    number: str,
    header: Header | None = None,
) -> bytes:
    """Return an admi.002.001.01 that rejects a message or file for which no status report applies.

    Args:
        reference: The sender's id for the message (`Message.reference`), or else the file name.
        place: The path of the invalid element.
        header: The rejected message's header. If it had one, the response gets one too.
    """
    content = branch(
        "admi.002.001.01",
        branch("RltdRef", leaf("Ref", reference or "NOTPROVIDED")),
        branch(
            "Rsn",
            leaf("RjctgPtyRsn", reason),
            moment("RjctnDtTm", now),
            leaf("ErrLctn", place, 350),
            leaf("RsnDesc", sentence, 350),
            leaf("AddtlData", sentence if len(sentence) > 350 else None, 20_000),
        ),
    )
    name = "admi.002.001.01"
    return file(answer_header(by, header, name, now, number), document(name, content))


def forwarded_file(
    by: Writer, canonical: bytes, header: Header | None, now: datetime, number: str
) -> bytes:
    """Return the file that forwards a payer's message, unchanged, to the receiving bank's own
    system.

    `by` is the payee's bank, whose payment hub receives the file. If the message had a header, it
    gets a new one with the same sender and the id `number`.
    """
    text = canonical.decode()
    if header is None:
        return file("", text)
    new = _header(by, header, header.sender, None, header.definition, header.service, now, number)
    return file(new, text)


def _payment(by: Writer, about: Message, order: int | None) -> _About:
    """Extract the original payment's ids and agents for a status report."""
    content = about.content
    match content:
        case values.CustomerTransfer() | values.BankTransfer():
            ids = content.ids
        case values.Return():
            first = content.original.ids  # the return id replaces the instruction id
            ids = PaymentIds(content.return_id, first.end_to_end, first.transaction, first.uetr)
        case values.StatusRequest():
            asked = _nth(content.payments, order or 1)
            original = asked.original
            return _About(
                original.message_id,
                original.message_name,
                None,
                original.ids,
                asked.instructing,
                asked.instructed,
            )
        case values.Initiation():
            return _ordered(
                by,
                about,
                content,
                present(order, "the status of a pain.001 requires an order number"),
            )
        case _:
            raise TypeError(f"cannot report a payment status for {about.name}")
    return _About(
        content.message_id,
        about.name,
        content.created,
        ids,
        content.instructing,
        content.instructed,
    )


def _ordered(by: Writer, about: Message, content: values.Initiation, order: int) -> _About:
    """Collect the details that identify one payment of a pain.001 in a status report.

    They include the payment's position in the message, because its ids may not be unique.
    """
    customer = None if about.header is None else about.header.sender
    orders = [(batch.batch_id, each) for batch in content.batches for each in batch.orders]
    batch, ordered = _nth(orders, order if len(orders) > 1 else 1)
    told = f"Payment {order} of the message, in batch {batch}"
    return _About(
        content.message_id, about.name, content.created, ordered.ids, customer, by.agent, told
    )


def _nth(payments: Sequence[_T], number: int) -> _T:
    if not 1 <= number <= len(payments):
        raise IndexError(
            f"payment {number} does not exist: the message has {len(payments)} payments"
        )
    return payments[number - 1]


def _resolved(case: values.Case | None) -> str:
    """Return the `RslvdCase` element, which names the investigation that a recall response
    resolves.

    Returns "" if there is no investigation case or its creator has no public identifier.
    """
    creator = "" if case is None else either("Cretr", case.creator)
    return branch("RslvdCase", leaf("Id", case.case_id), creator) if case and creator else ""


def _number(tag: str, number: str) -> str:
    invariant(
        0 < len(number) <= 35, "a response's message id must be 1 to 35 characters", number=number
    )
    return leaf(tag, number)


def _reason(
    tag: str,
    by: Writer,
    reason: str | None,
    text: str | None,
    bic_tag: str = "AnyBIC",
    lines_max: int = _TEXT_LINES_MAX,
) -> str:
    """Return a reason element with its originator, code and text, or "" if there is no reason."""
    if not reason and not text:
        return ""
    company = branch("Id", branch("OrgId", leaf(bic_tag, by.bic)))
    origin = branch("Orgtr", "" if company else leaf("Nm", by.name, 140), company)
    lines = (leaf("AddtlInf", line, _LINE_LENGTH_MAX) for line in _wrapped(text or "", lines_max))
    return branch(tag, origin, code("Rsn", reason), *lines)


def _wrapped(text: str, lines_max: int) -> list[str]:
    """Wrap text into lines at word boundaries, keeping the spaces so that the lines can be
    rejoined.
    """
    return wrap(
        " ".join(text.split()),
        _LINE_LENGTH_MAX,
        drop_whitespace=False,
        break_on_hyphens=False,
        max_lines=lines_max,
        placeholder="...",
    )


def answer_header(
    by: Writer, about: Header | None, definition: str, now: datetime, number: str
) -> str:
    """Return a response header with sender and receiver swapped, or "" if the original had none.

    CBPR+ has a business service for each kind of payment, and a common one for responses.
    """
    if about is None:
        return ""
    service = re.sub(r"^(swift\.cbprplus)\.[a-z]+\.", r"\1.", about.service or "")
    return _header(by, about, about.receiver, about.sender, definition, service, now, number)


def _header(
    by: Writer,
    about: Header,
    sender: Agent | None,
    receiver: Agent | None,
    definition: str,
    service: str | None,
    now: datetime,
    number: str,
) -> str:
    """Return the business application header (AppHdr) for an outgoing message.

    It has the same version as the original header `about`. A sender or receiver without an
    identifier defaults to this bank.
    """
    us = agent("FIId", by.agent)
    content = branch(
        "AppHdr",
        branch("Fr", agent("FIId", sender) or us),
        branch("To", agent("FIId", receiver) or us),
        _number("BizMsgIdr", number),
        leaf("MsgDefIdr", definition),
        leaf("BizSvc", service),
        moment("CreDt", now),
    )
    return content.replace("<AppHdr>", f'<AppHdr xmlns="{NAMESPACE}{about.version}">', 1)
