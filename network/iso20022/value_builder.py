"""Converts the elements of a valid message into the dataclasses in `values`."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import date
from itertools import takewhile
from typing import Final, TypeVar

from tallystick.network.iso20022 import values
from tallystick.network.iso20022.canonical_form import Writer
from tallystick.network.iso20022.versions import PAIN_001_2009, converted_from_2009
from tallystick.network.iso20022.xml_element import Amount, Element
from tallystick.network.wire.errors import invariant, present

_T = TypeVar("_T")


def _required(found: _T | None) -> _T:
    """Return a value whose presence validation has already guaranteed."""
    return present(found, "a validated message lacks a required element")


def _text(element: Element, *paths: str) -> str:
    return _required(element.words(*paths))


def _amount(element: Element, path: str) -> Amount | None:
    found = element.find(path)
    return None if found is None else found.amount


def _day(element: Element | None, path: str) -> date | None:
    text = None if element is None else element.words(path)
    return None if text is None else date.fromisoformat(text[:10])


def _day_there(payment: Element, message: Element, tag: str) -> date:
    return _required(_day(payment, tag) or _day(message.children[0], tag))


def agent(element: Element | None) -> values.Agent | None:
    """Build an `Agent` from a financial institution element, or return None if it is absent."""
    if element is None:
        return None
    return values.Agent(
        element.words("FinInstnId/BICFI", "FinInstnId/BIC"),
        element.words("FinInstnId/LEI"),
        element.words(
            "FinInstnId/ClrSysMmbId/ClrSysId/Cd", "FinInstnId/ClrSysMmbId/ClrSysId/Prtry"
        ),
        element.words("FinInstnId/ClrSysMmbId/MmbId"),
        element.words("FinInstnId/Nm"),
    )


def _agent_of(payment: Element, message: Element, tag: str) -> values.Agent | None:
    return agent(payment.find(tag) or message.below_header(tag))


def party(element: Element | None) -> values.Party | None:
    """Build a `Party` from a party element, or return None if it is absent."""
    if element is None:
        return None
    ids = [element.find(f"Id/{kind}") for kind in ("OrgId", "PrvtId")]
    return values.Party(
        element.words("Nm"),
        element.words("Id/OrgId/AnyBIC", "Id/OrgId/BICOrBEI"),
        element.words("Id/OrgId/LEI"),
        tuple(_text(other, "Id") for found in ids if found for other in found.all("Othr")),
        element.words("PstlAdr/TwnNm"),
        element.words("PstlAdr/Ctry"),
        _birth(element.find("Id/PrvtId/DtAndPlcOfBirth")),
    )


def _birth(element: Element | None) -> values.Birth | None:
    if element is None:
        return None
    day = _required(_day(element, "BirthDt"))
    return values.Birth(day, _text(element, "CityOfBirth"), _text(element, "CtryOfBirth"))


def _either(element: Element | None) -> values.Agent | values.Party:
    found = _required(element)
    return party(found.find("Pty")) or _required(agent(found.find("Agt")))


def _account(element: Element | None) -> values.Account | None:
    if element is None:
        return None
    return values.Account(
        element.words("Id/IBAN"),
        element.words("Id/Othr/Id"),
        element.words("Ccy"),
        element.words("Prxy/Id"),
    )


def _remittance(element: Element | None) -> values.Remittance:
    if element is None:
        return values.Remittance((), (), ())
    parts = list(element.all("Strd"))
    references = (part.words("CdtrRefInf/Ref") for part in parts)
    documents = (invoice.words("Nb") for part in parts for invoice in part.all("RfrdDocInf"))
    return values.Remittance(
        tuple(text.text for text in element.all("Ustrd")),
        tuple(each for each in references if each is not None),
        tuple(each for each in documents if each is not None),
        tuple(_structured(part) for part in parts),
    )


def _structured(part: Element) -> str:
    """Return structured remittance information (`Strd`) as canonical XML in the 2019 schema
    version.
    """
    writer = Writer()
    _write(part, writer)
    text = writer.content().decode()
    return converted_from_2009(text) if part.namespace.endswith(PAIN_001_2009) else text


def _write(element: Element, writer: Writer) -> None:
    writer.start(element.tag, None, [("Ccy", element.currency)] if element.currency else ())
    writer.text(element.text)
    for child in element.children:
        _write(child, writer)
    writer.end(element.tag)


def _ids(element: Element) -> values.PaymentIds:
    return values.PaymentIds(
        *(element.words(f"PmtId/{tag}") for tag in ("InstrId", "EndToEndId", "TxId", "UETR"))
    )


def _code(element: Element, tag: str) -> str | None:
    return element.words(f"{tag}/Cd", f"{tag}/Prtry")


def _reasons(element: Element, tag: str) -> tuple[values.Reason, ...]:
    return tuple(
        values.Reason(_code(each, "Rsn"), tuple(text.text for text in each.all("AddtlInf")))
        for each in element.all(tag)
    )


def _group(payment: Element, message: Element) -> Element | None:
    """Return the element that identifies the original message for all payments in this message.

    Returns None unless there is exactly one such element. It precedes the payments, so only the
    first children are searched. A full search would get slower with each payment.
    """
    before = takewhile(lambda each: each.tag != payment.tag, message.children[:3])
    named = [each for each in before if each.tag in ("OrgnlGrpInf", "OrgnlGrpInfAndSts")]
    return named[0] if len(named) == 1 else None


def _original(element: Element, message: Element) -> values.Original:
    names = ("OrgnlInstrId", "OrgnlEndToEndId", "OrgnlTxId", "OrgnlUETR")
    group = element.find("OrgnlGrpInf") or _group(element, message)
    return values.Original(
        None if group is None else group.words("OrgnlMsgId"),
        None if group is None else group.words("OrgnlMsgNmId"),
        values.PaymentIds(*(element.words(name) for name in names)),
        _amount(element, "OrgnlIntrBkSttlmAmt") or _amount(element, "OrgnlTxRef/IntrBkSttlmAmt"),
        _day(element, "OrgnlIntrBkSttlmDt") or _day(element, "OrgnlTxRef/IntrBkSttlmDt"),
    )


def header(element: Element) -> values.Header:
    """Build a `Header` from an AppHdr element."""

    def side(tag: str) -> values.Agent | None:
        company = party(element.find(f"{tag}/OrgId"))
        if company is None:
            return agent(element.find(f"{tag}/FIId"))
        return values.Agent(company.bic, company.lei, None, None, company.name)

    return values.Header(
        side("Fr"),
        side("To"),
        _text(element, "BizMsgIdr"),
        _text(element, "MsgDefIdr"),
        element.words("BizSvc"),
        _text(element, "CreDt"),
        element.words("CpyDplct"),
        element.words("PssblDplct") == "true",
        element.namespace.rpartition(":")[2],
    )


def _customer_payment(payment: Element, message: Element) -> values.CustomerTransfer:
    return values.CustomerTransfer(
        message_id=_text(message, "GrpHdr/MsgId"),
        created=_text(message, "GrpHdr/CreDtTm"),
        settlement_method=_text(message, "GrpHdr/SttlmInf/SttlmMtd"),
        ids=_ids(payment),
        amount=_required(_amount(payment, "IntrBkSttlmAmt")),
        settlement_date=_day_there(payment, message, "IntrBkSttlmDt"),
        priority=payment.words("SttlmPrty"),
        charge_bearer=_text(payment, "ChrgBr"),
        instructing=_required(_agent_of(payment, message, "InstgAgt")),
        instructed=_required(_agent_of(payment, message, "InstdAgt")),
        debtor=_required(party(payment.find("Dbtr"))),
        debtor_account=_account(payment.find("DbtrAcct")),
        debtor_agent=_required(agent(payment.find("DbtrAgt"))),
        creditor_agent=_required(agent(payment.find("CdtrAgt"))),
        creditor=_required(party(payment.find("Cdtr"))),
        creditor_account=_account(payment.find("CdtrAcct")),
        purpose=_code(payment, "Purp"),
        remittance=_remittance(payment.find("RmtInf")),
        from_time=payment.words("SttlmTmReq/FrTm"),
        reject_time=payment.words("SttlmTmReq/RjctTm"),
        till_time=payment.words("SttlmTmReq/TillTm"),
    )


def _bank_payment(payment: Element, message: Element) -> values.BankTransfer:
    covered = payment.find("UndrlygCstmrCdtTrf")
    return values.BankTransfer(
        message_id=_text(message, "GrpHdr/MsgId"),
        created=_text(message, "GrpHdr/CreDtTm"),
        settlement_method=_text(message, "GrpHdr/SttlmInf/SttlmMtd"),
        ids=_ids(payment),
        amount=_required(_amount(payment, "IntrBkSttlmAmt")),
        settlement_date=_day_there(payment, message, "IntrBkSttlmDt"),
        priority=payment.words("SttlmPrty"),
        instructing=_required(_agent_of(payment, message, "InstgAgt")),
        instructed=_required(_agent_of(payment, message, "InstdAgt")),
        debtor=_required(agent(payment.find("Dbtr"))),
        debtor_account=_account(payment.find("DbtrAcct")),
        debtor_agent=agent(payment.find("DbtrAgt")),
        creditor_agent=agent(payment.find("CdtrAgt")),
        creditor=_required(agent(payment.find("Cdtr"))),
        creditor_account=_account(payment.find("CdtrAcct")),
        purpose=_code(payment, "Purp"),
        remittance=_remittance(payment.find("RmtInf")),
        covers=None if covered is None else _underlying(covered),
        from_time=payment.words("SttlmTmReq/FrTm"),
        reject_time=payment.words("SttlmTmReq/RjctTm"),
        till_time=payment.words("SttlmTmReq/TillTm"),
    )


def _underlying(element: Element) -> values.Underlying:
    return values.Underlying(
        _required(party(element.find("Dbtr"))),
        _account(element.find("DbtrAcct")),
        _required(agent(element.find("DbtrAgt"))),
        _required(agent(element.find("CdtrAgt"))),
        _required(party(element.find("Cdtr"))),
        _account(element.find("CdtrAcct")),
        _remittance(element.find("RmtInf")),
        _amount(element, "InstdAmt"),
    )


def _returned_payment(payment: Element, message: Element) -> values.Return:
    group = _group(payment, message)
    return values.Return(
        message_id=_text(message, "GrpHdr/MsgId"),
        created=_text(message, "GrpHdr/CreDtTm"),
        settlement_method=_text(message, "GrpHdr/SttlmInf/SttlmMtd"),
        return_id=payment.words("RtrId"),
        original=_original(payment, message),
        amount=_required(_amount(payment, "RtrdIntrBkSttlmAmt")),
        settlement_date=_day_there(payment, message, "IntrBkSttlmDt"),
        instructing=_required(_agent_of(payment, message, "InstgAgt")),
        instructed=_required(_agent_of(payment, message, "InstdAgt")),
        reasons=_reasons(payment, "RtrRsnInf")
        or (() if group is None else _reasons(group, "RtrRsnInf")),
        priority=payment.words("SttlmPrty"),
    )


def _payment_status(payment: Element, message: Element) -> values.PaymentStatus:
    return values.PaymentStatus(
        _original(payment, message),
        payment.words("TxSts"),
        _reasons(payment, "StsRsnInf"),
        _agent_of(payment, message, "InstgAgt"),
        _agent_of(payment, message, "InstdAgt"),
    )


def _asked_payment(payment: Element, message: Element) -> values.AskedPayment:
    return values.AskedPayment(
        payment.words("StsReqId"),
        _original(payment, message),
        _agent_of(payment, message, "InstgAgt"),
        _agent_of(payment, message, "InstdAgt"),
    )


def _asked_report(report: Element, _: Element) -> values.AskedReport:
    return values.AskedReport(
        report.words("Id"),
        _text(report, "ReqdMsgNmId"),
        _account(report.find("Acct")),
        _either(report.find("AcctOwnr")),
        agent(report.find("AcctSvcr")),
        _day(report, "RptgPrd/FrToDt/FrDt"),
        _day(report, "RptgPrd/FrToDt/ToDt"),
    )


def _order(order: Element, _: Element) -> values.Order:
    amount = _required(_amount(order, "Amt/InstdAmt") or _amount(order, "Amt/EqvtAmt/Amt"))
    return values.Order(
        _ids(order),
        amount,
        order.words("Amt/EqvtAmt/CcyOfTrf") or amount.currency,
        agent(order.find("CdtrAgt")),
        party(order.find("Cdtr")),
        _account(order.find("CdtrAcct")),
        _code(order, "Purp"),
        _remittance(order.find("RmtInf")),
        agent(order.find("IntrmyAgt1")),
    )


def _built(element: Element, tag: str, kind: type[_T]) -> tuple[_T, ...]:
    """Return the values that were built for the children with this tag."""
    found = tuple(child.value for child in element.all(tag))
    invariant(
        all(isinstance(each, kind) for each in found),
        "a child element has no value of the expected type",
        tag=tag,
    )
    return found  # type: ignore[return-value]  # the line above has checked each


def batch(batch: Element, _: Element | None = None) -> values.Batch:
    """Build a `Batch` from a pain.001's payment information block (`PmtInf`).

    Credit transfers that were already split off during streaming are not included.
    """
    return values.Batch(
        _text(batch, "PmtInfId"),
        _text(batch, "ReqdExctnDt/Dt", "ReqdExctnDt/DtTm", "ReqdExctnDt"),
        _required(party(batch.find("Dbtr"))),
        _required(_account(batch.find("DbtrAcct"))),
        _required(agent(batch.find("DbtrAgt"))),
        _built(batch, "CdtTrfTxInf", values.Order),
    )


def _group_status(group: Element) -> values.GroupStatus:
    return values.GroupStatus(
        _text(group, "OrgnlMsgId"),
        _text(group, "OrgnlMsgNmId"),
        group.words("GrpSts"),
        _reasons(group, "StsRsnInf"),
    )


def _status_report(message: Element, _: Element) -> values.StatusReport:
    return values.StatusReport(
        _text(message, "GrpHdr/MsgId"),
        _text(message, "GrpHdr/CreDtTm"),
        tuple(_group_status(group) for group in message.all("OrgnlGrpInfAndSts")),
        _built(message, "TxInfAndSts", values.PaymentStatus),
    )


def _case(element: Element | None, tag: str = "Case") -> values.Case | None:
    case = None if element is None else element.find(tag)
    return None if case is None else values.Case(_text(case, "Id"), _either(case.find("Cretr")))


def _recalled_payment(payment: Element, message: Element) -> values.RecalledPayment:
    return values.RecalledPayment(
        payment.words("CxlId"),
        _original(payment, message),
        _reasons(payment, "CxlRsnInf"),
        _case(payment),
    )


def _recalled(part: Element, case: values.Case | None) -> Iterator[values.RecalledPayment]:
    """Yield the payments that a recall asks to cancel from one original message.

    A payment without its own original message id or investigation case inherits it from the
    enclosing elements.
    """
    group = part.find("OrgnlGrpInfAndCxl")
    case = _case(group) or case
    for payment in _built(part, "TxInf", values.RecalledPayment):
        if payment.case is None:
            payment = replace(payment, case=case)
        if group is not None and payment.original.message_id is None:
            original = replace(
                payment.original,
                message_id=_text(group, "OrgnlMsgId"),
                message_name=_text(group, "OrgnlMsgNmId"),
            )
            payment = replace(payment, original=original)
        yield payment


def _recall(message: Element, _: Element) -> values.Recall:
    case = _case(message)
    return values.Recall(
        _text(message, "Assgnmt/Id"),
        _text(message, "Assgnmt/CreDtTm"),
        _either(message.find("Assgnmt/Assgnr")),
        _either(message.find("Assgnmt/Assgne")),
        message.words("Case/Id"),
        tuple(payment for part in message.all("Undrlyg") for payment in _recalled(part, case)),
    )


def _resolved_payment(payment: Element, message: Element) -> values.ResolvedPayment:
    return values.ResolvedPayment(
        _original(payment, message),
        payment.words("TxCxlSts"),
        _reasons(payment, "CxlStsRsnInf"),
        _case(payment, "RslvdCase"),
    )


def _resolution(message: Element, _: Element) -> values.RecallResolution:
    status, case = message.words("Sts/Conf"), _case(message, "RslvdCase")
    return values.RecallResolution(
        _text(message, "Assgnmt/Id"),
        _text(message, "Assgnmt/CreDtTm"),
        _either(message.find("Assgnmt/Assgnr")),
        _either(message.find("Assgnmt/Assgne")),
        tuple(
            replace(payment, status=payment.status or status, case=payment.case or case)
            for part in message.all("CxlDtls")
            for payment in _built(part, "TxInfAndSts", values.ResolvedPayment)
        ),
    )


def _status_request(message: Element, _: Element) -> values.StatusRequest:
    return values.StatusRequest(
        _text(message, "GrpHdr/MsgId"),
        _text(message, "GrpHdr/CreDtTm"),
        _built(message, "TxInf", values.AskedPayment),
    )


def _report_request(message: Element, _: Element) -> values.ReportRequest:
    return values.ReportRequest(
        _text(message, "GrpHdr/MsgId"),
        _text(message, "GrpHdr/CreDtTm"),
        _built(message, "RptgReq", values.AskedReport),
    )


def _business_day_request(message: Element, _: Element) -> values.BusinessDayRequest:
    query = message.find("BizDayInfQryDef/Crit/NewCrit")
    criteria = tuple(
        values.BusinessDayCriteria(_day(each, "SysDt"), tuple(it.text for it in each.all("SysCcy")))
        for each in (() if query is None else query.all("SchCrit"))
    )
    created = message.words("MsgHdr/CreDtTm") or ""
    return values.BusinessDayRequest(_text(message, "MsgHdr/MsgId"), created, criteria)


def initiation(message: Element, _: Element | None = None) -> values.Initiation:
    """Build an `Initiation` from a pain.001 element.

    Batches that were already split off during streaming are not included.
    """
    return values.Initiation(
        _text(message, "GrpHdr/MsgId"),
        _text(message, "GrpHdr/CreDtTm"),
        _required(party(message.find("GrpHdr/InitgPty"))),
        _built(message, "PmtInf", values.Batch),
    )


PARTS: Final[dict[str, Callable[[Element, Element], object]]] = {
    "CustomerPayment": _customer_payment,
    "BankPayment": _bank_payment,
    "ReturnedPayment": _returned_payment,
    "PaymentStatus": _payment_status,
    "RecalledPayment": _recalled_payment,
    "ResolvedPayment": _resolved_payment,
    "AskedPayment": _asked_payment,
    "AskedReport": _asked_report,
    "Order": _order,
    "Batch": batch,
}
"""Groups that are converted to values as soon as they end, so that a file's elements are never all
in memory.
"""

MESSAGES: Final[dict[str, Callable[[Element, Element], values.Content]]] = {
    "CustomerTransfer": lambda message, _: _built(message, "CdtTrfTxInf", values.CustomerTransfer)[
        0
    ],
    "BankTransfer": lambda message, _: _built(message, "CdtTrfTxInf", values.BankTransfer)[0],
    "Return": lambda message, _: _built(message, "TxInf", values.Return)[0],
    "StatusReport": _status_report,
    "Recall": _recall,
    "Resolution": _resolution,
    "StatusRequest": _status_request,
    "ReportRequest": _report_request,
    "BusinessDayRequest": _business_day_request,
    "Initiation": initiation,
}
"""The builders of whole messages, by group name in `message_definitions`."""
