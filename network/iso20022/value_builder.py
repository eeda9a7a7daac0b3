"""Converts the elements of a valid message into the dataclasses in `values`."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final, TypeVar, cast

from tallystick.common.errors import invariant
from tallystick.network.iso20022 import values
from tallystick.network.iso20022.component_builder import (
    build_account,
    build_agent,
    build_original_reference,
    build_party,
    build_party_or_agent,
    build_payment_ids,
    build_reasons,
    build_remittance,
    find_amount,
    find_code,
    find_date,
    find_original_group,
    find_payment_agent,
    require,
    require_payment_date,
    require_text,
)
from tallystick.network.iso20022.structure_notation import Group
from tallystick.network.iso20022.xml_element import Element

_T = TypeVar("_T")


def build_root_value(root: Element) -> values.Header | values.Content:
    """Build the value of a valid AppHdr or Document."""
    if root.tag == "AppHdr":
        return _build_header(root)
    body = root.children[0]
    return MESSAGE_BUILDERS[cast("Group", body.content).name](body, body)


def find_reference(root: Element) -> str | None:
    """Return the message's id in an AppHdr or Document, which may be invalid."""
    if root.tag == "AppHdr":
        return root.find_text("BizMsgIdr")
    paths = "GrpHdr/MsgId", "Assgnmt/Id", "MsgHdr/MsgId"
    return root.children[0].find_text(*paths) if root.children else None


def _build_header(element: Element) -> values.Header:

    def build_endpoint(tag: str) -> values.Agent | None:
        organization = build_party(element.find(f"{tag}/OrgId"))
        if organization is None:
            return build_agent(element.find(f"{tag}/FIId"))
        return values.Agent(organization.bic, organization.lei, None, None, organization.name)

    return values.Header(
        build_endpoint("Fr"),
        build_endpoint("To"),
        require_text(element, "BizMsgIdr"),
        require_text(element, "MsgDefIdr"),
        element.find_text("BizSvc"),
        require_text(element, "CreDt"),
        element.find_text("CpyDplct"),
        element.find_text("PssblDplct") == "true",
        element.namespace.rpartition(":")[2],
    )


def _build_customer_transfer(payment: Element, message: Element) -> values.CustomerTransfer:
    return values.CustomerTransfer(
        message_id=require_text(message, "GrpHdr/MsgId"),
        created=require_text(message, "GrpHdr/CreDtTm"),
        settlement_method=require_text(message, "GrpHdr/SttlmInf/SttlmMtd"),
        ids=build_payment_ids(payment),
        amount=require(find_amount(payment, "IntrBkSttlmAmt")),
        settlement_date=require_payment_date(payment, message, "IntrBkSttlmDt"),
        priority=payment.find_text("SttlmPrty"),
        charge_bearer=require_text(payment, "ChrgBr"),
        instructing=require(find_payment_agent(payment, message, "InstgAgt")),
        instructed=find_payment_agent(payment, message, "InstdAgt")
        or require(build_agent(payment.find("IntrmyAgt1") or payment.find("CdtrAgt"))),
        debtor=require(build_party(payment.find("Dbtr"))),
        debtor_account=build_account(payment.find("DbtrAcct")),
        debtor_agent=require(build_agent(payment.find("DbtrAgt"))),
        creditor_agent=require(build_agent(payment.find("CdtrAgt"))),
        creditor=require(build_party(payment.find("Cdtr"))),
        creditor_account=build_account(payment.find("CdtrAcct")),
        purpose=find_code(payment, "Purp"),
        remittance=build_remittance(payment.find("RmtInf")),
        from_time=payment.find_text("SttlmTmReq/FrTm"),
        reject_time=payment.find_text("SttlmTmReq/RjctTm"),
        till_time=payment.find_text("SttlmTmReq/TillTm"),
    )


def _build_bank_transfer(payment: Element, message: Element) -> values.BankTransfer:
    underlying = payment.find("UndrlygCstmrCdtTrf")
    return values.BankTransfer(
        message_id=require_text(message, "GrpHdr/MsgId"),
        created=require_text(message, "GrpHdr/CreDtTm"),
        settlement_method=require_text(message, "GrpHdr/SttlmInf/SttlmMtd"),
        ids=build_payment_ids(payment),
        amount=require(find_amount(payment, "IntrBkSttlmAmt")),
        settlement_date=require_payment_date(payment, message, "IntrBkSttlmDt"),
        priority=payment.find_text("SttlmPrty"),
        instructing=require(find_payment_agent(payment, message, "InstgAgt")),
        instructed=require(find_payment_agent(payment, message, "InstdAgt")),
        debtor=require(build_agent(payment.find("Dbtr"))),
        debtor_account=build_account(payment.find("DbtrAcct")),
        debtor_agent=build_agent(payment.find("DbtrAgt")),
        creditor_agent=build_agent(payment.find("CdtrAgt")),
        creditor=require(build_agent(payment.find("Cdtr"))),
        creditor_account=build_account(payment.find("CdtrAcct")),
        purpose=find_code(payment, "Purp"),
        remittance=build_remittance(payment.find("RmtInf")),
        covers=None if underlying is None else _build_underlying_transfer(underlying),
        from_time=payment.find_text("SttlmTmReq/FrTm"),
        reject_time=payment.find_text("SttlmTmReq/RjctTm"),
        till_time=payment.find_text("SttlmTmReq/TillTm"),
    )


def _build_underlying_transfer(element: Element) -> values.Underlying:
    return values.Underlying(
        require(build_party(element.find("Dbtr"))),
        build_account(element.find("DbtrAcct")),
        require(build_agent(element.find("DbtrAgt"))),
        require(build_agent(element.find("CdtrAgt"))),
        require(build_party(element.find("Cdtr"))),
        build_account(element.find("CdtrAcct")),
        build_remittance(element.find("RmtInf")),
        find_amount(element, "InstdAmt"),
    )


def _build_return(payment: Element, message: Element) -> values.Return:
    group = find_original_group(payment, message)
    return values.Return(
        message_id=require_text(message, "GrpHdr/MsgId"),
        created=require_text(message, "GrpHdr/CreDtTm"),
        settlement_method=require_text(message, "GrpHdr/SttlmInf/SttlmMtd"),
        return_id=payment.find_text("RtrId"),
        original=build_original_reference(payment, message),
        amount=require(find_amount(payment, "RtrdIntrBkSttlmAmt")),
        settlement_date=require_payment_date(payment, message, "IntrBkSttlmDt"),
        instructing=require(find_payment_agent(payment, message, "InstgAgt")),
        instructed=require(find_payment_agent(payment, message, "InstdAgt")),
        reasons=build_reasons(payment, "RtrRsnInf")
        or (() if group is None else build_reasons(group, "RtrRsnInf")),
        priority=payment.find_text("SttlmPrty"),
    )


def _build_payment_status(payment: Element, message: Element) -> values.PaymentStatus:
    return values.PaymentStatus(
        build_original_reference(payment, message),
        payment.find_text("TxSts"),
        build_reasons(payment, "StsRsnInf"),
        find_payment_agent(payment, message, "InstgAgt"),
        find_payment_agent(payment, message, "InstdAgt"),
    )


def _build_requested_payment(payment: Element, message: Element) -> values.AskedPayment:
    original = build_original_reference(payment, message)
    instructing = find_payment_agent(payment, message, "InstgAgt")
    has_agent = original.debtor_agent or original.ids.uetr
    return values.AskedPayment(
        payment.find_text("StsReqId"),
        original if has_agent else replace(original, debtor_agent=instructing),
        instructing,
        find_payment_agent(payment, message, "InstdAgt"),
        payment.find_text("AccptncDtTm"),
        build_agent(payment.find("OrgnlTxRef/CdtrAgt")),
        has_default_agent=not has_agent,
    )


def _build_requested_report(report: Element, _: Element) -> values.AskedReport:
    return values.AskedReport(
        report.find_text("Id"),
        require_text(report, "ReqdMsgNmId"),
        build_account(report.find("Acct")),
        build_party_or_agent(report.find("AcctOwnr")),
        build_agent(report.find("AcctSvcr")),
        find_date(report, "RptgPrd/FrToDt/FrDt"),
        find_date(report, "RptgPrd/FrToDt/ToDt"),
    )


def _build_order(order: Element, _: Element) -> values.Order:
    amount = require(find_amount(order, "Amt/InstdAmt") or find_amount(order, "Amt/EqvtAmt/Amt"))
    return values.Order(
        build_payment_ids(order),
        amount,
        order.find_text("Amt/EqvtAmt/CcyOfTrf") or amount.currency,
        build_agent(order.find("CdtrAgt")),
        build_party(order.find("Cdtr")),
        build_account(order.find("CdtrAcct")),
        find_code(order, "Purp"),
        build_remittance(order.find("RmtInf")),
        build_agent(order.find("IntrmyAgt1")),
    )


def _get_child_values(element: Element, tag: str, value_type: type[_T]) -> tuple[_T, ...]:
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
        require_text(batch, "PmtInfId"),
        require_text(batch, "ReqdExctnDt/Dt", "ReqdExctnDt/DtTm", "ReqdExctnDt"),
        require(build_party(batch.find("Dbtr"))),
        require(build_account(batch.find("DbtrAcct"))),
        require(build_agent(batch.find("DbtrAgt"))),
        _get_child_values(batch, "CdtTrfTxInf", values.Order),
    )


def _build_group_status(group: Element) -> values.GroupStatus:
    return values.GroupStatus(
        require_text(group, "OrgnlMsgId"),
        require_text(group, "OrgnlMsgNmId"),
        group.find_text("GrpSts"),
        build_reasons(group, "StsRsnInf"),
    )


def _build_status_report(message: Element, _: Element) -> values.StatusReport:
    return values.StatusReport(
        require_text(message, "GrpHdr/MsgId"),
        require_text(message, "GrpHdr/CreDtTm"),
        tuple(_build_group_status(group) for group in message.find_all("OrgnlGrpInfAndSts")),
        _get_child_values(message, "TxInfAndSts", values.PaymentStatus),
    )


def _build_case(element: Element | None, tag: str = "Case") -> values.Case | None:
    case = None if element is None else element.find(tag)
    return (
        None
        if case is None
        else values.Case(require_text(case, "Id"), build_party_or_agent(case.find("Cretr")))
    )


def _build_recalled_payment(payment: Element, message: Element) -> values.RecalledPayment:
    return values.RecalledPayment(
        payment.find_text("CxlId"),
        build_original_reference(payment, message),
        build_reasons(payment, "CxlRsnInf"),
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
                message_id=require_text(group, "OrgnlMsgId"),
                message_name=require_text(group, "OrgnlMsgNmId"),
            )
            payment = replace(payment, original=original)
        yield payment


def _build_recall(message: Element, _: Element) -> values.Recall:
    case = _build_case(message)
    return values.Recall(
        require_text(message, "Assgnmt/Id"),
        require_text(message, "Assgnmt/CreDtTm"),
        build_party_or_agent(message.find("Assgnmt/Assgnr")),
        build_party_or_agent(message.find("Assgnmt/Assgne")),
        message.find_text("Case/Id"),
        tuple(
            payment
            for part in message.find_all("Undrlyg")
            for payment in _iter_recalled_payments(part, case)
        ),
    )


def _build_resolved_payment(payment: Element, message: Element) -> values.ResolvedPayment:
    return values.ResolvedPayment(
        build_original_reference(payment, message),
        payment.find_text("TxCxlSts"),
        build_reasons(payment, "CxlStsRsnInf"),
        _build_case(payment, "RslvdCase"),
    )


def _build_recall_resolution(message: Element, _: Element) -> values.RecallResolution:
    status = message.find_text("Sts/Conf")
    case = _build_case(message, "RslvdCase")
    return values.RecallResolution(
        require_text(message, "Assgnmt/Id"),
        require_text(message, "Assgnmt/CreDtTm"),
        build_party_or_agent(message.find("Assgnmt/Assgnr")),
        build_party_or_agent(message.find("Assgnmt/Assgne")),
        tuple(
            replace(payment, status=payment.status or status, case=payment.case or case)
            for part in message.find_all("CxlDtls")
            for payment in _get_child_values(part, "TxInfAndSts", values.ResolvedPayment)
        ),
    )


def _build_status_request(message: Element, _: Element) -> values.StatusRequest:
    payments = _get_child_values(message, "TxInf", values.AskedPayment)
    names = [group.find_text("OrgnlMsgNmId") or "" for group in message.find_all("OrgnlGrpInf")]
    # With several groups, any payment that names no message may belong to a recall's group.
    if name := next((name for name in names if name.startswith("camt")), None):
        payments = tuple(
            payment
            if payment.original.message_name
            else replace(payment, original=replace(payment.original, message_name=name))
            for payment in payments
        )
    return values.StatusRequest(
        require_text(message, "GrpHdr/MsgId"),
        require_text(message, "GrpHdr/CreDtTm"),
        payments,
    )


def _build_report_request(message: Element, _: Element) -> values.ReportRequest:
    return values.ReportRequest(
        require_text(message, "GrpHdr/MsgId"),
        require_text(message, "GrpHdr/CreDtTm"),
        _get_child_values(message, "RptgReq", values.AskedReport),
    )


def _build_business_day_request(message: Element, _: Element) -> values.BusinessDayRequest:
    query = message.find("BizDayInfQryDef/Crit/NewCrit")
    criteria = tuple(
        values.BusinessDayCriteria(
            find_date(search, "SysDt"),
            tuple(currency.text for currency in search.find_all("SysCcy")),
        )
        for search in (() if query is None else query.find_all("SchCrit"))
    )
    created = message.find_text("MsgHdr/CreDtTm") or ""
    return values.BusinessDayRequest(require_text(message, "MsgHdr/MsgId"), created, criteria)


def build_initiation(message: Element, _: Element | None = None) -> values.Initiation:
    """Build an `Initiation` from a pain.001 element.

    Batches that were already split off during streaming are not included.
    """
    return values.Initiation(
        require_text(message, "GrpHdr/MsgId"),
        require_text(message, "GrpHdr/CreDtTm"),
        require(build_party(message.find("GrpHdr/InitgPty"))),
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
