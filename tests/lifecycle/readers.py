"""Adapters for the interfaces that report payments and accounts.

An adapter is a function `(scene, subject)`. `@reads(view)` names the property of the subject
(`views.py`) that its result must equal. The subject is the payment for the views `outcome` and
`verdict`, and otherwise each of its accounts in turn.
"""

import csv
import io
import json
import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import takewhile
from typing import Any

from lxml import html
from typer.testing import CliRunner
from web3 import Web3
from web3.exceptions import TransactionNotFound

from tallystick import receipt_from_bytes, verify_receipt
from tallystick.__main__ import app
from tallystick.network.iso20022.camt_writer import WITHIN_DAY
from tallystick.network.proofs.statement_file import totals_of
from tallystick.network.proofs.statement_verifier import verify_statement
from tallystick.services.books.account_proofs import enable_proofs, store_proof
from tallystick.services.books.cursor import Place
from tallystick.services.books.time_zones import zone_of
from tallystick.services.iso.account_reports import Reporter, ReportFile
from tallystick.services.iso.notifications import Notifier
from tallystick.wallet.history import entries as sdk
from tests.books.listener import Listener
from tests.lifecycle.clients import (
    Document,
    JavaScript,
    erc20,
    kafka_events,
    visitor,
    webhook_events,
)
from tests.lifecycle.histories import ASSET
from tests.lifecycle.scene import MARKER_ASSET, PATIENCE_S, Scene
from tests.lifecycle.senders import Cli, Http, Npm
from tests.lifecycle.views import (
    Account,
    Answers,
    Entry,
    Outcome,
    Payment,
    Report,
    Statement,
    Verdict,
    minor,
)
from tests.unit.services.iso.statements import BY, page_of


@dataclass(frozen=True)
class Reader:
    read: Callable[[Scene, Any], object]
    view: str
    reduce: Callable[[Any], object]
    """Reduces the expected value to what the interface can express."""
    except_kinds: tuple[str, ...] = ()
    """The kinds of order that the interface does not report."""


READERS: dict[str, Reader] = {}


def reads(
    view: str,
    reduce: Callable[[Any], object] = lambda whole: whole,
    except_kinds: tuple[str, ...] = (),
) -> Callable:
    def register(read: Callable) -> Callable:
        READERS[read.__name__] = Reader(read, view, reduce, except_kinds)
        return read

    return register


# SDK


def _from_sdk(entries: Iterable[sdk.Entry]) -> list[Entry]:
    return [
        Entry(
            each.status, each.reason or None, *map(minor, (each.amount, each.moved, each.balance))
        )
        for each in entries
    ]


@reads("balance")
def sdk_balance(scene: Scene, account: Account) -> int:
    return scene.wallet(account).balance(confirmed=True).minor.get(ASSET, 0)


@reads("entries")
def sdk_history(scene: Scene, account: Account) -> list[Entry]:
    return _from_sdk(scene.wallet(account).history(asset=ASSET, newest_first=False))


@reads("entries")
def sdk_history_with_receipts(scene: Scene, account: Account) -> list[Entry]:
    entries = scene.wallet(account).history(asset=ASSET, newest_first=False, receipts=True)
    assert all(each.receipt for each in entries)
    return _from_sdk(entries)


def _incoming(scene: Scene, account: Account, receipts: bool) -> list[int]:
    with closing(scene.wallet(account).incoming(after="0", receipts=receipts)) as payments:
        before_marker = takewhile(lambda each: each.asset != MARKER_ASSET, payments)
        return [minor(each.amount) for each in before_marker]


@reads("credits")
def sdk_incoming(scene: Scene, account: Account) -> list[int]:
    return _incoming(scene, account, receipts=True)


@reads("credits")
def sdk_incoming_without_receipts(scene: Scene, account: Account) -> list[int]:
    return _incoming(scene, account, receipts=False)


@reads("entries")
def sdk_statement(scene: Scene, account: Account) -> list[Entry]:
    days = [scene.wallet(account).statement(str(day), asset=ASSET) for day in scene.days]
    return _from_sdk(entry for day in days for entry in day.entries)


# CLI


@reads("outcome")
def cli_receipt(scene: Scene, payment: Payment) -> Outcome:
    return Cli(scene).outcome(payment)


@reads("balance")
def cli_balance(scene: Scene, account: Account) -> int:
    result = scene.command(account, "account", "balance", account.id.hex())
    return minor(json.loads(result.stdout)["balances"].get(ASSET, "0"))


@reads("entries")
def cli_history(scene: Scene, account: Account) -> list[Entry]:
    result = scene.command(account, "account", "history", account.id.hex(), "--asset", ASSET)
    amounts = "amount", "moved", "balance"
    return [
        Entry(each["status"], each["reason"] or None, *(minor(each[name]) for name in amounts))
        for each in reversed(json.loads(result.stdout)["entries"])
    ]


# HTTP, streams, webhooks and Kafka


def _from_json(lines: Iterable[Document], account: Account) -> list[Entry]:
    amounts = "amount_minor", "moved_minor", "balance_minor"
    return [
        Entry(each["status"], each["reason"], *(int(each[name]) for name in amounts))
        for each in lines
        if (each["account"], each["asset"]) == (account.id.hex(), ASSET)
    ]


def _of_account(scene: Scene, account: Account, path: str) -> bytes:
    return scene.get(scene.indexer, f"/v1/accounts/{account.id.hex()}/{path}", account.bank)


def _indexed(scene: Scene, payment: Payment) -> Document:
    path = f"/v1/payments/{payment.sender.id.hex()}/{payment.id.hex()}"
    return json.loads(scene.get(scene.indexer, path, payment.sender.bank))


@reads("outcome")
def http_node_transaction(scene: Scene, payment: Payment) -> Outcome:
    return Http(scene).outcome(payment)


@reads("outcome")
def http_books_payment(scene: Scene, payment: Payment) -> Outcome:
    found = _indexed(scene, payment)
    amount = sum(int(leg["amount_minor"]) for leg in found.get("legs", [found]))
    return Outcome(found["status"], found["reason"], amount)


@reads("balance")
def http_books_balance(scene: Scene, account: Account) -> int:
    balances = json.loads(_of_account(scene, account, "balances"))["balances"]
    return sum(int(each["balance_minor"]) for each in balances if each["asset"] == ASSET)


@reads("entries")
def http_history(scene: Scene, account: Account) -> list[Entry]:
    page = json.loads(_of_account(scene, account, "history?order=oldest"))
    return _from_json(page["lines"], account)


def _statement(scene: Scene, account: Account, form: str) -> bytes:
    period = f"first_height=1&last_height={scene.height}"
    return _of_account(scene, account, f"statement?{period}&asset={ASSET}&format={form}")


@reads("statement")
def statement_json(scene: Scene, account: Account) -> Statement:
    found = json.loads(_statement(scene, account, "json"))
    opening, came_in, went_out, closing_ = (
        sum(int(totals[f"{name}_minor"]) for totals in found["totals"])
        for name in ("opening", "in", "out", "closing")
    )
    reserved = sum(int(totals.get("reserved_change_minor", 0)) for totals in found["totals"])
    change = came_in - went_out - reserved
    return Statement(opening, change, closing_, _from_json(found["lines"], account))


@reads("statement")
def statement_csv(scene: Scene, account: Account) -> Statement:
    rows = list(csv.DictReader(io.StringIO(_statement(scene, account, "csv").decode())))
    amounts = "payment_amount", "amount", "balance"
    entries = [
        Entry(row["status"], row["reason"] or None, *(minor(row[name]) for name in amounts))
        for row in rows
        if not row["entry"].endswith(" balance")
    ]
    opening, closing_ = (
        sum(minor(row["balance"]) for row in rows if row["entry"] == f"{name} balance")
        for name in ("opening", "closing")
    )
    return Statement(opening, sum(each.moved for each in entries), closing_, entries)


def _stream(scene: Scene, account: Account, path: str) -> list[Entry]:
    token, events = scene.net.token(account.bank), []
    with Listener(scene.indexer, path, token, timeout_s=PATIENCE_S) as listener:
        while True:
            event = listener.tell().document
            if (event["account"], event["asset"]) == (account.id.hex(), MARKER_ASSET):
                return _from_json(events, account)
            events.append(event)


@reads("entries")
def account_stream(scene: Scene, account: Account) -> list[Entry]:
    return _stream(scene, account, f"/v1/accounts/{account.id.hex()}/stream?from=0&receipts=true")


@reads("entries")
def bank_stream(scene: Scene, account: Account) -> list[Entry]:
    return _stream(scene, account, "/v1/stream?from=0")


@reads("entries")
def webhook(scene: Scene, account: Account) -> list[Entry]:
    return _from_json(scene.shared(webhook_events, account.bank), account)


@reads("entries")
def kafka(scene: Scene, account: Account) -> list[Entry]:
    return _from_json(scene.shared(kafka_events), account)


# Proofs


def _receipt(scene: Scene, payment: Payment) -> bytes:
    path = f"/v1/receipts/{payment.sender.id.hex()}/{payment.id.hex()}"
    return scene.get(scene.indexer, path, payment.sender.bank)


@reads("verdict")
def python_verifier(scene: Scene, payment: Payment) -> Verdict:
    found = verify_receipt(receipt_from_bytes(_receipt(scene, payment)), scene.net.file.genesis)
    assert found.ok, found.failed
    paid = [leg.amount_minor for leg in found.legs] if found.paid else []
    return Verdict(found.status.name.lower(), found.reason and found.reason.code, paid)


@reads("verdict")
def javascript_verifier(scene: Scene, payment: Payment) -> Verdict:
    text = _receipt(scene, payment).decode()
    found = scene.shared(JavaScript).call(payment.sender, "verdictOf", text)
    assert found["genuine"]
    paid = [minor(leg["amount"]) for leg in found["legs"]]
    return Verdict(found["status"].lower(), found["reason"], paid)


@reads("answers")
def sdk_answers(scene: Scene, payment: Payment) -> Answers:
    outcome = scene.wallet(payment.sender).resolve(payment.sender.id, payment.id)
    return Answers(outcome.paid, outcome.reserved)


@reads("answers")
def python_verifier_answers(scene: Scene, payment: Payment) -> Answers:
    verdict = verify_receipt(receipt_from_bytes(_receipt(scene, payment)), scene.net.file.genesis)
    return Answers(verdict.paid, verdict.reserved)


@reads("answers")
def javascript_verifier_answers(scene: Scene, payment: Payment) -> Answers:
    receipt = _receipt(scene, payment).decode()
    verdict = scene.shared(JavaScript).call(payment.sender, "verdictOf", receipt)
    return Answers(verdict["paid"], verdict["reserved"])


@reads("answers")
def javascript_answers(scene: Scene, payment: Payment) -> Answers:
    outcome = scene.shared(JavaScript).call(payment.sender, "outcomeOf", payment.id.hex())
    return Answers(outcome["paid"], outcome["reserved"])


@reads("answers")
def cli_answers(scene: Scene, payment: Payment) -> Answers:
    """`receipt show` and `receipt verify` must agree, in text and in JSON."""
    file = scene.net.folder / f"{payment.id.hex()}.receipt.json"
    file.write_bytes(_receipt(scene, payment))
    show = "receipt", "show", payment.sender.id.hex(), payment.id.hex()
    verify = ["receipt", "verify", str(file), "--genesis", str(scene.net.genesis_file)]
    answers = set()
    for result in (
        scene.command(payment.sender, *show),
        CliRunner().invoke(app, [*verify, "--json"]),
    ):
        document = json.loads(result.stdout)
        answers.add(Answers(document["paid"], document["reserved"]))
    for result in (
        scene.command(payment.sender, *show, as_json=False),
        CliRunner().invoke(app, verify),
    ):
        lines = dict(re.findall(r"(?m)^(paid|reserved) +(yes|no)$", result.stdout))
        answers.add(Answers(lines["paid"] == "yes", lines["reserved"] == "yes"))
    (agreed,) = answers
    return agreed


@reads("statement", lambda statement: statement[:3])
def proven_statement(scene: Scene, account: Account) -> tuple[int, int, int]:
    """The books service stores a proof only twice a day, so the test supplies both."""
    wallet, database = scene.wallet(account), scene.books.database
    records = scene.opening_records[account.id], wallet.record(f"account/{account.id.hex()}")
    first, last = (each.block.header.height for each in records)
    scene.wait_for_books(last)
    scene.run(database.keep(enable_proofs, account.id, records[1].block.header.time_ms))
    for record in records:
        scene.run(database.keep(store_proof, record))

    async def download() -> Any:
        async with scene.net.wallet(account.bank) as bank:
            return await bank.books.proven(
                account.id, {"first_height": first + 1, "last_height": last}
            )

    statement = scene.run(download())
    assert verify_statement(statement, scene.net.file.genesis).ok
    for each in totals_of(statement):
        if each.asset == ASSET:
            change = each.in_minor - each.out_minor - each.reserved_change_minor
            return each.opening_minor, change, each.closing_minor
    return 0, 0, 0


# JavaScript and web3


@reads("outcome", except_kinds=("seizure", "redemption"))
def javascript(scene: Scene, payment: Payment) -> Outcome:
    return Npm(scene).outcome(payment)


def _as_ethereum(outcome: Outcome) -> tuple[int, int] | None:
    """A receipt has a status of 1 or 0 and events. There is none before the final outcome."""
    final = {"settled": (1, outcome.amount), "rejected": (0, 0), "expired": (0, 0)}
    return final.get(outcome.status)


@reads("outcome", _as_ethereum)
def web3_receipt(scene: Scene, payment: Payment) -> tuple[int, int] | None:
    try:
        receipt = scene.shared(erc20, payment.sender.bank).w3.eth.get_transaction_receipt(
            payment.digest
        )
    except TransactionNotFound:
        return None
    return receipt.status, sum(int.from_bytes(log.data) for log in receipt.logs)


@reads("balance")
def web3_balance(scene: Scene, account: Account) -> int:
    address = Web3.to_checksum_address(account.id)
    return scene.shared(erc20, account.bank).functions.balanceOf(address).call()


@reads("bookings")
def web3_events(scene: Scene, account: Account) -> list[int]:
    contract, topic = scene.shared(erc20, account.bank), "0x" + account.id.rjust(32, b"\0").hex()
    transfer = contract.events.Transfer.topic
    logs = [
        (log.blockNumber, log.transactionIndex, sign * int.from_bytes(log.data))
        for sign, topics in ((-1, [transfer, topic]), (1, [transfer, None, topic]))
        for log in contract.w3.eth.get_logs(
            {"address": contract.address, "fromBlock": 1, "topics": topics}
        )
    ]
    return [amount for *_, amount in sorted(logs)]


# Pages

PAGE_STATUSES = {
    "Settled": "settled",
    "Rejected": "rejected",
    "Expired": "expired",
    "Held for review": "held",
    "Previously held": "held",
    "Authorized": "held",
    "Previously authorized": "held",
    "Awaiting counterparty": "held",
    "Previously committed": "held",
    "Queued": "queued",
    "Previously queued": "queued",
}
AMOUNT = re.compile(r"[0-9,]+\.[0-9]{2}")


def _page(scene: Scene, bank: str, path: str) -> html.HtmlElement:
    seen = scene.shared(visitor, bank).open(path)
    assert seen.status == 200, seen.text
    return html.fromstring(seen.html)


def _text(element: html.HtmlElement, css_class: str) -> str:
    return " ".join(" ".join(element.find_class(css_class)[0].itertext()).split())


@reads("outcome", lambda outcome: (outcome.status, outcome.amount))
def payment_page(scene: Scene, payment: Payment) -> tuple[str, int]:
    page = _page(scene, payment.sender.bank, f"/payments/{_indexed(scene, payment)['place']}")
    return PAGE_STATUSES[_text(page, "above")], minor(AMOUNT.search(_text(page, "figure"))[0])


@reads("entries", lambda entries: [(each.status, each.amount, each.balance) for each in entries])
def account_page(scene: Scene, account: Account) -> list[tuple[str, int, int]]:
    lines = []
    for day in scene.days:
        page = _page(scene, account.bank, f"/accounts/{account.id.hex()}?day={day}&asset={ASSET}")
        for row in reversed(page.xpath("//table[contains(@class, 'lines')]/tbody/tr")):
            cell = _text(row, "amount")
            statuses = [status for words, status in PAGE_STATUSES.items() if words in cell]
            if ASSET in cell:
                amount, balance = minor(AMOUNT.search(cell)[0]), minor(_text(row, "after"))
                lines.append((statuses[0] if statuses else "settled", amount, balance))
    return lines


# camt messages


def _reporter(scene: Scene, account: Account) -> Reporter:
    banks = {each.name: each.id for each in scene.net.file.genesis.participants}
    return Reporter(scene.books, banks[account.bank], BY, zone_of("UTC"))


@reads("report")
def camt052(scene: Scene, account: Account) -> Report:
    async def request() -> list[ReportFile]:
        reporter, now = _reporter(scene, account), datetime.now(UTC)
        days = (reporter.day(WITHIN_DAY, account.id, day, now) for day in scene.days)
        return [file for files in days async for file in files]

    pages = [page for page in map(page_of, scene.run(request())) if page.currency == ASSET]
    balances = pages[-1].balances if pages else {"ITBD": 0, "ITAV": 0}
    bookings = [amount for page in pages for amount in page.moved]
    return Report(bookings, balances["ITBD"], balances["ITAV"])


class _Outbox:
    def __init__(self) -> None:
        self.files: list[ReportFile] = []
        self.until = Place(0, 0)

    async def position(self) -> Place:
        return self.until

    async def put(self, files: Sequence[ReportFile], until: Place) -> None:
        self.files += files
        self.until = until


@reads("bookings")
def camt054(scene: Scene, account: Account) -> list[int]:
    outbox = _Outbox()
    notifier = Notifier(_reporter(scene, account), outbox, frozenset({account.id}))
    while outbox.until.height < scene.height:
        scene.run(notifier.step())
    pages = [page for page in map(page_of, outbox.files) if page.currency == ASSET]
    return [amount for page in pages for amount in page.moved]
