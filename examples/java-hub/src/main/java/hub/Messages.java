package hub;

import com.prowidesoftware.swift.model.mx.*;
import com.prowidesoftware.swift.model.mx.dic.*;
import java.math.BigDecimal;
import java.time.LocalDate;
import java.time.OffsetDateTime;
import java.time.ZoneOffset;
import java.util.UUID;

/** Builds the hub's messages with Prowide. A received pacs.008 always has one payment. */
final class Messages {
  record Customer(String name, String town, String country, String iban, String bic) {}

  static CreditTransferTransaction39 getTransfer(MxPacs00800108 payment) {
    return payment.getFIToFICstmrCdtTrf().getCdtTrfTxInf().get(0);
  }

  static BranchAndFinancialInstitutionIdentification6 getSender(MxPacs00800108 payment) {
    var agent = getTransfer(payment).getInstgAgt();
    return agent != null ? agent : payment.getFIToFICstmrCdtTrf().getGrpHdr().getInstgAgt();
  }

  static String buildPayment(String uetr, Customer debtor, Customer creditor, BigDecimal amount) {
    var transfer =
        new CreditTransferTransaction39()
            .setPmtId(new PaymentIdentification7().setEndToEndId("NOTPROVIDED").setUETR(uetr))
            .setIntrBkSttlmAmt(new ActiveCurrencyAndAmount().setCcy("EUR").setValue(amount))
            .setIntrBkSttlmDt(LocalDate.now(ZoneOffset.UTC))
            .setChrgBr(ChargeBearerType1Code.SHAR)
            .setInstgAgt(buildAgent(debtor.bic()))
            .setInstdAgt(buildAgent(creditor.bic()))
            .setDbtr(buildParty(debtor))
            .setDbtrAcct(buildAccount(debtor))
            .setDbtrAgt(buildAgent(debtor.bic()))
            .setCdtr(buildParty(creditor))
            .setCdtrAcct(buildAccount(creditor))
            .setCdtrAgt(buildAgent(creditor.bic()));
    var header = new GroupHeader93().setMsgId(createId()).setCreDtTm(OffsetDateTime.now());
    header.setNbOfTxs("1").setSttlmInf(buildSettlement());
    var body = new FIToFICustomerCreditTransferV08().setGrpHdr(header).addCdtTrfTxInf(transfer);
    return new MxPacs00800108().setFIToFICstmrCdtTrf(body).message();
  }

  static String buildReturn(MxPacs00800108 payment, String reason) {
    var transfer = getTransfer(payment);
    var cause = new PaymentReturnReason6().setRsn(new ReturnReason5Choice().setCd(reason));
    var transaction =
        new PaymentTransaction112()
            .setRtrId(createId())
            .setOrgnlGrpInf(buildOriginalGroup(payment))
            .setOrgnlEndToEndId(transfer.getPmtId().getEndToEndId())
            .setOrgnlTxId(transfer.getPmtId().getTxId())
            .setOrgnlUETR(transfer.getPmtId().getUETR())
            .setRtrdIntrBkSttlmAmt(transfer.getIntrBkSttlmAmt())
            .setIntrBkSttlmDt(LocalDate.now(ZoneOffset.UTC))
            .setInstgAgt(buildAgent(Hub.BIC))
            .setInstdAgt(getSender(payment))
            .addRtrRsnInf(cause)
            .setOrgnlTxRef(new OriginalTransactionReference28().setDbtrAgt(transfer.getDbtrAgt()));
    var header = new GroupHeader90().setMsgId(createId()).setCreDtTm(OffsetDateTime.now());
    header.setNbOfTxs("1").setSttlmInf(buildSettlement());
    var body = new PaymentReturnV09().setGrpHdr(header).addTxInf(transaction);
    return new MxPacs00400109().setPmtRtr(body).message();
  }

  /** Accepts the offer of an instant payment, unless there is a reason to refuse it. */
  static String buildOfferResponse(MxPacs00800108 offer, String reason) {
    var transfer = getTransfer(offer);
    var status =
        new PaymentTransaction110()
            .setOrgnlGrpInf(buildOriginalGroup(offer))
            .setOrgnlTxId(transfer.getPmtId().getTxId())
            .setOrgnlUETR(transfer.getPmtId().getUETR())
            .setTxSts(reason == null ? "ACCP" : "RJCT")
            .setInstgAgt(buildAgent(Hub.BIC))
            .setInstdAgt(getSender(offer))
            .setOrgnlTxRef(new OriginalTransactionReference28().setDbtrAgt(transfer.getDbtrAgt()));
    if (reason != null) {
      var code = new StatusReason6Choice().setCd(reason);
      status.addStsRsnInf(new StatusReasonInformation12().setRsn(code));
    }
    var body = new FIToFIPaymentStatusReportV10().setGrpHdr(buildHeader()).addTxInfAndSts(status);
    return new MxPacs00200110().setFIToFIPmtStsRpt(body).message();
  }

  static String buildStatusRequest(MxPacs00800108 payment) {
    var transaction =
        new PaymentTransaction113()
            .setOrgnlGrpInf(buildOriginalGroup(payment))
            .setOrgnlUETR(getTransfer(payment).getPmtId().getUETR());
    var body = new FIToFIPaymentStatusRequestV03().setGrpHdr(buildHeader()).addTxInf(transaction);
    return new MxPacs02800103().setFIToFIPmtStsReq(body).message();
  }

  static String buildRecallRefusal(
      CaseAssignment5 request, PaymentTransaction106 recall, String reason) {
    var code = new CancellationStatusReason3Choice().setCd(reason);
    var status =
        new PaymentTransaction102()
            .setOrgnlGrpInf(recall.getOrgnlGrpInf())
            .setOrgnlTxId(recall.getOrgnlTxId())
            .setOrgnlUETR(recall.getOrgnlUETR())
            .addCxlStsRsnInf(new CancellationStatusReason4().setRsn(code))
            .setOrgnlTxRef(recall.getOrgnlTxRef());
    var assignment = new CaseAssignment5().setId(createId()).setCreDtTm(OffsetDateTime.now());
    var body =
        new ResolutionOfInvestigationV09()
            .setAssgnmt(assignment.setAssgnr(request.getAssgne()).setAssgne(request.getAssgnr()))
            .setSts(new InvestigationStatus5Choice().setConf("RJCR"))
            .addCxlDtls(new UnderlyingTransaction22().addTxInfAndSts(status));
    return new MxCamt02900109().setRsltnOfInvstgtn(body).message();
  }

  private static String createId() {
    return UUID.randomUUID().toString().replace("-", "");
  }

  private static GroupHeader91 buildHeader() {
    return new GroupHeader91().setMsgId(createId()).setCreDtTm(OffsetDateTime.now());
  }

  private static SettlementInstruction7 buildSettlement() {
    return new SettlementInstruction7().setSttlmMtd(SettlementMethod1Code.CLRG);
  }

  private static OriginalGroupInformation29 buildOriginalGroup(MxPacs00800108 payment) {
    return new OriginalGroupInformation29()
        .setOrgnlMsgId(payment.getFIToFICstmrCdtTrf().getGrpHdr().getMsgId())
        .setOrgnlMsgNmId(payment.getMxId().id());
  }

  private static BranchAndFinancialInstitutionIdentification6 buildAgent(String bic) {
    return new BranchAndFinancialInstitutionIdentification6()
        .setFinInstnId(new FinancialInstitutionIdentification18().setBICFI(bic));
  }

  private static PartyIdentification135 buildParty(Customer customer) {
    var address = new PostalAddress24().setTwnNm(customer.town()).setCtry(customer.country());
    return new PartyIdentification135().setNm(customer.name()).setPstlAdr(address);
  }

  private static CashAccount38 buildAccount(Customer customer) {
    return new CashAccount38().setId(new AccountIdentification4Choice().setIBAN(customer.iban()));
  }
}
