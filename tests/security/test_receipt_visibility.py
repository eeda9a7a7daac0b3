"""The books service shows AML findings only to the payer's bank and the supervisor."""

import json
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from tallystick.network.proofs.json_format import receipt_from_document
from tallystick.network.proofs.verifier import verify_receipt
from tallystick.services.books.api.dependencies import build_viewer
from tallystick.services.books.api.events import StreamSubscription, encode_event_page
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.visibility import Viewer
from tests.books.harness import BooksHarness
from tests.books.held_payment_scenario import people_decide
from tests.books.ledgers import (
    ALDER,
    BIRCH,
    CAP_MINOR,
    AccountHolder,
    FakeLedger,
)


@dataclass
class VisibilityScenario:
    """Alice of Alder Bank pays Bob of Birch Bank."""

    harness: BooksHarness
    alice: AccountHolder
    bob: AccountHolder
    positions: dict[str, LedgerPosition]

    def token(self, role: str) -> str:
        return {
            "supervisor": self.harness.supervisor,
            "payer's bank": self.harness.bank(self.alice),
            "payee's bank": self.harness.bank(self.bob),
            "payer": self.harness.customer(self.alice),
            "payee": self.harness.customer(self.bob),
        }[role]

    def get_viewer(self, who: str) -> Viewer:
        return build_viewer(self.harness.credentials.tokens.authenticate(self.token(who)))


@pytest.fixture(scope="module")
def scenario(tmp_path_factory: pytest.TempPathFactory) -> Iterator[VisibilityScenario]:
    network = FakeLedger(level=1)
    alice, bob = network.open(ALDER), network.open(BIRCH)
    network.seal(network.make_issue(alice, 100_000_00))
    outcomes = network.seal(network.make_transfer(alice, bob, 1_00))
    network.upgrade_to()
    people_decide(network)
    outcomes += network.seal(
        network.make_transfer(alice, bob, 2_00),
        network.make_transfer(alice, bob, CAP_MINOR + 1),
        network.make_holdable_payment(alice, bob, CAP_MINOR + 2),
    )
    names = "level 1", "settled", "stopped", "held"
    positions = {
        name: LedgerPosition(outcome.height, outcome.index)
        for name, outcome in zip(names, outcomes, strict=True)
    }
    with BooksHarness(tmp_path_factory.mktemp("receipts"), network) as harness:
        yield VisibilityScenario(harness, alice, bob, positions)


WHOLE, REDACTED, WITHHELD, HIDDEN = "with findings", "without findings", 403, 404
EXPECTED = {
    # level 1, settled, stopped by a rule, held
    "supervisor": [WHOLE, WHOLE, WHOLE, WHOLE],
    "payer's bank": [WHOLE, WHOLE, WHOLE, WHOLE],
    "payee's bank": [WHOLE, REDACTED, HIDDEN, HIDDEN],
    "payer": [WITHHELD, REDACTED, WITHHELD, REDACTED],
    "payee": [WITHHELD, REDACTED, HIDDEN, HIDDEN],
}


def _classify_receipt(scenario: VisibilityScenario, document: object) -> str:
    receipt = receipt_from_document(document)
    assert verify_receipt(receipt, scenario.harness.fake_ledger.genesis).ok
    return WHOLE if receipt.outcome.findings or getattr(receipt, "findings", None) else REDACTED


@pytest.mark.parametrize("who", EXPECTED)
def test_receipt_detail_depends_on_viewer(scenario: VisibilityScenario, who: str) -> None:
    replies = [
        scenario.harness.get(f"/v1/receipts/{position}", scenario.token(who))
        for position in scenario.positions.values()
    ]
    results = [
        _classify_receipt(scenario, reply.document) if reply.status == 200 else reply.status
        for reply in replies
    ]
    assert results == EXPECTED[who]


@pytest.mark.parametrize("who", EXPECTED)
def test_stream_redacts_receipts_like_receipt_route(scenario: VisibilityScenario, who: str) -> None:
    subscription = StreamSubscription(scenario.get_viewer(who), None, receipts=True)
    text = scenario.harness.run(
        scenario.harness.books.run_query(encode_event_page, subscription, LedgerPosition(0, 0))
    ).text
    events = [json.loads(line[6:]) for line in text.splitlines() if line.startswith(b"data: ")]
    results = {
        event["place"]: _classify_receipt(scenario, event["receipt"])
        if "receipt" in event
        else WITHHELD
        for event in events
    }
    assert [
        results.get(str(position), HIDDEN) for position in scenario.positions.values()
    ] == EXPECTED[who]


def test_error_explains_why_level_1_receipt_is_withheld(scenario: VisibilityScenario) -> None:
    reply = scenario.harness.get(
        f"/v1/receipts/{scenario.positions['level 1']}", scenario.token("payee")
    )
    assert "protocol level 1" in reply.document["detail"]
