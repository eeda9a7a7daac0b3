"""Converts the components that many messages share, such as parties and accounts, into values."""

from datetime import date
from itertools import takewhile
from typing import Final, TypeVar

from tallystick.common.errors import require_present
from tallystick.network.iso20022 import values
from tallystick.network.iso20022.canonical_form import CanonicalWriter
from tallystick.network.iso20022.versions import PAIN_001_2009, convert_from_2009
from tallystick.network.iso20022.xml_element import Amount, Element

_T = TypeVar("_T")

ORIGINAL_AGENT_PATHS: Final = ("OrgnlTxRef/DbtrAgt", "OrgnlTxRef/Dbtr/Agt")
"""Where a reference to a payment names its debtor agent. A pacs.009 may have only a debtor."""

_DEFAULT_AGENT_PATHS: Final = {
    ("FIToFICstmrCdtTrf", "InstgAgt"): ("DbtrAgt",),
    ("PmtRtr", "InstgAgt"): ("RtrChain/DbtrAgt", "OrgnlTxRef/CdtrAgt"),
    ("PmtRtr", "InstdAgt"): ("RtrChain/CdtrAgt", "OrgnlTxRef/DbtrAgt"),
}
"""The banks that replace an agent which SEPA leaves to the clearing system, by message and tag."""


def require(value: _T | None) -> _T:
    """Return a value whose presence validation has already guaranteed."""
    return require_present(value, "a validated message lacks a required element")


def require_text(element: Element, *paths: str) -> str:
    return require(element.find_text(*paths))


def find_amount(element: Element, path: str) -> Amount | None:
    child = element.find(path)
    return None if child is None else child.amount


def find_date(element: Element | None, path: str) -> date | None:
    text = None if element is None else element.find_text(path)
    return None if text is None else date.fromisoformat(text[:10])


def require_payment_date(payment: Element, message: Element, tag: str) -> date:
    return require(find_date(payment, tag) or find_date(message.children[0], tag))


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


def find_payment_agent(payment: Element, message: Element, tag: str) -> values.Agent | None:
    return build_agent(find_settlement_element(payment, message, tag))


def find_settlement_element(payment: Element, message: Element, tag: str) -> Element | None:
    """Return a payment's element, that of its group header, or an agent's identifiable default."""
    if element := payment.find(tag) or message.find_in_group_header(tag):
        return element
    for agent in map(payment.find, _DEFAULT_AGENT_PATHS.get((message.tag, tag), ())):
        if agent and agent.find_text("FinInstnId/BICFI", "FinInstnId/ClrSysMmbId/MmbId"):
            return agent
    return None


def build_party(element: Element | None) -> values.Party | None:
    if element is None:
        return None
    id_elements = [element.find(f"Id/{kind}") for kind in ("OrgId", "PrvtId")]
    return values.Party(
        element.find_text("Nm"),
        element.find_text("Id/OrgId/AnyBIC", "Id/OrgId/BICOrBEI"),
        element.find_text("Id/OrgId/LEI"),
        tuple(
            require_text(other_id, "Id")
            for id_element in id_elements
            if id_element
            for other_id in id_element.find_all("Othr")
        ),
        element.find_text("PstlAdr/TwnNm"),
        element.find_text("PstlAdr/Ctry"),
        _build_birth_details(element.find("Id/PrvtId/DtAndPlcOfBirth")),
        element.find("PstlAdr/AdrLine") is not None,
    )


def _build_birth_details(element: Element | None) -> values.Birth | None:
    if element is None:
        return None
    birth_date = require(find_date(element, "BirthDt"))
    return values.Birth(
        birth_date, require_text(element, "CityOfBirth"), require_text(element, "CtryOfBirth")
    )


def build_party_or_agent(element: Element | None) -> values.Agent | values.Party:
    choice = require(element)
    return build_party(choice.find("Pty")) or require(build_agent(choice.find("Agt")))


def build_account(element: Element | None) -> values.Account | None:
    if element is None:
        return None
    return values.Account(
        element.find_text("Id/IBAN"),
        element.find_text("Id/Othr/Id"),
        element.find_text("Ccy"),
        element.find_text("Prxy/Id"),
    )


def build_remittance(element: Element | None) -> values.Remittance:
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


def build_payment_ids(element: Element) -> values.PaymentIds:
    return values.PaymentIds(
        *(element.find_text(f"PmtId/{tag}") for tag in ("InstrId", "EndToEndId", "TxId", "UETR"))
    )


def find_code(element: Element, tag: str) -> str | None:
    return element.find_text(f"{tag}/Cd", f"{tag}/Prtry")


def build_reasons(element: Element, tag: str) -> tuple[values.Reason, ...]:
    return tuple(
        values.Reason(
            find_code(reason, "Rsn"), tuple(text.text for text in reason.find_all("AddtlInf"))
        )
        for reason in element.find_all(tag)
    )


def find_original_group(payment: Element, message: Element) -> Element | None:
    """Return the element that identifies the original message for all payments in this message.

    Returns None unless there is exactly one such element. It precedes the payments, so only the
    first children are searched. A full search would get slower with each payment.
    """
    preceding = takewhile(lambda child: child.tag != payment.tag, message.children[:3])
    groups = [child for child in preceding if child.tag in ("OrgnlGrpInf", "OrgnlGrpInfAndSts")]
    return groups[0] if len(groups) == 1 else None


def build_original_reference(element: Element, message: Element) -> values.Original:
    id_tags = ("OrgnlInstrId", "OrgnlEndToEndId", "OrgnlTxId", "OrgnlUETR")
    group = element.find("OrgnlGrpInf") or find_original_group(element, message)
    return values.Original(
        None if group is None else group.find_text("OrgnlMsgId"),
        None if group is None else group.find_text("OrgnlMsgNmId"),
        values.PaymentIds(*(element.find_text(tag) for tag in id_tags)),
        find_amount(element, "OrgnlIntrBkSttlmAmt")
        or find_amount(element, "OrgnlTxRef/IntrBkSttlmAmt"),
        find_date(element, "OrgnlIntrBkSttlmDt") or find_date(element, "OrgnlTxRef/IntrBkSttlmDt"),
        build_agent(next(filter(None, map(element.find, ORIGINAL_AGENT_PATHS)), None)),
    )
