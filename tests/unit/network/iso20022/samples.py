"""A sample of each supported ISO 20022 message type, with made-up names and numbers."""

import re
from decimal import Decimal

from tallystick.network.iso20022.messages import NAMESPACE, Message, read

UETR = "3f2c8a14-7d5b-4c1e-9a60-5b8e2f7c9d01"
IBAN = "DE89370400440532013000"
DAY = "2020-12-24"
"""The due date of the sample payments. It is far in the past, so a gateway accepts them regardless
of its clock.
"""


def agent_xml(tag: str, bic: str) -> str:
    return f"<{tag}><FinInstnId><BICFI>{bic}</BICFI></FinInstnId></{tag}>"


def party_xml(tag: str, name: str, town: str = "Bonn", country: str = "DE") -> str:
    return f"<{tag}><Nm>{name}</Nm><PstlAdr><TwnNm>{town}</TwnNm><Ctry>{country}</Ctry></PstlAdr></{tag}>"


def account_xml(tag: str, iban: str = IBAN) -> str:
    return f"<{tag}><Id><IBAN>{iban}</IBAN></Id></{tag}>"


INTERBANK_AGENTS = agent_xml("InstgAgt", "BANKDEFF") + agent_xml("InstdAgt", "BANKFRPPXXX")
TRANSFER_HEADER = (
    "<GrpHdr><MsgId>M-1</MsgId><CreDtTm>2026-12-24T09:00:00Z</CreDtTm><NbOfTxs>1</NbOfTxs>"
    "<SttlmInf><SttlmMtd>INDA</SttlmMtd></SttlmInf></GrpHdr>"
)
STATUS_HEADER = "<GrpHdr><MsgId>M-1</MsgId><CreDtTm>2026-12-24T09:00:00Z</CreDtTm></GrpHdr>"
PAYMENT_FIELDS = (
    f"<PmtId><InstrId>I-1</InstrId><EndToEndId>E-1</EndToEndId><UETR>{UETR}</UETR></PmtId>"
    f'<IntrBkSttlmAmt Ccy="EUR">1250.75</IntrBkSttlmAmt><IntrBkSttlmDt>{DAY}</IntrBkSttlmDt>'
)
ORIGINAL_FIELDS = (
    "<OrgnlGrpInf><OrgnlMsgId>M-0</OrgnlMsgId><OrgnlMsgNmId>pacs.008.001.08</OrgnlMsgNmId></OrgnlGrpInf>"
    f"<OrgnlEndToEndId>E-1</OrgnlEndToEndId><OrgnlUETR>{UETR}</OrgnlUETR>"
)
CUSTOMERS = (
    party_xml("Dbtr", "Müller &amp; Söhne")
    + account_xml("DbtrAcct")
    + agent_xml("DbtrAgt", "BANKDEFF")
    + agent_xml("CdtrAgt", "BANKFRPP")
    + party_xml("Cdtr", "Boulangerie Petit", "Paris", "FR")
    + account_xml("CdtrAcct", "FR1420041010050500013M02606")
)
ORDER = (
    "<CdtTrfTxInf><PmtId><EndToEndId>E-1</EndToEndId></PmtId>"
    '<Amt><InstdAmt Ccy="EUR">20.50</InstdAmt></Amt>'
    + party_xml("Cdtr", "Anna Blau")
    + account_xml("CdtrAcct")
    + "</CdtTrfTxInf>"
)

BODIES = {
    "pacs.008.001.08": f"<FIToFICstmrCdtTrf>{TRANSFER_HEADER}<CdtTrfTxInf>{PAYMENT_FIELDS}<ChrgBr>SHAR</ChrgBr>{INTERBANK_AGENTS}{CUSTOMERS}"
    "<RmtInf><Ustrd>Invoice 2026-117</Ustrd></RmtInf></CdtTrfTxInf></FIToFICstmrCdtTrf>",
    "pacs.009.001.08": f"<FICdtTrf>{TRANSFER_HEADER}<CdtTrfTxInf>{PAYMENT_FIELDS}{INTERBANK_AGENTS}{agent_xml('Dbtr', 'BANKDEFF')}{agent_xml('Cdtr', 'BANKFRPP')}"
    f"<UndrlygCstmrCdtTrf>{CUSTOMERS}</UndrlygCstmrCdtTrf></CdtTrfTxInf></FICdtTrf>",
    "pacs.004.001.09": f"<PmtRtr>{TRANSFER_HEADER}<TxInf><RtrId>R-1</RtrId>{ORIGINAL_FIELDS}"
    f'<RtrdIntrBkSttlmAmt Ccy="EUR">1250.75</RtrdIntrBkSttlmAmt><IntrBkSttlmDt>{DAY}</IntrBkSttlmDt>'
    f"{INTERBANK_AGENTS}<RtrRsnInf><Rsn><Cd>AC04</Cd></Rsn></RtrRsnInf></TxInf></PmtRtr>",
    "pacs.002.001.10": f"<FIToFIPmtStsRpt>{STATUS_HEADER}<TxInfAndSts>{ORIGINAL_FIELDS}<TxSts>RJCT</TxSts>"
    f"<StsRsnInf><Rsn><Cd>AM04</Cd></Rsn></StsRsnInf>{INTERBANK_AGENTS}</TxInfAndSts></FIToFIPmtStsRpt>",
    "camt.056.001.08": f"<FIToFIPmtCxlReq><Assgnmt><Id>M-1</Id><Assgnr>{agent_xml('Agt', 'BANKDEFF')}</Assgnr>"
    f"<Assgne>{agent_xml('Agt', 'BANKFRPP')}</Assgne><CreDtTm>2026-12-24T09:00:00Z</CreDtTm></Assgnmt>"
    f"<Undrlyg><TxInf>{ORIGINAL_FIELDS}<CxlRsnInf><Rsn><Cd>DUPL</Cd></Rsn></CxlRsnInf></TxInf></Undrlyg></FIToFIPmtCxlReq>",
    "pacs.028.001.03": f"<FIToFIPmtStsReq>{STATUS_HEADER}<TxInf>{ORIGINAL_FIELDS}{INTERBANK_AGENTS}</TxInf></FIToFIPmtStsReq>",
    "camt.060.001.05": f"<AcctRptgReq>{STATUS_HEADER}<RptgReq><ReqdMsgNmId>camt.053.001.08</ReqdMsgNmId>{account_xml('Acct')}"
    f"<AcctOwnr>{agent_xml('Agt', 'BANKDEFF')}</AcctOwnr><RptgPrd><FrToDt><FrDt>2026-12-23</FrDt></FrToDt><Tp>ALLL</Tp></RptgPrd>"
    "</RptgReq></AcctRptgReq>",
    "pain.001.001.09": "<CstmrCdtTrfInitn><GrpHdr><MsgId>M-1</MsgId><CreDtTm>2026-12-24T09:00:00Z</CreDtTm><NbOfTxs>2</NbOfTxs>"
    f"<CtrlSum>41</CtrlSum><InitgPty><Nm>Müller</Nm></InitgPty></GrpHdr><PmtInf><PmtInfId>B-1</PmtInfId><PmtMtd>TRF</PmtMtd>"
    f"<ReqdExctnDt><Dt>{DAY}</Dt></ReqdExctnDt>{party_xml('Dbtr', 'Müller')}{account_xml('DbtrAcct')}{agent_xml('DbtrAgt', 'BANKDEFF')}"
    f"{ORDER}{ORDER}</PmtInf></CstmrCdtTrfInitn>",
    "camt.029.001.09": f"<RsltnOfInvstgtn><Assgnmt><Id>M-1</Id><Assgnr>{agent_xml('Agt', 'BANKFRPP')}</Assgnr>"
    f"<Assgne>{agent_xml('Agt', 'BANKDEFF')}</Assgne><CreDtTm>2026-12-24T09:00:00Z</CreDtTm></Assgnmt><Sts><Conf>RJCR</Conf></Sts>"
    f"<CxlDtls><TxInfAndSts>{ORIGINAL_FIELDS}<CxlStsRsnInf><Rsn><Cd>CUST</Cd></Rsn></CxlStsRsnInf></TxInfAndSts></CxlDtls></RsltnOfInvstgtn>",
    "camt.018.001.05": "<GetBizDayInf><MsgHdr><MsgId>M-1</MsgId></MsgHdr><BizDayInfQryDef><Crit><NewCrit><SchCrit>"
    "<SysCcy>EUR</SysCcy></SchCrit></NewCrit></Crit></BizDayInfQryDef></GetBizDayInf>",
}
BODIES["pacs.004.001.10"] = BODIES["pacs.004.001.09"]
BODIES["pain.001.001.03"] = (
    BODIES["pain.001.001.09"].replace("BICFI>", "BIC>").replace(f"<Dt>{DAY}</Dt>", DAY)
)
WITHOUT_SCHEMA = ("pacs.004.001.10", "pain.001.001.03")
"""Message types that have no schema in the shared vectors. The classes in pyiso20022 are generated
from their schemas.
"""

HEADER = (
    f'<AppHdr xmlns="{NAMESPACE}head.001.001.02"><Fr>{agent_xml("FIId", "BANKDEFF")}</Fr><To>{agent_xml("FIId", "BANKFRPP")}</To>'
    "<BizMsgIdr>M-1</BizMsgIdr><MsgDefIdr>NAME</MsgDefIdr><CreDt>2026-12-24T09:00:00Z</CreDt></AppHdr>"
)


def sample_document(name: str = "pacs.008.001.08") -> str:
    """Return a sample message without a header."""
    return f'<Document xmlns="{NAMESPACE}{name}">{BODIES[name]}</Document>'


def sample_with_header(name: str = "pacs.008.001.08") -> str:
    """Return a sample message with its header, in an envelope."""
    return f"<Envelope>{HEADER.replace('NAME', name)}{sample_document(name)}</Envelope>"


def parse_single_message(text: str | bytes) -> Message:
    """Parse a file that contains exactly one message and return that message."""
    [message] = read([text.encode() if isinstance(text, str) else text])
    return message


def validation_errors(text: str | bytes) -> list[str]:
    """Return the validation errors of the file's only message."""
    return [str(error) for error in parse_single_message(text).faults]


def to_sepa(text: str, transaction_id: str, uetr: str | None = None) -> str:
    """Give a sample message a `TxId`, and replace or remove its UETR."""
    for prefix in ("", "Orgnl"):
        ids = f"<{prefix}TxId>{transaction_id}</{prefix}TxId>"
        ids += f"<{prefix}UETR>{uetr}</{prefix}UETR>" if uetr else ""
        text = text.replace(f"<{prefix}UETR>{UETR}</{prefix}UETR>", ids)
    reference = f"<OrgnlTxRef>{agent_xml('DbtrAgt', 'BANKDEFFXXX')}</OrgnlTxRef>"
    for end in ("</TxInf>", "</TxInfAndSts>"):
        text = text.replace(end, reference + end)
    return text


def to_batch(*texts: str) -> str:
    """Return one pacs.008 with the payments of these, and the totals that SEPA requires."""
    payments = [re.search("<CdtTrfTxInf>.*</CdtTrfTxInf>", text, re.DOTALL)[0] for text in texts]
    total = sum(Decimal(re.search('<IntrBkSttlmAmt Ccy="EUR">([^<]*)', text)[1]) for text in texts)
    totals = f'<CtrlSum>{total}</CtrlSum><TtlIntrBkSttlmAmt Ccy="EUR">{total}</TtlIntrBkSttlmAmt>'
    batch = texts[0].replace(payments[0], "".join(payments))
    return batch.replace("<NbOfTxs>1</NbOfTxs>", f"<NbOfTxs>{len(texts)}</NbOfTxs>{totals}")
