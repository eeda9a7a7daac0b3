"""Instant payments, and the messages with which a payment hub answers them."""

import re
from datetime import UTC, datetime

from tests.unit.network.iso20022.samples import UETR, agent_xml, sample_document

INSTANT = "<PmtTpInf><LclInstrm><Cd>INST</Cd></LclInstrm></PmtTpInf>"


def format_acceptance(time_ms):
    text = datetime.fromtimestamp(time_ms / 1_000, UTC).isoformat(timespec="milliseconds")
    return f"<AccptncDtTm>{text}</AccptncDtTm>"


def build_instant(uetr, time_ms, amount="1250.75"):
    text = sample_document().replace(UETR, uetr).replace("1250.75", amount)
    text = text.replace("</PmtId>", f"</PmtId>{INSTANT}")
    return text.replace("<ChrgBr>", f"{format_acceptance(time_ms)}<ChrgBr>") if time_ms else text


def build_answer(uetr, status="ACCP", reason=""):
    text = sample_document("pacs.002.001.10").replace(UETR, uetr).replace("RJCT", status)
    return text.replace("AM04", reason) if reason else re.sub("<StsRsnInf>.*</StsRsnInf>", "", text)


def build_investigation(uetr, time_ms, debtor="BANKDEFF", creditor="BANKFRPP"):
    text = sample_document("pacs.028.001.03").replace(UETR, uetr)
    text = text.replace("</OrgnlUETR>", f"</OrgnlUETR>{format_acceptance(time_ms)}")
    agents = agent_xml("DbtrAgt", debtor) + agent_xml("CdtrAgt", creditor)
    return text.replace("</TxInf>", f"<OrgnlTxRef>{agents}</OrgnlTxRef></TxInf>")


def summarize(document):
    """Return a status with its reason code, or `offer` for a payment."""
    return " ".join(re.findall(r"<(?:TxSts|Conf|Rsn><Cd|Rsn><Prtry)>(\w+)<", document)) or "offer"
