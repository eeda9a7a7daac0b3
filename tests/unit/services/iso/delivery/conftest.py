"""A test ledger on which Alder Bank is funded."""

import pytest

from tests.books.ledgers import ALDER, FakeLedger


@pytest.fixture
def fake_ledger() -> FakeLedger:
    ledger = FakeLedger()
    ledger.seal(ledger.make_issue(ledger.get_root_holder(ALDER), 1_000_000_00, "EUR"))
    return ledger
