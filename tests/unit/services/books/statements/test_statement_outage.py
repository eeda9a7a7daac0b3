"""A statement spans an outage of the books service if the account's record has every total."""

import pytest

from tallystick.network.proofs.receipts import Status
from tallystick.network.proofs.statement_file import build_statement
from tallystick.network.proofs.statement_verifier import verify_statement
from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX
from tallystick.network.wire.errors import Refused
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.services.books.index.account_proofs import store_proof
from tallystick.services.books.statements.proofs import build_proven_statement
from tallystick.services.database.visibility import Viewer
from tests.books.harness import BooksHarness
from tests.books.ledgers import ALDER, BIRCH, FakeLedger

HOUR_MS = 3_600_000


class Outage:
    """Alice pays Bob and is paid the same amount, twice, between two proofs that are days apart."""

    def __init__(self, last_payment_hour: int) -> None:
        self.ledger = ledger = FakeLedger()
        self.alice, bob = ledger.open(ALDER), ledger.open(BIRCH)
        ledger.seal(ledger.make_issue(self.alice, 100_00))
        reader, key = LedgerReader(ledger.ledger), ACCOUNT_KEY_PREFIX + self.alice.account
        start_ms, self.records, outcomes = ledger.now_ms, [reader.prove_record(key)], []
        for hour in (0, last_payment_hour):
            ledger.now_ms = start_ms + hour * HOUR_MS + 1_000
            outcomes += ledger.seal(
                ledger.make_transfer(self.alice, bob, 5_00),
                ledger.make_transfer(bob, self.alice, 5_00),
            )
        assert {outcome.status for outcome in outcomes} == {Status.SETTLED}
        ledger.now_ms = start_ms + 72 * HOUR_MS
        ledger.seal()
        self.records.append(reader.prove_record(key))
        self.receipts = [reader.receipt(outcome.height, outcome.index) for outcome in outcomes]

    def find_failed_check(self, receipts) -> str | None:
        statement = build_statement(self.alice.account, self.records, receipts)
        failed = verify_statement(statement, self.ledger.genesis).failed
        return None if failed is None else failed.name

    def request_from_feed_books(self, folder):
        with BooksHarness(folder, self.ledger, banks=(str(ALDER),), feed=True) as harness:
            for record in self.records:
                harness.run(harness.database.write(store_proof, record))
            first, last = (record.block.header.height for record in self.records)
            arguments = Viewer("clerk", participant=ALDER), self.alice.account, first + 1, last
            return harness.run(build_proven_statement(harness.books, *arguments))


def test_statement_spans_an_outage_and_still_reveals_omitted_payments(tmp_path):
    outage = Outage(last_payment_hour=24)
    assert verify_statement(outage.request_from_feed_books(tmp_path), outage.ledger.genesis).ok
    assert outage.find_failed_check(outage.receipts[2:]) == "hours"
    assert outage.find_failed_check(outage.receipts[:2]) == "hours"


def test_outage_cannot_be_spanned_once_the_record_has_dropped_a_total(tmp_path):
    outage = Outage(last_payment_hour=25)
    assert outage.find_failed_check(outage.receipts[2:]) == "period"
    with pytest.raises(Refused, match="from full books"):
        outage.request_from_feed_books(tmp_path)
