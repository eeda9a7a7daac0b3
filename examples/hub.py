"""A payment hub for the sandbox. It keeps its customers' accounts in hub.sqlite.

    python hub.py run [GATEWAY_URL]
    python hub.py pay DEBTOR_IBAN AMOUNT CREDITOR_NAME TOWN COUNTRY IBAN BIC
    python hub.py balance IBAN

You can kill it at any time. It commits each message together with its booking, and only then sends
or acknowledges the message.
"""

import sqlite3
import sys
import time
from contextlib import closing, contextmanager, suppress
from decimal import Decimal
from threading import Thread

from tallystick import WalletError, hub
from tallystick.hub import Customer, HubClient, HubMessage

BIC, BANK_FOLDER, SUSPENSE = "BANKDEFF", "sandbox/bank-a", "suspense"
RETRY_S, RESEND_PENDING_S = 1, 60
SCHEMA = """
CREATE TABLE IF NOT EXISTS accounts (iban PRIMARY KEY, name, town, country, cents);
CREATE TABLE IF NOT EXISTS entries (type, reference, iban, cents);
CREATE TABLE IF NOT EXISTS outgoing (type, reference, xml, iban, status, due DEFAULT 0);
CREATE TABLE IF NOT EXISTS incoming (sender, reference, xml, iban);
CREATE TABLE IF NOT EXISTS handled (id PRIMARY KEY, xml);
INSERT OR IGNORE INTO accounts
VALUES ('DE89370400440532013000', 'Jonas Achterberg', 'Bonn', 'DE', 5000000);
"""


@contextmanager
def transaction():
    with closing(sqlite3.connect("hub.sqlite", timeout=60)) as db, db:
        db.executescript(f"BEGIN IMMEDIATE; {SCHEMA}")
        yield db


def read_balance(db, iban):
    change = "SELECT coalesce(sum(cents), 0) FROM entries WHERE iban = accounts.iban"
    row = db.execute(f"SELECT cents + ({change}) FROM accounts WHERE iban = ?", [iban]).fetchone()
    return row and Decimal(row[0]).scaleb(-2)


def book(db, iban, message, sign=1):
    row = message.type, message.reference, iban, sign * int(message.amount * 100)
    db.execute("INSERT INTO entries VALUES (?, ?, ?, ?)", row)


def enqueue(db, message, iban=SUSPENSE):
    """Store a message for sending, and debit its amount."""
    row = message.type, message.reference, message.xml, iban
    db.execute("INSERT INTO outgoing (type, reference, xml, iban) VALUES (?, ?, ?, ?)", row)
    book(db, iban, message, -1)


def pay(db, iban, amount, creditor):
    if not 0 < amount <= (read_balance(db, iban) or 0):
        sys.exit(f"the account {iban} cannot pay {amount} EUR")
    query = "SELECT name, town, country, iban FROM accounts WHERE iban = ?"
    debtor = Customer(*db.execute(query, [iban]).fetchone(), BIC)
    enqueue(db, hub.build_payment(debtor, creditor, amount), iban)


def handle_status(db, report):
    """Record the first final status, and refund only RJCT. PDNG is never final."""
    if report.type == "pacs.002" and report.is_final:
        rows = "type = ? AND reference = ? AND status IS NULL"
        key = "pacs.004" if report.original_type == "pacs.004" else "pacs.008", report.reference
        for xml, iban in db.execute(f"SELECT xml, iban FROM outgoing WHERE {rows}", key):
            if report.status == "RJCT":
                book(db, iban, HubMessage(xml))
        db.execute(f"UPDATE outgoing SET status = ? WHERE {rows}", (report.status, *key))


def find_refusal_reason(db, payment):
    if read_balance(db, payment.find("CdtrAcct/Id/IBAN")) is None:
        return "AC01"
    return None if payment.currency == "EUR" else "AM03"


def handle_payment(db, payment):
    reason = find_refusal_reason(db, payment)
    iban = SUSPENSE if reason else payment.find("CdtrAcct/Id/IBAN")
    row = payment.sender[:8], payment.reference, payment.xml, iban
    db.execute("INSERT INTO incoming VALUES (?, ?, ?, ?)", row)
    book(db, iban, payment)
    if reason:
        enqueue(db, hub.build_return(payment, reason))


def handle_recall(db, recall):
    """Return the payment if the money is still there. A real bank asks its customer first."""
    query = "SELECT 1 FROM outgoing WHERE type = 'pacs.004' AND reference = ?"
    is_returned = db.execute(query, [recall.reference]).fetchone()
    query = "SELECT xml, iban FROM incoming WHERE sender = ? AND reference = ?"
    xml, iban = db.execute(query, [recall.sender[:8], recall.reference]).fetchone() or (None, None)
    if is_returned or xml is None:
        enqueue(db, hub.build_recall_refusal(recall, "ARDT" if is_returned else "NOOR"))
    elif read_balance(db, iban) < HubMessage(xml).amount:
        enqueue(db, hub.build_recall_refusal(recall, "AM04"))
    else:
        enqueue(db, hub.build_return(HubMessage(xml), "FOCR"), iban)


def handle_message(db, message):
    row = message.id, message.xml
    if not db.execute("INSERT OR IGNORE INTO handled VALUES (?, ?)", row).rowcount:
        return  # a repeated delivery
    match message.kind, message.type:  # nothing else is booked, not even `credited`
        case "out", "pacs.002":
            handle_status(db, message)
        case "received", "pacs.008":
            handle_payment(db, message)
        case "received", "pacs.004":
            query = "SELECT iban FROM outgoing WHERE type = 'pacs.008' AND reference = ?"
            (iban,) = db.execute(query, [message.reference]).fetchone() or [SUSPENSE]
            book(db, iban, message)
        case "received", "camt.056":
            for recall in message.split():
                handle_recall(db, recall)


def receive_messages(client, wait_s=20):
    messages = client.fetch(wait_s)
    for message in messages:
        with transaction() as db:
            handle_message(db, message)
            reason = find_refusal_reason(db, message)
        if (message.kind, message.type) == ("offers", "pacs.008"):
            client.answer_offer(message, reason)
        print(message.kind, message.type, message.reference, message.status, message.reason)
    client.acknowledge(messages)


def send_messages(client):
    """Send each stored message, unchanged, until it has a final status."""
    with transaction() as db:
        query = "SELECT rowid, xml FROM outgoing WHERE status IS NULL AND due < ?"
        rows = db.execute(query, [time.time()]).fetchall()
    for rowid, xml in rows:
        message, reports = HubMessage(xml), []
        with suppress(hub.MessageRefused):
            reports = client.send(message)
        if message.type == "pacs.008" and not any(report.status for report in reports):
            with suppress(hub.MessageRefused):  # an admi.002 is no status, so ask for one
                reports = client.send(hub.build_status_request(message))
        with transaction() as db:
            # A camt.029 gets no status, so it is never due again.
            due = None if message.type == "camt.029" else time.time() + RESEND_PENDING_S
            db.execute("UPDATE outgoing SET due = ? WHERE rowid = ?", [due, rowid])
            for report in reports:
                handle_status(db, report)


def repeat(step, client):
    while True:
        try:
            step(client)
            time.sleep(0.1)
        except (WalletError, sqlite3.OperationalError) as error:
            print(error, file=sys.stderr)
            time.sleep(RETRY_S)


def run(url="https://127.0.0.1:7813"):
    client = HubClient(url, f"{BANK_FOLDER}/tokens/hub.jwt", f"{BANK_FOLDER}/books/keys/tls.crt")
    # Sending can take seconds, which must not delay the response to an offer.
    Thread(target=repeat, args=(send_messages, client), daemon=True).start()
    repeat(receive_messages, client)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["run", *url]:
            run(*url)
        case ["pay", iban, amount, *creditor] if len(creditor) == 5:
            with transaction() as db:
                pay(db, iban, Decimal(amount), Customer(*creditor))
        case ["balance", iban]:
            with transaction() as db:
                print(read_balance(db, iban))
        case _:
            sys.exit(__doc__)
