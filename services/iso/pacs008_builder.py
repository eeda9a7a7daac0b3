"""Converts a customer's order (pain.001) to the pacs.008 that is sent to the payee's bank.

Elements are copied from the order's canonical form, so all data about the payer, payee and purpose
is preserved, including fields that are not parsed into values. The output is deterministic.
"""

import re
from datetime import datetime
from html import unescape
from typing import Final

from tallystick.network.iso20022.business_rules import address_faults
from tallystick.network.iso20022.messages import Message, read
from tallystick.network.iso20022.status_writer import Writer
from tallystick.network.iso20022.values import Agent
from tallystick.network.iso20022.versions import PAIN_001_2009, converted_from_2009
from tallystick.network.iso20022.xml_writer import agent, branch, document, leaf, moment
from tallystick.services.iso.execution_dates import dates_in
from tallystick.services.iso.interbank.sender import DeliveryFailure
from tallystick.services.iso.message_ids import derived_uetr, uetr_in

NAME: Final = "pacs.008.001.08"

_TAG: Final = re.compile(r"<(/?)([A-Za-z0-9]+)[^<>]*>")
_ADDRESS: Final = re.compile(r"<PstlAdr>(?!<Nm>).*?</PstlAdr>", re.DOTALL)
_COPIED: Final = (
    "IntrmyAgt1", "IntrmyAgt1Acct", "IntrmyAgt2", "IntrmyAgt2Acct", "IntrmyAgt3", "IntrmyAgt3Acct",
    "UltmtDbtr", "InitgPty", "Dbtr", "DbtrAcct", "DbtrAgt", "DbtrAgtAcct",
    "CdtrAgt", "CdtrAgtAcct", "Cdtr", "CdtrAcct", "UltmtCdtr",
    "InstrForCdtrAgt", "Purp", "RgltryRptg", "Tax", "RltdRmtInf", "RmtInf",
)  # fmt: skip
"""The elements that are the same in both messages, in pacs.008 order."""
_PAYMENT_TYPE: Final = ("InstrPrty", "SvcLvl", "LclInstrm", "CtgyPurp")
_IDENTIFIED: Final = re.compile(r"<(?:BICFI|ClrSysMmbId)>")
_NOT_PROVIDED: Final = "<FinInstnId><Othr><Id>NOTPROVIDED</Id></Othr></FinInstnId>"

Elements = dict[str, list[str]]


def pacs008_for_order(
    order: Message,
    by: Writer,
    key: bytes,
    came: datetime,
    instructed: Agent | None = None,
    creditor_agent: Agent | None = None,
) -> Message | DeliveryFailure:
    """Return the pacs.008 for one order of a pain.001, or the reason why it cannot be built.

    Args:
        by: The payer's bank.
        key: The payment's id.
        came: When the order was received, in the network's time zone.
        instructed: The bank that is paid, if it is not the payee's bank.
        creditor_agent: The payee's bank, used if the order does not identify it.
    """
    said = _elements_of(order)
    for tag, known in (("DbtrAgt", by.agent), ("CdtrAgt", creditor_agent)):
        if not _IDENTIFIED.search("".join(said.get(tag, []))) and (written := agent(tag, known)):
            said[tag] = [written]
    said.setdefault("CdtrAgt", [branch("CdtrAgt", _NOT_PROVIDED)])
    ids = children(said["PmtId"][0])
    currency, amount = _amount(said["Amt"][0])
    header = branch(
        "GrpHdr",
        leaf("MsgId", key.hex()[-32:]),
        moment("CreDtTm", came),
        leaf("NbOfTxs", "1"),
        branch("SttlmInf", leaf("SttlmMtd", "CLRG")),
    )
    paid = branch(
        "CdtTrfTxInf",
        branch(
            "PmtId",
            *ids.get("InstrId", []),
            *ids["EndToEndId"],
            leaf("UETR", uetr_in(order) or derived_uetr(key), 36),
        ),
        *said["PmtTpInf"],
        f'<IntrBkSttlmAmt Ccy="{currency}">{amount}</IntrBkSttlmAmt>',
        leaf("IntrBkSttlmDt", _settlement_date(order, came)),
        *said.get("ChrgBr", ["<ChrgBr>SLEV</ChrgBr>"]),
        agent("InstgAgt", by.agent),
        agent("InstdAgt", instructed) or _renamed(said["CdtrAgt"][0], "InstdAgt"),
        *("".join(said.get(tag, [])) for tag in _COPIED),
    )
    text = document(NAME, branch("FIToFICstmrCdtTrf", header, paid))
    (made,) = read([text.encode()])
    if made.faults:
        return DeliveryFailure(
            "FF01", f"The order cannot be converted to a valid pacs.008: {made.faults[0]}"
        )
    return made


def _settlement_date(order: Message, came: datetime) -> str:
    """Return the day on which the order was received, or the later business date that it names."""
    requested = [said[:10] for _, said in dates_in(order) if "T" not in said]
    return max([came.date().isoformat(), *requested])


def _elements_of(order: Message) -> Elements:
    """Return an order's elements in the 2019 format. The order's values override its batch's."""
    text = order.canonical.decode()
    if order.name == PAIN_001_2009:
        text = _ADDRESS.sub(_if_valid, converted_from_2009(text))
    head = children(children(text)["CstmrCdtTrfInitn"][0])
    batch = children(head["PmtInf"][0])
    payment = children(batch["CdtTrfTxInf"][0])
    kinds = children("".join(batch.get("PmtTpInf", [])))
    kinds |= children("".join(payment.get("PmtTpInf", [])))
    kind = branch("PmtTpInf", *("".join(kinds.get(tag, [])) for tag in _PAYMENT_TYPE))
    initiator = children(head["GrpHdr"][0])["InitgPty"]
    return batch | payment | {"InitgPty": initiator, "PmtTpInf": [kind]}


def _if_valid(address: re.Match[str]) -> str:
    """Return an address, or "" if it is unstructured, which interbank messages do not allow."""
    parts = children(address[0])
    town, country, lines = (
        [unescape(_TAG.sub("", each)) for each in parts.get(tag, [])]
        for tag in ("TwnNm", "Ctry", "AdrLine")
    )
    faults = address_faults("".join(town) or None, "".join(country) or None, lines)
    return "" if any(faults) else address[0]


def children(element: str) -> dict[str, list[str]]:
    """Return the XML text of an element's direct children, grouped by name. The XML must be
    canonical.
    """
    found: dict[str, list[str]] = {}
    depth, begin = 0, 0
    for tag in _TAG.finditer(element):
        if not tag[1]:
            depth += 1
            if depth == 2:
                begin = tag.start()
            continue
        if depth == 2:
            found.setdefault(tag[2], []).append(element[begin : tag.end()])
        depth -= 1
    return found


def _amount(element: str) -> tuple[str, str]:
    """Return the currency and amount of an `Amt` element, exactly as written."""
    said = re.search(r'Ccy="([A-Z]{3})">([0-9.]+)<', element)
    return ("", "") if said is None else (said[1], said[2])


def _renamed(element: str, tag: str) -> str:
    """Return an XML element with its tag replaced by `tag`."""
    begin, end = element.index(">") + 1, element.rindex("</")
    return f"<{tag}>{element[begin:end]}</{tag}>"
