"""The structure of the supported messages, written in the notation of `structure_notation`.

These are the 2019 versions of ISO 20022, which CBPR+, Fedwire and FedNow share. Operators who have
the published schemas can also validate against those (`xsd_validation`).
"""

from typing import Final

from tallystick.network.iso20022.structure_notation import Group, compile_groups

_PEOPLE: Final = """
Agent = FinInstnId:Institution BrnchId?:Branch
Institution = BICFI?:bic ClrSysMmbId?:ClearingMember LEI?:lei Nm?:140 PstlAdr?:Address Othr?:Number
ClearingMember = ClrSysId?:code5 MmbId:35
Branch = Id?:35 LEI?:lei Nm?:140 PstlAdr?:Address
Number = Id:35 SchmeNm?:code4 Issr?:35
Party = Nm?:140 PstlAdr?:Address Id?:Identity CtryOfRes?:country CtctDtls?:Contact
Identity | OrgId:Organisation PrvtId:Person
Organisation = AnyBIC?:bic LEI?:lei Othr*:Number
Person = DtAndPlcOfBirth?:Birth Othr*:Number
Birth = BirthDt:date PrvcOfBirth?:35 CityOfBirth:35 CtryOfBirth:country
PartyOrAgent | Pty:Party Agt:Agent
Address = AdrTp?:AddressType Dept?:70 SubDept?:70 StrtNm?:70 BldgNb?:16 BldgNm?:35 Flr?:70 PstBx?:16 Room?:70 PstCd?:16 TwnNm?:35 TwnLctnNm?:35 DstrctNm?:35 CtrySubDvsn?:35 Ctry?:country AdrLine*7:70
AddressType | Cd:/ADDR/PBOX/HOME/BIZZ/MLTO/DLVY Prtry:AddressKind
AddressKind = Id:alnum4 Issr:35 SchmeNm?:35
NamedAddress = Nm:140 Adr:Address
Contact = NmPrfx?:/DOCT/MADM/MISS/MIST/MIKS Nm?:140 PhneNb?:phone MobNb?:phone FaxNb?:phone EmailAdr?:2048 EmailPurp?:35 JobTitl?:35 Rspnsblty?:35 Dept?:70 Othr*:Channel PrefrdMtd?:/LETT/MAIL/PHON/FAXX/CELL
Channel = ChanlTp:4 Id?:128
Account = Id:AccountId Tp?:code4 Ccy?:currency Nm?:70 Prxy?:Alias
AccountId | IBAN:iban Othr:AccountNumber
AccountNumber = Id:34 SchmeNm?:code4 Issr?:35
Alias = Tp?:code4 Id:2048
"""

_PAYING: Final = """
PaymentType = InstrPrty?:/HIGH/NORM ClrChanl?:/RTGS/RTNS/MPNS/BOOK SvcLvl*:code4 LclInstrm?:code35 CtgyPurp?:code4
Settlement = SttlmMtd:/INDA/INGA/COVE/CLRG SttlmAcct?:Account ClrSys?:code3 InstgRmbrsmntAgt?:Agent InstgRmbrsmntAgtAcct?:Account InstdRmbrsmntAgt?:Agent InstdRmbrsmntAgtAcct?:Account ThrdRmbrsmntAgt?:Agent ThrdRmbrsmntAgtAcct?:Account
SettledAt = DbtDtTm?:moment CdtDtTm?:moment
SettleBy = CLSTm?:time TillTm?:time FrTm?:time RjctTm?:time
PaymentId = InstrId?:id EndToEndId:id TxId?:id UETR?:uetr ClrSysRef?:35
Charge = Amt:amount_told Agt:Agent
ForCreditorAgent = Cd?:/CHQB/HOLD/PHOB/TELB InstrInf?:140
ForNextAgent = Cd?:/PHOA/TELA InstrInf?:140
DayOrMoment | Dt:date DtTm:moment
SomeAmount | InstdAmt:amount_told EqvtAmt:Equivalent
Equivalent = Amt:amount_told CcyOfTrf:currency
Authorisation | Cd:/AUTH/FDET/FSUM/ILEV Prtry:128
Extension = PlcAndNm?:350 Envlp:free
"""

_REMITTANCE: Final = """
Remittance = Ustrd*:140 Strd*:Structured
Structured = RfrdDocInf*:Invoice RfrdDocAmt?:InvoiceAmounts CdtrRefInf?:Reference Invcr?:Party Invcee?:Party TaxRmt?:TaxPaid GrnshmtRmt?:Garnishment AddtlRmtInf*3:140
Invoice = Tp?:InvoiceType Nb?:35 RltdDt?:date LineDtls*:InvoiceLine
InvoiceType = CdOrPrtry:InvoiceCode Issr?:35
InvoiceCode | Cd:/MSIN/CNFA/DNFA/CINV/CREN/DEBN/HIRI/SBIN/CMCN/SOAC/DISP/BOLD/VCHR/AROI/TSUT/PUOR Prtry:35
InvoiceLine = Id+:LineId Desc?:2048 Amt?:InvoiceAmounts
LineId = Tp?:Typed Nb?:35 RltdDt?:date
Typed = CdOrPrtry:code4 Issr?:35
InvoiceAmounts = DuePyblAmt?:amount_told DscntApldAmt*:TypedAmount CdtNoteAmt?:amount_told TaxAmt*:TypedAmount AdjstmntAmtAndRsn*:Adjustment RmtdAmt?:amount_told
TypedAmount = Tp?:code4 Amt:amount_told
Adjustment = Amt:amount_told CdtDbtInd?:/CRDT/DBIT Rsn?:4 AddtlInf?:140
Reference = Tp?:ReferenceType Ref?:35
ReferenceType = CdOrPrtry:ReferenceCode Issr?:35
ReferenceCode | Cd:/RADM/RPIN/FXDR/DISP/PUOR/SCOR Prtry:35
Garnishment = Tp:Typed Grnshee?:Party GrnshmtAdmstr?:Party RefNb?:140 Dt?:date RmtdAmt?:amount_told FmlyMdclInsrncInd?:yes MplyeeTermntnInd?:yes
TaxDue = Cdtr?:TaxOffice Dbtr?:TaxPayer AdmstnZone?:35 RefNb?:140 Mtd?:35 TtlTaxblBaseAmt?:amount_told TtlTaxAmt?:amount_told Dt?:date SeqNb?:whole Rcrd*:TaxRecord
TaxPaid = Cdtr?:TaxOffice Dbtr?:TaxPayer UltmtDbtr?:TaxPayer AdmstnZone?:35 RefNb?:140 Mtd?:35 TtlTaxblBaseAmt?:amount_told TtlTaxAmt?:amount_told Dt?:date SeqNb?:whole Rcrd*:TaxRecord
TaxOffice = TaxId?:35 RegnId?:35 TaxTp?:35
TaxPayer = TaxId?:35 RegnId?:35 TaxTp?:35 Authstn?:TaxOfficer
TaxOfficer = Titl?:35 Nm?:140
TaxRecord = Tp?:35 Ctgy?:35 CtgyDtls?:35 DbtrSts?:35 CertId?:35 FrmsCd?:35 Prd?:TaxPeriod TaxAmt?:TaxAmounts AddtlInf?:140
TaxPeriod = Yr?:date Tp?:/MM01/MM02/MM03/MM04/MM05/MM06/MM07/MM08/MM09/MM10/MM11/MM12/QTR1/QTR2/QTR3/QTR4/HLF1/HLF2 FrToDt?:Days
Days = FrDt:date ToDt:date
TaxAmounts = Rate?:rate TaxblBaseAmt?:amount_told TtlAmt?:amount_told Dtls*:TaxDetail
TaxDetail = Prd?:TaxPeriod Amt:amount_told
RemittancePlace = RmtId?:35 RmtLctnDtls*:RemittanceSent
RemittanceSent = Mtd:/FAXI/EDIC/URID/EMAL/POST/SMSM ElctrncAdr?:2048 PstlAdr?:NamedAddress
Reporting = DbtCdtRptgInd?:/CRED/DEBT/BOTH Authrty?:Authority Dtls*:ReportingDetail
Authority = Nm?:140 Ctry?:country
ReportingDetail = Tp?:35 Dt?:date Ctry?:country Cd?:10 Amt?:amount_told Inf*:35
"""

_HEADERS: Final = """
Header02 = CharSet?:any_text Fr:Side To:Side BizMsgIdr:35 MsgDefIdr:35 BizSvc?:35 MktPrctc?:Practice CreDt:moment BizPrcgDt?:moment CpyDplct?:/CODU/COPY/DUPL PssblDplct?:yes Prty?:any_text Sgntr?:free Rltd*:EarlierHeader02
Header03 = CharSet?:any_text Fr:Side To:Side BizMsgIdr:35 MsgDefIdr:35 BizSvc?:35 MktPrctc?:Practice CreDt:moment BizPrcgDt?:moment CpyDplct?:/CODU/COPY/DUPL PssblDplct?:yes Prty?:any_text Sgntr?:free Rltd*:EarlierHeader03
EarlierHeader02 = CharSet?:any_text Fr:Side To:Side BizMsgIdr:35 MsgDefIdr:35 BizSvc?:35 CreDt:moment CpyDplct?:/CODU/COPY/DUPL PssblDplct?:yes Prty?:any_text Sgntr?:free
EarlierHeader03 = CharSet?:any_text Fr:Side To:Side BizMsgIdr:35 MsgDefIdr:35 BizSvc?:35 MktPrctc?:Practice CreDt:moment BizPrcgDt?:moment CpyDplct?:/CODU/COPY/DUPL PssblDplct?:yes Prty?:any_text Sgntr?:free
Side | OrgId:Party FIId:Agent
Practice = Regy:350 Id:2048
"""

_TRANSFERS: Final = """
Pacs008 = FIToFICstmrCdtTrf:CustomerTransfer
CustomerTransfer = GrpHdr:TransferHeader CdtTrfTxInf+:CustomerPayment SplmtryData*:Extension
TransferHeader = MsgId:id CreDtTm:moment BtchBookg?:yes NbOfTxs:count CtrlSum?:decimal TtlIntrBkSttlmAmt?:amount IntrBkSttlmDt?:date SttlmInf:Settlement PmtTpInf?:PaymentType InstgAgt?:Agent InstdAgt?:Agent
CustomerPayment = PmtId:PaymentId PmtTpInf?:PaymentType IntrBkSttlmAmt:amount IntrBkSttlmDt?:date SttlmPrty?:/URGT/HIGH/NORM SttlmTmIndctn?:SettledAt SttlmTmReq?:SettleBy AccptncDtTm?:moment PoolgAdjstmntDt?:date InstdAmt?:amount_told XchgRate?:rate ChrgBr:/DEBT/CRED/SHAR/SLEV ChrgsInf*:Charge &PrvsInstgAgt InstgAgt?:Agent InstdAgt?:Agent &IntrmyAgt UltmtDbtr?:Party InitgPty?:Party Dbtr:Party DbtrAcct?:Account DbtrAgt:Agent DbtrAgtAcct?:Account CdtrAgt:Agent CdtrAgtAcct?:Account Cdtr:Party CdtrAcct?:Account UltmtCdtr?:Party InstrForCdtrAgt*:ForCreditorAgent InstrForNxtAgt*:ForNextAgent Purp?:code4 RgltryRptg*10:Reporting Tax?:TaxDue RltdRmtInf*10:RemittancePlace RmtInf?:Remittance SplmtryData*:Extension
Pacs009 = FICdtTrf:BankTransfer
BankTransfer = GrpHdr:TransferHeader CdtTrfTxInf+:BankPayment SplmtryData*:Extension
BankPayment = PmtId:PaymentId PmtTpInf?:PaymentType IntrBkSttlmAmt:amount IntrBkSttlmDt?:date SttlmPrty?:/URGT/HIGH/NORM SttlmTmIndctn?:SettledAt SttlmTmReq?:SettleBy &PrvsInstgAgt InstgAgt?:Agent InstdAgt?:Agent &IntrmyAgt UltmtDbtr?:Agent Dbtr:Agent DbtrAcct?:Account DbtrAgt?:Agent DbtrAgtAcct?:Account CdtrAgt?:Agent CdtrAgtAcct?:Account Cdtr:Agent CdtrAcct?:Account UltmtCdtr?:Agent InstrForCdtrAgt*:ForCreditorBank InstrForNxtAgt*:ForNextAgent Purp?:code4 RmtInf?:BankRemittance UndrlygCstmrCdtTrf?:Underlying SplmtryData*:Extension
ForCreditorBank = Cd?:/PHOB/TELB InstrInf?:140
BankRemittance = Ustrd*:140
Underlying = UltmtDbtr?:Party InitgPty?:Party Dbtr:Party DbtrAcct?:Account DbtrAgt:Agent DbtrAgtAcct?:Account &PrvsInstgAgt &IntrmyAgt CdtrAgt:Agent CdtrAgtAcct?:Account Cdtr:Party CdtrAcct?:Account UltmtCdtr?:Party InstrForCdtrAgt*:ForCreditorAgent InstrForNxtAgt*:ForNextAgent Tax?:TaxDue RmtInf?:Remittance InstdAmt?:amount_told
Pain001 = CstmrCdtTrfInitn:Initiation
Initiation = GrpHdr:InitiationHeader PmtInf+:Batch SplmtryData*:Extension
InitiationHeader = MsgId:id CreDtTm:moment Authstn*2:Authorisation NbOfTxs:count CtrlSum?:decimal InitgPty:Party FwdgAgt?:Agent
Batch = PmtInfId:id PmtMtd:/CHK/TRF/TRA BtchBookg?:yes NbOfTxs?:count CtrlSum?:decimal PmtTpInf?:OrderType ReqdExctnDt:DayOrMoment PoolgAdjstmntDt?:date Dbtr:Party DbtrAcct:Account DbtrAgt:Agent DbtrAgtAcct?:Account InstrForDbtrAgt?:140 UltmtDbtr?:Party ChrgBr?:/DEBT/CRED/SHAR/SLEV ChrgsAcct?:Account ChrgsAcctAgt?:Agent CdtTrfTxInf+:Order
OrderType = InstrPrty?:/HIGH/NORM SvcLvl*:code4 LclInstrm?:code35 CtgyPurp?:code4
OrderId = InstrId?:id EndToEndId:id UETR?:uetr
Order = PmtId:OrderId PmtTpInf?:OrderType Amt:SomeAmount XchgRateInf?:ExchangeRate ChrgBr?:/DEBT/CRED/SHAR/SLEV ChqInstr?:Cheque UltmtDbtr?:Party &IntrmyAgt CdtrAgt?:Agent CdtrAgtAcct?:Account Cdtr?:Party CdtrAcct?:Account UltmtCdtr?:Party InstrForCdtrAgt*:ForCreditorAgent InstrForDbtrAgt?:140 Purp?:code4 RgltryRptg*10:Reporting Tax?:TaxDue RltdRmtInf*10:RemittancePlace RmtInf?:Remittance SplmtryData*:Extension
ExchangeRate = UnitCcy?:currency XchgRate?:rate RateTp?:/SPOT/SALE/AGRD CtrctId?:35
Cheque = ChqTp?:/CCHQ/CCCH/BCHQ/DRFT/ELDR ChqNb?:35 ChqFr?:NamedAddress DlvryMtd?:ChequeDelivery DlvrTo?:NamedAddress InstrPrty?:/HIGH/NORM ChqMtrtyDt?:date FrmsCd?:35 MemoFld*2:35 RgnlClrZone?:35 PrtLctn?:35 Sgntr*5:70
ChequeDelivery | Cd:/MLDB/MLCD/MLFA/CRDB/CRCD/CRFA/PUDB/PUCD/PUFA/RGDB/RGCD/RGFA Prtry:35
"""

_ABOUT_TRANSFERS: Final = """
Original = OrgnlMsgId:35 OrgnlMsgNmId:35 OrgnlCreDtTm?:moment
OriginalPayment = IntrBkSttlmAmt?:amount_told Amt?:SomeAmount IntrBkSttlmDt?:date ReqdColltnDt?:date ReqdExctnDt?:DayOrMoment CdtrSchmeId?:Party SttlmInf?:Settlement PmtTpInf?:OriginalType PmtMtd?:/CHK/TRF/DD/TRA MndtRltdInf?:Mandate RmtInf?:Remittance UltmtDbtr?:PartyOrAgent Dbtr?:PartyOrAgent DbtrAcct?:Account DbtrAgt?:Agent DbtrAgtAcct?:Account CdtrAgt?:Agent CdtrAgtAcct?:Account Cdtr?:PartyOrAgent CdtrAcct?:Account UltmtCdtr?:PartyOrAgent Purp?:code4
OriginalType = InstrPrty?:/HIGH/NORM ClrChanl?:/RTGS/RTNS/MPNS/BOOK SvcLvl*:code4 LclInstrm?:code35 SeqTp?:/FRST/RCUR/FNAL/OOFF/RPRE CtgyPurp?:code4
Mandate = MndtId?:35 DtOfSgntr?:date AmdmntInd?:yes AmdmntInfDtls?:Amendment ElctrncSgntr?:1025 FrstColltnDt?:date FnlColltnDt?:date Frqcy?:Frequency Rsn?:MandateReason TrckgDays?:digits2
Amendment = OrgnlMndtId?:35 OrgnlCdtrSchmeId?:Party OrgnlCdtrAgt?:Agent OrgnlCdtrAgtAcct?:Account OrgnlDbtr?:Party OrgnlDbtrAcct?:Account OrgnlDbtrAgt?:Agent OrgnlDbtrAgtAcct?:Account OrgnlFnlColltnDt?:date OrgnlFrqcy?:Frequency OrgnlRsn?:MandateReason OrgnlTrckgDays?:digits2
MandateReason | Cd:4 Prtry:70
Frequency | Tp:/YEAR/MNTH/QURT/MIAN/WEEK/DAIL/ADHO/INDA/FRTN Prd:FrequencyPeriod PtInTm:FrequencyPoint
FrequencyPeriod = Tp:/YEAR/MNTH/QURT/MIAN/WEEK/DAIL/ADHO/INDA/FRTN CntPerPrd:decimal
FrequencyPoint = Tp:/YEAR/MNTH/QURT/MIAN/WEEK/DAIL/ADHO/INDA/FRTN PtInTm:digits2
Reason = Orgtr?:Party Rsn?:code4 AddtlInf*:105
StatusHeader = MsgId:id CreDtTm:moment InstgAgt?:Agent InstdAgt?:Agent
Pacs002 = FIToFIPmtStsRpt:StatusReport
StatusReport = GrpHdr:StatusHeader OrgnlGrpInfAndSts*:GroupStatus TxInfAndSts*:PaymentStatus SplmtryData*:Extension
GroupStatus = OrgnlMsgId:35 OrgnlMsgNmId:35 OrgnlCreDtTm?:moment OrgnlNbOfTxs?:count OrgnlCtrlSum?:decimal GrpSts?:4 StsRsnInf*:Reason NbOfTxsPerSts*:StatusCount
StatusCount = DtldNbOfTxs:count DtldSts:4 DtldCtrlSum?:decimal
PaymentStatus = StsId?:35 OrgnlGrpInf?:Original OrgnlInstrId?:35 OrgnlEndToEndId?:35 OrgnlTxId?:35 OrgnlUETR?:uetr TxSts?:4 StsRsnInf*:Reason ChrgsInf*:Charge AccptncDtTm?:moment FctvIntrBkSttlmDt?:DayOrMoment AcctSvcrRef?:35 ClrSysRef?:35 InstgAgt?:Agent InstdAgt?:Agent OrgnlTxRef?:OriginalPayment SplmtryData*:Extension
Pacs004 = PmtRtr:Return
Return = GrpHdr:ReturnHeader OrgnlGrpInf?:ReturnedGroup TxInf*:ReturnedPayment SplmtryData*:Extension
ReturnHeader = MsgId:id CreDtTm:moment Authstn*2:Authorisation BtchBookg?:yes NbOfTxs:count CtrlSum?:decimal GrpRtr?:yes TtlRtrdIntrBkSttlmAmt?:amount IntrBkSttlmDt?:date SttlmInf:Settlement InstgAgt?:Agent InstdAgt?:Agent
ReturnedGroup = OrgnlMsgId:35 OrgnlMsgNmId:35 OrgnlCreDtTm?:moment RtrRsnInf*:Reason
ReturnedPayment = RtrId?:id OrgnlGrpInf?:Original OrgnlInstrId?:35 OrgnlEndToEndId?:35 OrgnlTxId?:35 OrgnlUETR?:uetr OrgnlClrSysRef?:35 OrgnlIntrBkSttlmAmt?:amount_told OrgnlIntrBkSttlmDt?:date RtrdIntrBkSttlmAmt:amount IntrBkSttlmDt?:date SttlmPrty?:/URGT/HIGH/NORM SttlmTmIndctn?:SettledAt RtrdInstdAmt?:amount_told XchgRate?:rate CompstnAmt?:amount_told ChrgBr?:/DEBT/CRED/SHAR/SLEV ChrgsInf*:Charge ClrSysRef?:35 InstgAgt?:Agent InstdAgt?:Agent RtrChain?:ReturnChain RtrRsnInf*:Reason OrgnlTxRef?:OriginalPayment SplmtryData*:Extension
ReturnChain = UltmtDbtr?:PartyOrAgent Dbtr:PartyOrAgent InitgPty?:PartyOrAgent DbtrAgt?:Agent PrvsInstgAgt1?:Agent PrvsInstgAgt2?:Agent PrvsInstgAgt3?:Agent IntrmyAgt1?:Agent IntrmyAgt2?:Agent IntrmyAgt3?:Agent CdtrAgt?:Agent Cdtr:PartyOrAgent UltmtCdtr?:PartyOrAgent
Camt056 = FIToFIPmtCxlReq:Recall
Recall = Assgnmt:Assignment Case?:Case CtrlData?:Control Undrlyg+:Recalled SplmtryData*:Extension
Assignment = Id:35 Assgnr:PartyOrAgent Assgne:PartyOrAgent CreDtTm:moment
Case = Id:35 Cretr:PartyOrAgent ReopCaseIndctn?:yes
Control = NbOfTxs:count CtrlSum?:decimal
Recalled = OrgnlGrpInfAndCxl?:RecalledGroup TxInf*:RecalledPayment
RecalledGroup = GrpCxlId?:35 Case?:Case OrgnlMsgId:35 OrgnlMsgNmId:35 OrgnlCreDtTm?:moment NbOfTxs?:count CtrlSum?:decimal GrpCxl?:yes CxlRsnInf*:Reason
RecalledPayment = CxlId?:35 Case?:Case OrgnlGrpInf?:Original OrgnlInstrId?:35 OrgnlEndToEndId?:35 OrgnlTxId?:35 OrgnlUETR?:uetr OrgnlClrSysRef?:35 OrgnlIntrBkSttlmAmt?:amount_told OrgnlIntrBkSttlmDt?:date Assgnr?:Agent Assgne?:Agent CxlRsnInf*:Reason OrgnlTxRef?:OriginalPayment SplmtryData*:Extension
Pacs028 = FIToFIPmtStsReq:StatusRequest
StatusRequest = GrpHdr:StatusHeader OrgnlGrpInf*:AskedGroup TxInf*:AskedPayment SplmtryData*:Extension
AskedGroup = OrgnlMsgId:35 OrgnlMsgNmId:35 OrgnlCreDtTm?:moment OrgnlNbOfTxs?:count OrgnlCtrlSum?:decimal
AskedPayment = StsReqId?:35 OrgnlGrpInf?:Original OrgnlInstrId?:35 OrgnlEndToEndId?:35 OrgnlTxId?:35 OrgnlUETR?:uetr AccptncDtTm?:moment ClrSysRef?:35 InstgAgt?:Agent InstdAgt?:Agent OrgnlTxRef?:OriginalPayment SplmtryData*:Extension
Camt060 = AcctRptgReq:ReportRequest
ReportRequest = GrpHdr:ReportHeader RptgReq+:AskedReport SplmtryData*:Extension
ReportHeader = MsgId:id CreDtTm:moment MsgSndr?:PartyOrAgent
AskedReport = Id?:35 ReqdMsgNmId:35 Acct?:Account AcctOwnr:PartyOrAgent AcctSvcr?:Agent RptgPrd?:ReportPeriod RptgSeq?:ReportSequence ReqdTxTp?:EntryType ReqdBalTp*:BalanceType
ReportPeriod = FrToDt:FromDay FrToTm?:FromTime Tp:/ALLL/CHNG/MODF
FromDay = FrDt:date ToDt?:date
FromTime = FrTm:time ToTm?:time
ReportSequence | FrSeq:35 ToSeq:35 FrToSeq+:SequenceRange EQSeq+:35 NEQSeq+:35
SequenceRange = FrSeq:35 ToSeq:35
EntryType = Sts:code4 CdtDbtInd:/CRDT/DBIT FlrLmt*:Floor
Floor = Amt:amount_told CdtDbtInd:/CRED/DEBT/BOTH
BalanceType = CdOrPrtry:code4 SubTp?:code4
"""

_RESOLUTION: Final = """
Camt029 = RsltnOfInvstgtn:Resolution
Resolution = Assgnmt:Assignment RslvdCase?:Case Sts:InvestigationStatus CxlDtls*:Cancellation ModDtls?:Modification ClmNonRctDtls?:NonReceipt StmtDtls?:StatementCorrection CrrctnTx?:Correction RsltnRltdInf?:ResolutionData SplmtryData*:Extension
InvestigationStatus | Conf:4 RjctdMod+:code4 DplctOf:Case AssgnmtCxlConf:yes
Cancellation = OrgnlGrpInfAndSts?:ResolvedGroup OrgnlPmtInfAndSts*:ResolvedBatch TxInfAndSts*:ResolvedPayment
ResolvedGroup = OrgnlGrpCxlId?:35 RslvdCase?:Case OrgnlMsgId:35 OrgnlMsgNmId:35 OrgnlCreDtTm?:moment OrgnlNbOfTxs?:count OrgnlCtrlSum?:decimal GrpCxlSts?:/PACR/RJCR/ACCR/PDCR CxlStsRsnInf*:Reason NbOfTxsPerCxlSts*:GroupCount
GroupCount = DtldNbOfTxs:count DtldSts:/ACTC/RJCT/PDNG/ACCP/ACSP/ACSC/ACCR/ACWC DtldCtrlSum?:decimal
ResolvedBatch = OrgnlPmtInfCxlId?:35 RslvdCase?:Case OrgnlPmtInfId:35 OrgnlGrpInf?:Original OrgnlNbOfTxs?:count OrgnlCtrlSum?:decimal PmtInfCxlSts?:/PACR/RJCR/ACCR/PDCR CxlStsRsnInf*:Reason NbOfTxsPerCxlSts*:BatchCount TxInfAndSts*:ResolvedOrder
BatchCount = DtldNbOfTxs:count DtldSts:/RJCR/ACCR/PDCR DtldCtrlSum?:decimal
ResolvedOrder = CxlStsId?:35 RslvdCase?:Case OrgnlInstrId?:35 OrgnlEndToEndId?:35 UETR?:uetr TxCxlSts?:/RJCR/ACCR/PDCR CxlStsRsnInf*:Reason OrgnlInstdAmt?:amount_told OrgnlReqdExctnDt?:DayOrMoment OrgnlReqdColltnDt?:date OrgnlTxRef?:OriginalPayment
ResolvedPayment = CxlStsId?:35 RslvdCase?:Case OrgnlGrpInf?:Original OrgnlInstrId?:35 OrgnlEndToEndId?:35 OrgnlTxId?:35 OrgnlClrSysRef?:35 OrgnlUETR?:uetr TxCxlSts?:/RJCR/ACCR/PDCR CxlStsRsnInf*:Reason RsltnRltdInf?:ResolutionData OrgnlIntrBkSttlmAmt?:amount_told OrgnlIntrBkSttlmDt?:date Assgnr?:PartyOrAgent Assgne?:PartyOrAgent OrgnlTxRef?:OriginalPayment
ResolutionData = EndToEndId?:35 TxId?:35 UETR?:uetr IntrBkSttlmAmt?:amount_told IntrBkSttlmDt?:date ClrChanl?:/RTGS/RTNS/MPNS/BOOK Compstn?:Compensation Chrgs*:Charge
Compensation = Amt:amount DbtrAgt:Agent CdtrAgt:Agent Rsn:code4
Modification = ModStsId?:35 RslvdCase?:Case OrgnlGrpInf:Original OrgnlPmtInfId?:35 OrgnlInstrId?:35 OrgnlEndToEndId?:35 OrgnlTxId?:35 OrgnlClrSysRef?:35 OrgnlUETR?:uetr ModStsRsnInf*:Reason RsltnRltdInf?:ResolutionData OrgnlIntrBkSttlmAmt?:amount_told OrgnlIntrBkSttlmDt?:date Assgnr?:PartyOrAgent Assgne?:PartyOrAgent OrgnlTxRef?:OriginalPayment
NonReceipt | Accptd:NonReceiptAccepted Rjctd:code4
NonReceiptAccepted = DtPrcd:date OrgnlNxtAgt?:Agent
StatementCorrection = OrgnlGrpInf?:Original OrgnlStmtId?:35 UETR?:uetr AcctSvcrRef?:35 CrrctdAmt?:amount_told Chrgs*:Charges Purp?:code4
Charges = TtlChrgsAndTaxAmt?:amount_told Rcrd*:ChargeRecord
ChargeRecord = Amt:amount_told CdtDbtInd?:/CRDT/DBIT ChrgInclInd?:yes Tp?:ChargeType Rate?:rate Br?:/DEBT/CRED/SHAR/SLEV Agt?:Agent Tax?:ChargeTax
ChargeType | Cd:4 Prtry:ChargeKind
ChargeKind = Id:35 Issr?:35
ChargeTax = Id?:35 Rate?:rate Amt?:amount_told
Correction | Initn:CorrectiveOrder IntrBk:CorrectivePayment
CorrectiveHeader = MsgId:35 MsgNmId:35 CreDtTm?:moment
CorrectiveOrder = GrpHdr?:CorrectiveHeader PmtInfId?:35 InstrId?:35 EndToEndId?:35 UETR?:uetr InstdAmt:amount_told ReqdExctnDt?:DayOrMoment ReqdColltnDt?:date
CorrectivePayment = GrpHdr?:CorrectiveHeader InstrId?:35 EndToEndId?:35 TxId?:35 UETR?:uetr IntrBkSttlmAmt:amount_told IntrBkSttlmDt:date
"""

_BUSINESS_DAY: Final = """
Camt018 = GetBizDayInf:BusinessDayRequest
BusinessDayRequest = MsgHdr:QueryHeader BizDayInfQryDef?:DayQuery SplmtryData*:Extension
QueryHeader = MsgId:35 CreDtTm?:moment ReqTp?:QueryKind
QueryKind | PmtCtrl:4 Enqry:4 Prtry:ProprietaryCode
ProprietaryCode = Id:35 SchmeNm?:35 Issr?:35
DayQuery = QryTp?:/ALLL/CHNG/MODF/DELD Crit?:DayCriteriaChoice
DayCriteriaChoice | QryNm:35 NewCrit:DayCriteria
DayCriteria = NewQryNm?:35 SchCrit*:DaySearch RtrCrit?:DayFields
DaySearch = SysDt?:date SysId*:SystemId SysCcy*:currency EvtTp?:DayEvent ClsrPrd?:ClosurePeriod
SystemId | MktInfrstrctrId:code3 Ctry:country
DayEvent | Cd:/LVCO/LVCC/LVRT/EUSU/STSU/LWSU/EUCO/FIRE/STDY/LTNC/CRCO/RECC/LTGC/LTDC/CUSC/IBKC/SYSC/SSSC/REOP/PCOT/NPCT/ESTF Prtry:ProprietaryCode
ClosurePeriod | FrDtTm:moment ToDtTm:moment DtTmRg:ClosureRange
ClosureRange = FrDtTm:moment ToDtTm:moment
DayFields = SysDtInd?:yes SysStsInd?:yes SysCcyInd?:yes ClsrPrdInd?:yes EvtInd?:yes SsnPrdInd?:yes EvtTpInd?:yes
"""

_PACS_004_10: Final = """
ReturnChain = UltmtDbtr?:PartyOrAgent Dbtr:PartyOrAgent DbtrAcct?:Account InitgPty?:PartyOrAgent DbtrAgt?:Agent DbtrAgtAcct?:Account &PrvsInstgAgt &IntrmyAgt CdtrAgt?:Agent CdtrAgtAcct?:Account Cdtr:PartyOrAgent CdtrAcct?:Account UltmtCdtr?:PartyOrAgent
OriginalPayment = IntrBkSttlmAmt?:amount_told Amt?:SomeAmount IntrBkSttlmDt?:date ReqdColltnDt?:date ReqdExctnDt?:DayOrMoment CdtrSchmeId?:Party SttlmInf?:Settlement PmtTpInf?:OriginalType PmtMtd?:/CHK/TRF/DD/TRA MndtRltdInf?:AnyMandate RmtInf?:Remittance UltmtDbtr?:PartyOrAgent Dbtr?:PartyOrAgent DbtrAcct?:Account DbtrAgt?:Agent DbtrAgtAcct?:Account CdtrAgt?:Agent CdtrAgtAcct?:Account Cdtr?:PartyOrAgent CdtrAcct?:Account UltmtCdtr?:PartyOrAgent Purp?:code4 UndrlygCstmrCdtTrf?:Underlying
ForCreditorAgent = Cd?:4 InstrInf?:140
AnyMandate | DrctDbtMndt?:Mandate CdtTrfMndt?:TransferMandate
TransferMandate = MndtId?:35 Tp?:MandateType DtOfSgntr?:date DtOfVrfctn?:moment ElctrncSgntr?:binary FrstPmtDt?:date FnlPmtDt?:date Frqcy?:Frequency Rsn?:MandateReason
MandateType = SvcLvl?:code4 LclInstrm?:code35 CtgyPurp?:code4 Clssfctn?:MandateClass
MandateClass | Cd:/FIXE/USGB/VARI Prtry:35
"""
"""The groups in which pacs.004.001.10, which Fedwire uses, differs from version 09."""

_PAIN_001_03: Final = """
Institution = BIC?:bic_2009 ClrSysMmbId?:ClearingMember Nm?:140 PstlAdr?:Address Othr?:Number
Branch = Id?:35 Nm?:140 PstlAdr?:Address
Organisation = BICOrBEI?:bic_2009 Othr*:Number
Address = AdrTp?:/ADDR/PBOX/HOME/BIZZ/MLTO/DLVY Dept?:70 SubDept?:70 StrtNm?:70 BldgNb?:16 PstCd?:16 TwnNm?:35 CtrySubDvsn?:35 Ctry?:country AdrLine*7:70
Contact = NmPrfx?:/DOCT/MIST/MISS/MADM Nm?:140 PhneNb?:phone MobNb?:phone FaxNb?:phone EmailAdr?:2048 Othr?:35
Account = Id:AccountId Tp?:AccountType Ccy?:currency Nm?:70
AccountType | Cd:/CASH/CHAR/COMM/TAXE/CISH/TRAS/SACC/CACC/SVGS/ONDP/MGLD/NREX/MOMA/LOAN/SLRY/ODFT Prtry:35
Structured = RfrdDocInf*:Invoice RfrdDocAmt?:InvoiceAmounts CdtrRefInf?:Reference Invcr?:Party Invcee?:Party AddtlRmtInf*3:140
Invoice = Tp?:InvoiceType Nb?:35 RltdDt?:date
InvoiceCode | Cd:/MSIN/CNFA/DNFA/CINV/CREN/DEBN/HIRI/SBIN/CMCN/SOAC/DISP/BOLD/VCHR/AROI/TSUT Prtry:35
InvoiceAmounts = DuePyblAmt?:amount_told DscntApldAmt?:amount_told CdtNoteAmt?:amount_told TaxAmt?:amount_told AdjstmntAmtAndRsn*:Adjustment RmtdAmt?:amount_told
TaxDue = Cdtr?:TaxOffice Dbtr?:TaxPayer AdmstnZn?:35 RefNb?:140 Mtd?:35 TtlTaxblBaseAmt?:amount_told TtlTaxAmt?:amount_told Dt?:date SeqNb?:whole Rcrd*:TaxRecord
RemittancePlace = RmtId?:35 RmtLctnMtd?:/FAXI/EDIC/URID/EMAL/POST/SMSM RmtLctnElctrncAdr?:2048 RmtLctnPstlAdr?:NamedAddress
Initiation = GrpHdr:InitiationHeader PmtInf+:Batch
InitiationHeader = MsgId:35 CreDtTm:moment Authstn*2:Authorisation NbOfTxs:count CtrlSum?:decimal InitgPty:Party FwdgAgt?:Agent
Batch = PmtInfId:35 PmtMtd:/CHK/TRF/TRA BtchBookg?:yes NbOfTxs?:count CtrlSum?:decimal PmtTpInf?:OrderType ReqdExctnDt:date PoolgAdjstmntDt?:date Dbtr:Party DbtrAcct:Account DbtrAgt:Agent DbtrAgtAcct?:Account UltmtDbtr?:Party ChrgBr?:/DEBT/CRED/SHAR/SLEV ChrgsAcct?:Account ChrgsAcctAgt?:Agent CdtTrfTxInf+:Order
OrderType = InstrPrty?:/HIGH/NORM SvcLvl?:code4 LclInstrm?:code35 CtgyPurp?:code4
OrderId = InstrId?:id EndToEndId:id
Order = PmtId:OrderId PmtTpInf?:OrderType Amt:SomeAmount XchgRateInf?:ExchangeRate ChrgBr?:/DEBT/CRED/SHAR/SLEV ChqInstr?:Cheque UltmtDbtr?:Party &IntrmyAgt CdtrAgt?:Agent CdtrAgtAcct?:Account Cdtr?:Party CdtrAcct?:Account UltmtCdtr?:Party InstrForCdtrAgt*:ForCreditorAgent InstrForDbtrAgt?:140 Purp?:code4 RgltryRptg*10:Reporting Tax?:TaxDue RltdRmtInf*10:RemittancePlace RmtInf?:Remittance
ExchangeRate = XchgRate?:rate RateTp?:/SPOT/SALE/AGRD CtrctId?:35
Cheque = ChqTp?:/CCHQ/CCCH/BCHQ/DRFT/ELDR ChqNb?:35 ChqFr?:NamedAddress DlvryMtd?:ChequeDelivery DlvrTo?:NamedAddress InstrPrty?:/HIGH/NORM ChqMtrtyDt?:date FrmsCd?:35 MemoFld*2:35 RgnlClrZone?:35 PrtLctn?:35
"""
"""The groups in which pain.001.001.03, which most SEPA software writes, differs from version 09."""

_HEAD_001_01: Final = """
Header02 = CharSet?:any_text Fr:Side To:Side BizMsgIdr:35 MsgDefIdr:35 BizSvc?:35 CreDt:moment CpyDplct?:/CODU/COPY/DUPL PssblDplct?:yes Prty?:any_text Sgntr?:free Rltd?:EarlierHeader02
Institution = BICFI?:bic_2009 ClrSysMmbId?:ClearingMember Nm?:140 PstlAdr?:Address Othr?:Number
Organisation = AnyBIC?:bic_2009 Othr*:Number
"""
"""The groups in which head.001.001.01, which T2 uses, differs from version 02. Its addresses,
branches and contacts are those of pain.001.001.03.
"""

_HEAD_001_04: Final = """
Address = AdrTp?:AddressType CareOf?:140 Dept?:70 SubDept?:70 StrtNm?:140 BldgNb?:16 BldgNm?:140 Flr?:70 UnitNb?:16 PstBx?:16 Room?:70 PstCd?:16 TwnNm?:140 TwnLctnNm?:140 DstrctNm?:140 CtrySubDvsn?:35 Ctry?:country AdrLine*7:70
Contact = NmPrfx?:/DOCT/MADM/MISS/MIST/MIKS Nm?:140 PhneNb?:phone MobNb?:phone FaxNb?:phone URLAdr?:2048 EmailAdr?:256 EmailPurp?:35 JobTitl?:35 Rspnsblty?:35 Dept?:70 Othr*:Channel PrefrdMtd?:/MAIL/FAXX/LETT/CELL/ONLI/PHON
Organisation = AnyBIC?:bic LEI?:lei Othr*:LongNumber
Person = DtAndPlcOfBirth?:Birth Othr*:LongNumber
LongNumber = Id:256 SchmeNm?:code4 Issr?:35
"""
"""The groups in which head.001.001.04 differs from version 03."""

_2019: Final = _PEOPLE, _PAYING, _REMITTANCE, _TRANSFERS, _ABOUT_TRANSFERS
_GROUPS: Final = compile_groups(*_2019, _HEADERS, _RESOLUTION, _BUSINESS_DAY)

DOCUMENTS: Final[dict[str, Group]] = {
    "pacs.002.001.10": _GROUPS["Pacs002"],
    "pacs.004.001.09": _GROUPS["Pacs004"],
    "pacs.004.001.10": compile_groups(*_2019, _PACS_004_10)["Pacs004"],
    "pacs.008.001.08": _GROUPS["Pacs008"],
    "pacs.009.001.08": _GROUPS["Pacs009"],
    "pacs.028.001.03": _GROUPS["Pacs028"],
    "camt.018.001.05": _GROUPS["Camt018"],
    "camt.029.001.09": _GROUPS["Camt029"],
    "camt.056.001.08": _GROUPS["Camt056"],
    "camt.060.001.05": _GROUPS["Camt060"],
    "pain.001.001.03": compile_groups(*_2019, _PAIN_001_03)["Pain001"],
    "pain.001.001.09": _GROUPS["Pain001"],
}
"""The content of a Document, by message name. See also `versions.BASE_VERSIONS`."""

HEADERS: Final[dict[str, Group]] = {
    "head.001.001.01": compile_groups(*_2019, _HEADERS, _PAIN_001_03, _HEAD_001_01)["Header02"],
    "head.001.001.02": _GROUPS["Header02"],
    "head.001.001.03": _GROUPS["Header03"],
    "head.001.001.04": compile_groups(_PEOPLE, _HEADERS, _HEAD_001_04)["Header03"],
}
"""The content of an AppHdr, by header version."""
