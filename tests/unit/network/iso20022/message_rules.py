"""The cross-element rules of the ISO 20022 message definitions, which no schema can express.

The rules have their published names, and cover the elements that Tallystick writes. The checks use
only lxml, so they are independent of the product's parser.
"""

from lxml import etree

PAYMENT = "FIToFICstmrCdtTrf/CdtTrfTxInf"
STATUS_REPORT = "FIToFIPmtStsRpt"
STATUS_REQUEST = "FIToFIPmtStsReq"
REPORT = "*[self::BkToCstmrAcctRpt or self::BkToCstmrStmt or self::BkToCstmrDbtCdtNtfctn]"


def _repeats_header(tag: str) -> str:
    return f"*[GrpHdr/{tag}][CdtTrfTxInf/{tag} or TxInf/{tag} or TxInfAndSts/{tag}]"


VIOLATIONS = {
    "OriginalGroupInformationAbsenceRule": (
        f"{STATUS_REPORT}[not(OrgnlGrpInfAndSts)]/TxInfAndSts[not(OrgnlGrpInf)]"
        f" | {STATUS_REQUEST}[not(OrgnlGrpInf)]/TxInf[not(OrgnlGrpInf)]"
    ),
    "OriginalGroupInformationSinglePresenceRule": (
        f"{STATUS_REPORT}[count(OrgnlGrpInfAndSts) = 1]/TxInfAndSts/OrgnlGrpInf"
        f" | {STATUS_REQUEST}[count(OrgnlGrpInf) = 1]/TxInf/OrgnlGrpInf"
    ),
    "OriginalGroupInformationRule": "PmtRtr[OrgnlGrpInf]/TxInf/OrgnlGrpInf",
    "GroupStatusRejectedRule": "*[*/GrpSts = 'RJCT']//TxSts[. != 'RJCT']",
    "GroupStatusAcceptedRule": "*[starts-with(*/GrpSts, 'AC')]//TxSts[. = 'RJCT']",
    "GroupStatusPendingRule": "*[*/GrpSts = 'PDNG']//TxSts[. = 'RJCT']",
    "StatusReasonRule": ".//StsRsnInf[Rsn/Cd = 'NARR'][not(AddtlInf)]",
    "ReturnReasonRule": ".//*[self::RtrRsnInf or self::RtrInf][Rsn/Cd = 'NARR'][not(AddtlInf)]",
    "InstructingAgentRule": _repeats_header("InstgAgt"),
    "InstructedAgentRule": _repeats_header("InstdAgt"),
    "PaymentTypeInformationRule": _repeats_header("PmtTpInf"),
    "GroupHeaderInterbankSettlementDateRule": _repeats_header("IntrBkSttlmDt"),
    "TransactionInterbankSettlementDateRule": (
        "*[GrpHdr/SttlmInf][not(GrpHdr/IntrBkSttlmDt)]"
        "/*[self::CdtTrfTxInf or self::TxInf][not(IntrBkSttlmDt)]"
    ),
    "SettlementMethodClearingRule": (
        "*/GrpHdr/SttlmInf[SttlmMtd = 'CLRG'][SttlmAcct or InstgRmbrsmntAgt or InstdRmbrsmntAgt]"
    ),
    "TransactionIdentificationPresenceRule": f"{PAYMENT}/PmtId[not(TxId or UETR)]",
    "ChargeBearerAndChargesInformationRule": f"{PAYMENT}[ChrgBr = 'CRED'][not(ChrgsInf)]",
    "ChargesInformationAndInstructedAmountRule": f"{PAYMENT}[ChrgsInf][not(InstdAmt)]",
    "InstructedAmountAndExchangeRate1Rule": (
        f"{PAYMENT}[InstdAmt/@Ccy != IntrBkSttlmAmt/@Ccy][not(XchgRate)]"
    ),
    "InstructedAmountAndExchangeRate2Rule": (
        f"{PAYMENT}[InstdAmt/@Ccy = IntrBkSttlmAmt/@Ccy][XchgRate]"
    ),
    "IntermediaryAgent2Rule": f"{PAYMENT}[IntrmyAgt2][not(IntrmyAgt1)]",
    "IntermediaryAgent3Rule": f"{PAYMENT}[IntrmyAgt3][not(IntrmyAgt2)]",
    "ChargesInformationAndReturnedInstructedAmountRule": (
        "PmtRtr/TxInf[ChrgsInf][not(RtrdInstdAmt)]"
    ),
    "PartialOrRejectedCancellationRule": (
        "RsltnOfInvstgtn[Sts/Conf = 'RJCR' or Sts/Conf = 'PECR'][not(CxlDtls)]"
    ),
    "MessageOrInterbankTransactionResolvedCaseRule": "RsltnOfInvstgtn[RslvdCase]/CxlDtls//RslvdCase",
    "MessageOrReportPaginationRule": (
        f"{REPORT}[GrpHdr/MsgPgntn]/*[RptPgntn or StmtPgntn or NtfctnPgntn]"
    ),
    "DomainOrProprietaryRule": f"{REPORT}//BkTxCd[not(Domn or Prtry)]",
    "StatusAndBookingDateRule": f"{REPORT}//Ntry[Sts/Cd = 'PDNG'][BookgDt]",
    # The external code set reserves this status for a settled payment that has had ACWP.
    "BLCK": ".//TxSts[. = 'BLCK']",
}
"""For each rule, an XPath from `Document` that selects the elements which break it."""

_XPATHS = {name: etree.XPath(path) for name, path in VIOLATIONS.items()}


def list_broken_rules(content: bytes | str) -> list[str]:
    """Return the names of the rules that the documents in a file break."""
    root = etree.fromstring(content.encode() if isinstance(content, str) else content)
    for element in root.iter(etree.Element):
        element.tag = etree.QName(element).localname
    documents = list(root.iter("Document"))
    return [name for name, select in _XPATHS.items() if any(map(select, documents))]
