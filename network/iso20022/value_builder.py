"""Converts the elements of a valid message into the dataclasses in `values`."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import date
from itertools import takewhile
from typing import Final, TypeVar

from tallystick.network.iso20022 import values
from tallystick.network.iso20022.canonical_form import CanonicalWriter
from tallystick.network.iso20022.versions import PAIN_001_2009, convert_from_2009
from tallystick.network.iso20022.xml_element import Amount, Element
from tallystick.network.wire.errors import invariant, require_present

_T = TypeVar("_T")


def _require(value: _T | None) -> _T:
    """Return a value whose presence validation has already guaranteed."""
    return require_present(value, "a validated message lacks a required element")


def _require_text(element: Element, *paths: str) -> str:
    return _require(element.find_text(*paths))


def _find_amount(element: Element, path: str) -> Amount | None:
    child = element.find(path)
    return None if child is None else child.amount


def _find_date(element: Element | None, path: str) -> date | None:
    text = None if element is None else element.find_text(path)
    return None if text is None else date.fromisoformat(text[:10])


def _require_payment_date(payment: Element, message: Element, tag: str) -> date:
    return _require(_find_date(payment, tag) or _find_date(message.children[0], tag))


def build_agent(element: Element | None) -> values.Agent | None:
    """Build an `Agent` from a financial institution element, or return None if it is absent."""
    if element is None:
        return None
    return values.Agent(
        element.find_text("FinInstnId/BICFI", "FinInstnId/BIC"),
        element.find_text("FinInstnId/LEI"),
        element.find_text(
            "FinInstnId/ClrSysMmbId/ClrSysId/Cd", "FinInstnId/ClrSysMmbId/ClrSysId/Prtry"
        ),
        element.find_text("FinInstnId/ClrSysMmbId/MmbId"),
        element.find_text("FinInstnId/Nm"),
    )


def _find_payment_agent(payment: Element, message: Element, tag: str) -> values.Agent | None:
    return build_agent(payment.find(tag) or message.find_in_group_header(tag))


def build_party(element: Element | None) -> values.Party | None:
    """Build a `Party` from a party element, or return None if it is absent."""
    if element is None:
        return None
    id_elements = [element.find(f"Id/{kind}") for kind in ("OrgId", "PrvtId")]
    return values.Party(
        element.find_text("Nm"),
        element.find_text("Id/OrgId/AnyBIC", "Id/OrgId/BICOrBEI"),
        element.find_text("Id/OrgId/LEI"),
        tuple(
            _require_text(other_id, "Id")
            for id_element in id_elements
            if id_element
            for other_id in id_element.find_all("Othr")
        ),
        element.find_text("PstlAdr/TwnNm"),
        element.find_text("PstlAdr/Ctry"),
        _build_birth(element.find("Id/PrvtId/DtAndPlcOfBirth")),
    )


def _build_birth(element: Element | None) -> values.Birth | None:
    if element is None:
        return None
    birth_date = _require(_find_date(element, "BirthDt"))
    return values.Birth(
        birth_date, _require_text(element, "CityOfBirth"), _require_text(element, "CtryOfBirth")
    )


def _build_party_or_agent(element: Element | None) -> values.Agent | values.Party:
    choice = _require(element)
    return build_party(choice.find("Pty")) or _require(build_agent(choice.find("Agt")))


def _build_account(element: Element | None) -> values.Account | None:
    if element is None:
        return None
    return values.Account(
        element.find_text("Id/IBAN"),
        element.find_text("Id/Othr/Id"),
        element.find_text("Ccy"),
        element.find_text("Prxy/Id"),
    )


def _build_remittance(element: Element | None) -> values.Remittance:
    if element is None:
        return values.Remittance((), (), ())
    parts = list(element.find_all("Strd"))
    references = (part.find_text("CdtrRefInf/Ref") for part in parts)
    documents = (
        invoice.find_text("Nb") for part in parts for invoice in part.find_all("RfrdDocInf")
    )
    return values.Remittance(
        tuple(text.text for text in element.find_all("Ustrd")),
        tuple(reference for reference in references if reference is not None),
        tuple(document for document in documents if document is not None),
        tuple(_serialize_structured_remittance(part) for part in parts),
    )


def _serialize_structured_remittance(part: Element) -> str:
    """Return structured remittance information (`Strd`) as canonical XML in the 2019 schema
    version.
    """
    writer = CanonicalWriter()
    _write_element(part, writer)
    text = writer.to_bytes().decode()
    return convert_from_2009(text) if part.namespace.endswith(PAIN_001_2009) else text


def _write_element(element: Element, writer: CanonicalWriter) -> None:
    writer.start(element.tag, None, [("Ccy", element.currency)] if element.currency else ())
    writer.text(element.text)
    for child in element.children:
        _write_element(child, writer)
    writer.end(element.tag)


def _build_payment_ids(element: Element) -> values.PaymentIds:
    return values.PaymentIds(
        *(element.find_text(f"PmtId/{tag}") for tag in ("InstrId", "EndToEndId", "TxId", "UETR"))
    )


def _find_code(element: Element, tag: str) -> str | None:
    return element.find_text(f"{tag}/Cd", f"{tag}/Prtry")


def _build_reasons(element: Element, tag: str) -> tuple[values.Reason, ...]:
    return tuple(
        values.Reason(
            _find_code(reason, "Rsn"), tuple(text.text for text in reason.find_all("AddtlInf"))
        )
        for reason in element.find_all(tag)
    )


def _find_original_group(payment: Element, message: Element) -> Element | None:
    """Return the element that identifies the original message for all payments in this message.

    Returns None unless there is exactly one such element. It precedes the payments, so only the
    first children are searched. A full search would get slower with each payment.
    """
    preceding = takewhile(lambda child: child.tag != payment.tag, message.children[:3])
    groups = [child for child in preceding if child.tag in ("OrgnlGrpInf", "OrgnlGrpInfAndSts")]
    return groups[0] if len(groups) == 1 else None


def _build_original(element: Element, message: Element) -> values.Original:
    id_tags = ("OrgnlInstrId", "OrgnlEndToEndId", "OrgnlTxId", "OrgnlUETR")
    group = element.find("OrgnlGrpInf") or _find_original_group(element, message)
    return values.Original(
        None if group is None else group.find_text("OrgnlMsgId"),
        None if group is None else group.find_text("OrgnlMsgNmId"),
        values.PaymentIds(*(element.find_text(tag) for tag in id_tags)),
        _find_amount(element, "OrgnlIntrBkSttlmAmt")
        or _find_amount(element, "OrgnlTxRef/IntrBkSttlmAmt"),
        _find_date(element, "OrgnlIntrBkSttlmDt")
        or _find_date(element, "OrgnlTxRef/IntrBkSttlmDt"),
    )


def header(element: Element) -> values.Header:
    """Build a `Header` from an AppHdr element."""

    def build_endpoint(tag: str) -> values.Agent | None:
        organization = build_party(element.find(f"{tag}/OrgId"))
        if organization is None:
            return build_agent(element.find(f"{tag}/FIId"))
        return values.Agent(organization.bic, organization.lei, None, None, organization.name)

    return values.Header(
        build_endpoint("Fr"),
        build_endpoint("To"),
        _require_text(element, "BizMsgIdr"),
        _require_text(element, "MsgDefIdr"),
        element.find_text("BizSvc"),
        _require_text(element, "CreDt"),
        element.find_text("CpyDplct"),
        element.find_text("PssblDplct") == "true",
        element.namespace.rpartition(":")[2],
    )


def _build_customer_transfer(payment: Element, message: Element) -> values.CustomerTransfer:
    return values.CustomerTransfer(
        message_id=_require_text(message, "GrpHdr/MsgId"),
        created=_require_text(message, "GrpHdr/CreDtTm"),
        settlement_method=_require_text(message, "GrpHdr/SttlmInf/SttlmMtd"),
        ids=_build_payment_ids(payment),
        amount=_require(_find_amount(payment, "IntrBkSttlmAmt")),
        settlement_date=_require_payment_date(payment, message, "IntrBkSttlmDt"),
        priority=payment.find_text("SttlmPrty"),
        charge_bearer=_require_text(payment, "ChrgBr"),
        instructing=_require(_find_payment_agent(payment, message, "InstgAgt")),
        instructed=_require(_find_payment_agent(payment, message, "InstdAgt")),
        debtor=_require(build_party(payment.find("Dbtr"))),
        debtor_account=_build_account(payment.find("DbtrAcct")),
        debtor_agent=_require(build_agent(payment.find("DbtrAgt"))),
        creditor_agent=_require(build_agent(payment.find("CdtrAgt"))),
        creditor=_require(build_party(payment.find("Cdtr"))),
        creditor_account=_build_account(payment.find("CdtrAcct")),
        purpose=_find_code(payment, "Purp"),
        remittance=_build_remittance(payment.find("RmtInf")),
        from_time=payment.find_text("SttlmTmReq/FrTm"),
        reject_time=payment.find_text("SttlmTmReq/RjctTm"),
        till_time=payment.find_text("SttlmTmReq/TillTm"),
    )


def _build_bank_transfer(payment: Element, message: Element) -> values.BankTransfer:
    underlying = payment.find("UndrlygCstmrCdtTrf")
    return values.BankTransfer(
        message_id=_require_text(message, "GrpHdr/MsgId"),
        created=_require_text(message, "GrpHdr/CreDtTm"),
        settlement_method=_require_text(message, "GrpHdr/SttlmInf/SttlmMtd"),
        ids=_build_payment_ids(payment),
        amount=_require(_find_amount(payment, "IntrBkSttlmAmt")),
        settlement_date=_require_payment_date(payment, message, "IntrBkSttlmDt"),
        priority=payment.find_text("SttlmPrty"),
        instructing=_require(_find_payment_agent(payment, message, "InstgAgt")),
        instructed=_require(_find_payment_agent(payment, message, "InstdAgt")),
        debtor=_require(build_agent(payment.find("Dbtr"))),
        debtor_account=_build_account(payment.find("DbtrAcct")),
        debtor_agent=build_agent(payment.find("DbtrAgt")),
        creditor_agent=build_agent(payment.find("CdtrAgt")),
        creditor=_require(build_agent(payment.find("Cdtr"))),
        creditor_account=_build_account(payment.find("CdtrAcct")),
        purpose=_find_code(payment, "Purp"),
        remittance=_build_remittance(payment.find("RmtInf")),
        covers=None if underlying is None else _build_underlying(underlying),
        from_time=payment.find_text("SttlmTmReq/FrTm"),
        reject_time=payment.find_text("SttlmTmReq/RjctTm"),
        till_time=payment.find_text("SttlmTmReq/TillTm"),
    )


def _build_underlying(element: Element) -> values.Underlying:
    return values.Underlying(
        _require(build_party(element.find("Dbtr"))),
        _build_account(element.find("DbtrAcct")),
        _require(build_agent(element.find("DbtrAgt"))),
        _require(build_agent(element.find("CdtrAgt"))),
        _require(build_party(element.find("Cdtr"))),
        _build_account(element.find("CdtrAcct")),
        _build_remittance(element.find("RmtInf")),
        _find_amount(element, "InstdAmt"),
    )


def _build_return(payment: Element, message: Element) -> values.Return:
    group = _find_original_group(payment, message)
    return values.Return(
        message_id=_require_text(message, "GrpHdr/MsgId"),
        created=_require_text(message, "GrpHdr/CreDtTm"),
        settlement_method=_require_text(message, "GrpHdr/SttlmInf/SttlmMtd"),
        return_id=payment.find_text("RtrId"),
        original=_build_original(payment, message),
        amount=_require(_find_amount(payment, "RtrdIntrBkSttlmAmt")),
        settlement_date=_require_payment_date(payment, message, "IntrBkSttlmDt"),
        instructing=_require(_find_payment_agent(payment, message, "InstgAgt")),
        instructed=_require(_find_payment_agent(payment, message, "InstdAgt")),
        reasons=_build_reasons(payment, "RtrRsnInf")
        or (() if group is None else _build_reasons(group, "RtrRsnInf")),
        priority=payment.find_text("SttlmPrty"),
    )


def _build_payment_status(payment: Element, message: Element) -> values.PaymentStatus:
    return values.PaymentStatus(
        _build_original(payment, message),
        payment.find_text("TxSts"),
        _build_reasons(payment, "StsRsnInf"),
        _find_payment_agent(payment, message, "InstgAgt"),
        _find_payment_agent(payment, message, "InstdAgt"),
    )


def _build_requested_payment(payment: Element, message: Element) -> values.AskedPayment:
    return values.AskedPayment(
        payment.find_text("StsReqId"),
        _build_original(payment, message),
        _find_payment_agent(payment, message, "InstgAgt"),
        _find_payment_agent(payment, message, "InstdAgt"),
    )


def _build_requested_report(report: Element, _: Element) -> values.AskedReport:
    return values.AskedReport(
        report.find_text("Id"),
        _require_text(report, "ReqdMsgNmId"),
        _build_account(report.find("Acct")),
        _build_party_or_agent(report.find("AcctOwnr")),
        build_agent(report.find("AcctSvcr")),
        _find_date(report, "RptgPrd/FrToDt/FrDt"),
        _find_date(report, "RptgPrd/FrToDt/ToDt"),
    )


def _build_order(order: Element, _: Element) -> values.Order:
    amount = _require(_find_amount(order, "Amt/InstdAmt") or _find_amount(order, "Amt/EqvtAmt/Amt"))
    return values.Order(
        _build_payment_ids(order),
        amount,
        order.find_text("Amt/EqvtAmt/CcyOfTrf") or amount.currency,
        build_agent(order.find("CdtrAgt")),
        build_party(order.find("Cdtr")),
        _build_account(order.find("CdtrAcct")),
        _find_code(order, "Purp"),
        _build_remittance(order.find("RmtInf")),
        build_agent(order.find("IntrmyAgt1")),
    )


def _get_child_values(element: Element, tag: str, value_type: type[_T]) -> tuple[_T, ...]:
    """Return the values that were built for the children with this tag."""
    child_values = tuple(child.value for child in element.find_all(tag))
    invariant(
        all(isinstance(value, value_type) for value in child_values),
        "a child element has no value of the expected type",
        tag=tag,
    )
    return child_values  # type: ignore[return-value]  # the line above has checked each


def build_batch(batch: Element, _: Element | None = None) -> values.Batch:
    """Build a `Batch` from a pain.001's payment information block (`PmtInf`).

    Credit transfers that were already split off during streaming are not included.
    """
    return values.Batch(
        _require_text(batch, "PmtInfId"),
        _require_text(batch, "ReqdExctnDt/Dt", "ReqdExctnDt/DtTm", "ReqdExctnDt"),
        _require(build_party(batch.find("Dbtr"))),
        _require(_build_account(batch.find("DbtrAcct"))),
        _require(build_agent(batch.find("DbtrAgt"))),
        _get_child_values(batch, "CdtTrfTxInf", values.Order),
    )


def _build_group_status(group: Element) -> values.GroupStatus:
    return values.GroupStatus(
        _require_text(group, "OrgnlMsgId"),
        _require_text(group, "OrgnlMsgNmId"),
        group.find_text("GrpSts"),
        _build_reasons(group, "StsRsnInf"),
    )


def _build_status_report(message: Element, _: Element) -> values.StatusReport:
    return values.StatusReport(
        _require_text(message, "GrpHdr/MsgId"),
        _require_text(message, "GrpHdr/CreDtTm"),
        tuple(_build_group_status(group) for group in message.find_all("OrgnlGrpInfAndSts")),
        _get_child_values(message, "TxInfAndSts", values.PaymentStatus),
    )


def _build_case(element: Element | None, tag: str = "Case") -> values.Case | None:
    case = None if element is None else element.find(tag)
    return (
        None
        if case is None
        else values.Case(_require_text(case, "Id"), _build_party_or_agent(case.find("Cretr")))
    )


def _build_recalled_payment(payment: Element, message: Element) -> values.RecalledPayment:
    return values.RecalledPayment(
        payment.find_text("CxlId"),
        _build_original(payment, message),
        _build_reasons(payment, "CxlRsnInf"),
        _build_case(payment),
    )


def _iter_recalled_payments(
    part: Element, case: values.Case | None
) -> Iterator[values.RecalledPayment]:
    """Yield the payments that a recall asks to cancel from one original message.

    A payment without its own original message id or investigation case inherits it from the
    enclosing elements.
    """
    group = part.find("OrgnlGrpInfAndCxl")
    case = _build_case(group) or case
    for payment in _get_child_values(part, "TxInf", values.RecalledPayment):
        if payment.case is None:
            payment = replace(payment, case=case)
        if group is not None and payment.original.message_id is None:
            original = replace(
                payment.original,
                message_id=_require_text(group, "OrgnlMsgId"),
                message_name=_require_text(group, "OrgnlMsgNmId"),
            )
            payment = replace(payment, original=original)
        yield payment


def _build_recall(message: Element, _: Element) -> values.Recall:
    case = _build_case(message)
    return values.Recall(
        _require_text(message, "Assgnmt/Id"),
        _require_text(message, "Assgnmt/CreDtTm"),
        _build_party_or_agent(message.find("Assgnmt/Assgnr")),
        _build_party_or_agent(message.find("Assgnmt/Assgne")),
        message.find_text("Case/Id"),
        tuple(
            payment
            for part in message.find_all("Undrlyg")
            for payment in _iter_recalled_payments(part, case)
        ),
    )


def _build_resolved_payment(payment: Element, message: Element) -> values.ResolvedPayment:
    return values.ResolvedPayment(
        _build_original(payment, message),
        payment.find_text("TxCxlSts"),
        _build_reasons(payment, "CxlStsRsnInf"),
        _build_case(payment, "RslvdCase"),
    )


def _build_recall_resolution(message: Element, _: Element) -> values.RecallResolution:
    status, case = message.find_text("Sts/Conf"), _build_case(message, "RslvdCase")
    return values.RecallResolution(
        _require_text(message, "Assgnmt/Id"),
        _require_text(message, "Assgnmt/CreDtTm"),
        _build_party_or_agent(message.find("Assgnmt/Assgnr")),
        _build_party_or_agent(message.find("Assgnmt/Assgne")),
        tuple(
            replace(payment, status=payment.status or status, case=payment.case or case)
            for part in message.find_all("CxlDtls")
            for payment in _get_child_values(part, "TxInfAndSts", values.ResolvedPayment)
        ),
    )


def _build_status_request(message: Element, _: Element) -> values.StatusRequest:
    return values.StatusRequest(
        _require_text(message, "GrpHdr/MsgId"),
        _require_text(message, "GrpHdr/CreDtTm"),
        _get_child_values(message, "TxInf", values.AskedPayment),
    )


def _build_report_request(message: Element, _: Element) -> values.ReportRequest:
    return values.ReportRequest(
        _require_text(message, "GrpHdr/MsgId"),
        _require_text(message, "GrpHdr/CreDtTm"),
        _get_child_values(message, "RptgReq", values.AskedReport),
    )


def _build_business_day_request(message: Element, _: Element) -> values.BusinessDayRequest:
    query = message.find("BizDayInfQryDef/Crit/NewCrit")
    criteria = tuple(
        values.BusinessDayCriteria(
            _find_date(search, "SysDt"),
            tuple(currency.text for currency in search.find_all("SysCcy")),
        )
        for search in (() if query is None else query.find_all("SchCrit"))
    )
    created = message.find_text("MsgHdr/CreDtTm") or ""
    return values.BusinessDayRequest(_require_text(message, "MsgHdr/MsgId"), created, criteria)


def build_initiation(message: Element, _: Element | None = None) -> values.Initiation:
    """Build an `Initiation` from a pain.001 element.

    Batches that were already split off during streaming are not included.
    """
    return values.Initiation(
        _require_text(message, "GrpHdr/MsgId"),
        _require_text(message, "GrpHdr/CreDtTm"),
        _require(build_party(message.find("GrpHdr/InitgPty"))),
        _get_child_values(message, "PmtInf", values.Batch),
    )


PART_BUILDERS: Final[dict[str, Callable[[Element, Element], object]]] = {
    "CustomerPayment": _build_customer_transfer,
    "BankPayment": _build_bank_transfer,
    "ReturnedPayment": _build_return,
    "PaymentStatus": _build_payment_status,
    "RecalledPayment": _build_recalled_payment,
    "ResolvedPayment": _build_resolved_payment,
    "AskedPayment": _build_requested_payment,
    "AskedReport": _build_requested_report,
    "Order": _build_order,
    "Batch": build_batch,
}
"""Groups that are converted to values as soon as they end, so that a file's elements are never all
in memory.
"""

MESSAGE_BUILDERS: Final[dict[str, Callable[[Element, Element], values.Content]]] = {
    "CustomerTransfer": lambda message, _: _get_child_values(
        message, "CdtTrfTxInf", values.CustomerTransfer
    )[0],
    "BankTransfer": lambda message, _: _get_child_values(
        message, "CdtTrfTxInf", values.BankTransfer
    )[0],
    "Return": lambda message, _: _get_child_values(message, "TxInf", values.Return)[0],
    "StatusReport": _build_status_report,
    "Recall": _build_recall,
    "Resolution": _build_recall_resolution,
    "StatusRequest": _build_status_request,
    "ReportRequest": _build_report_request,
    "BusinessDayRequest": _build_business_day_request,
    "Initiation": build_initiation,
}
"""The builders of whole messages, by group name in `message_definitions`."""
