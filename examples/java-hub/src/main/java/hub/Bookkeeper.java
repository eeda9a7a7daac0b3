package hub;

import com.prowidesoftware.swift.model.mx.*;
import com.prowidesoftware.swift.model.mx.dic.*;
import hub.Messages.Customer;
import java.math.BigDecimal;
import java.sql.SQLException;
import java.util.UUID;

/** The booking rules. The caller commits the transaction. A null IBAN books to no customer. */
record Bookkeeper(Database db) {
  /** Returns the balance in cents, or null if there is no such account. */
  Long readBalance(String iban) throws SQLException {
    var rows = db.query("SELECT cents FROM accounts WHERE iban = ?", iban);
    return rows.isEmpty() ? null : Long.valueOf(rows.get(0).get("cents"));
  }

  void pay(String iban, BigDecimal amount, Customer creditor) throws SQLException {
    var cents = toCents(amount);
    var rows = db.query("SELECT * FROM accounts WHERE iban = ? AND cents >= ?", iban, cents);
    if (rows.isEmpty() || cents <= 0) {
      throw new IllegalArgumentException("the account " + iban + " cannot pay " + amount + " EUR");
    }
    var row = rows.get(0);
    var debtor = new Customer(row.get("name"), row.get("town"), row.get("country"), iban, Hub.BIC);
    var uetr = UUID.randomUUID().toString();
    enqueue("pacs.008", uetr, Messages.buildPayment(uetr, debtor, creditor, amount), iban, cents);
  }

  /** Records the first final status, and refunds only RJCT. PDNG is never final. */
  void handleStatus(MxPacs00200110 report) throws SQLException {
    var query = "SELECT rowid, * FROM outgoing WHERE type = ? AND reference = ? AND status IS NULL";
    for (var entry : report.getFIToFIPmtStsRpt().getTxInfAndSts()) {
      var group = entry.getOrgnlGrpInf();
      var isReturn = group != null && group.getOrgnlMsgNmId().startsWith("pacs.004");
      var reference = chooseReference(entry.getOrgnlUETR(), entry.getOrgnlTxId());
      for (var row : db.query(query, isReturn ? "pacs.004" : "pacs.008", reference)) {
        var status = entry.getTxSts();
        if (status.equals("RJCT")) {
          book(row.get("iban"), Long.parseLong(row.get("cents")));
        }
        if (status.equals("RJCT") || status.equals("ACSC")) {
          db.update("UPDATE outgoing SET status = ? WHERE rowid = ?", status, row.get("rowid"));
        }
      }
    }
  }

  /** Returns the code with which to refuse or return a payment, or null if it can be credited. */
  String findRefusalReason(MxPacs00800108 payment) throws SQLException {
    var transfer = Messages.getTransfer(payment);
    if (transfer.getCdtrAcct() == null || readBalance(getCreditorIban(transfer)) == null) {
      return "AC01";
    }
    return transfer.getIntrBkSttlmAmt().getCcy().equals("EUR") ? null : "AM03";
  }

  void handlePayment(MxPacs00800108 payment) throws SQLException {
    var transfer = Messages.getTransfer(payment);
    var reference = chooseReference(transfer.getPmtId().getUETR(), transfer.getPmtId().getTxId());
    var reason = findRefusalReason(payment);
    if (reason != null) {
      enqueue("pacs.004", reference, Messages.buildReturn(payment, reason), null, 0);
      return;
    }
    var sender = getBankCode(Messages.getSender(payment));
    db.update("INSERT INTO incoming VALUES (?, ?, ?)", sender, reference, payment.message());
    book(getCreditorIban(transfer), toCents(transfer.getIntrBkSttlmAmt().getValue()));
  }

  void handleReturn(MxPacs00400109 message) throws SQLException {
    var query = "SELECT iban FROM outgoing WHERE type = 'pacs.008' AND reference = ?";
    for (var entry : message.getPmtRtr().getTxInf()) {
      for (var row : db.query(query, entry.getOrgnlUETR())) {
        book(row.get("iban"), toCents(entry.getRtrdIntrBkSttlmAmt().getValue()));
      }
    }
  }

  void handleRecalls(MxCamt05600108 message) throws SQLException {
    var assignment = message.getFIToFIPmtCxlReq().getAssgnmt();
    var sender = getBankCode(assignment.getAssgnr().getAgt());
    for (var group : message.getFIToFIPmtCxlReq().getUndrlyg()) {
      for (var recall : group.getTxInf()) {
        var reference = chooseReference(recall.getOrgnlUETR(), recall.getOrgnlTxId());
        var reason = tryToReturn(sender, reference);
        if (reason != null) {
          var refusal = Messages.buildRecallRefusal(assignment, recall, reason);
          enqueue("camt.029", reference, refusal, null, 0);
        }
      }
    }
  }

  /** Sends a payment back, or gives the code for why not. A real bank asks its customer first. */
  private String tryToReturn(String sender, String reference) throws SQLException {
    var returnQuery = "SELECT 1 FROM outgoing WHERE type = 'pacs.004' AND reference = ?";
    if (!db.query(returnQuery, reference).isEmpty()) {
      return "ARDT";
    }
    var paymentQuery = "SELECT xml FROM incoming WHERE sender = ? AND reference = ?";
    var rows = db.query(paymentQuery, sender, reference);
    if (rows.isEmpty()) {
      return "NOOR";
    }
    var payment = MxPacs00800108.parse(rows.get(0).get("xml"));
    var iban = getCreditorIban(Messages.getTransfer(payment));
    var cents = toCents(Messages.getTransfer(payment).getIntrBkSttlmAmt().getValue());
    if (readBalance(iban) < cents) {
      return "AM04";
    }
    enqueue("pacs.004", reference, Messages.buildReturn(payment, "FOCR"), iban, cents);
    return null;
  }

  /** Stores a message for sending, and debits its amount. */
  private void enqueue(String type, String reference, String xml, String iban, long cents)
      throws SQLException {
    var insert = "INSERT INTO outgoing (type, reference, xml, iban, cents) VALUES (?, ?, ?, ?, ?)";
    db.update(insert, type, reference, xml, iban, cents);
    book(iban, -cents);
  }

  private void book(String iban, long cents) throws SQLException {
    db.update("UPDATE accounts SET cents = cents + ? WHERE iban = ?", cents, iban);
  }

  private static long toCents(BigDecimal amount) {
    return amount.movePointRight(2).longValueExact();
  }

  private static String chooseReference(String uetr, String transactionId) {
    return uetr != null ? uetr : transactionId;
  }

  private static String getCreditorIban(CreditTransferTransaction39 transfer) {
    return transfer.getCdtrAcct().getId().getIBAN();
  }

  private static String getBankCode(BranchAndFinancialInstitutionIdentification6 agent) {
    var bic = agent == null ? null : agent.getFinInstnId().getBICFI();
    return bic == null ? null : bic.substring(0, 8);
  }
}
