"""A bank's control pages on a fake ledger, and nodes that lose responses."""

import re
from dataclasses import dataclass, field
from html import unescape
from types import SimpleNamespace
from typing import Any

from eth_account import Account
from eth_account.messages import encode_typed_data
from msgspec import json

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.reason_codes import reason_from_number
from tallystick.network.wire.transactions import Appoint, Attest, Subject
from tallystick.network.wire.transactions.controls import Assessment, RestrictionFlag
from tallystick.services.books.compliance.controls.node_limits import AccountUsage, RowUsage
from tallystick.services.compliance.cases.filing import file_alerts
from tallystick.services.compliance.screening.hits import (
    BlockedPayment,
    ListMatch,
    ScreenedParty,
)
from tallystick.services.fraud.screening.hit_alerts import Finding, record_findings
from tallystick.wallet.core.outcomes import Rejected, Settled
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import OutcomeUnknown
from tests.books.ledgers import ALDER
from tests.books.page_client import PageClient
from tests.books.queues import QueueScenario
from tests.books.settlement import build_settlement_scenario
from tests.sim.crypto import derive_spend_key


@dataclass
class FakeBank:
    """Alder Bank. It stands in for the nodes by ordering each transaction in the test ledger."""

    scenario: object = field(default_factory=build_settlement_scenario)

    def __post_init__(self):
        scenario, self.fake_ledger = self.scenario, self.scenario.fake_ledger
        self.root, self.reviewer = (
            self.fake_ledger.get_root_holder(ALDER),
            self.fake_ledger.open(ALDER),
        )
        appointment = {"deciders": (self.reviewer.account,), "two_above": (), "replaces": ZERO}
        scenario.seal(
            "appointed stopped",
            scenario.make_transaction(Appoint, self.root, **appointment),
            scenario.make_restriction(self.root, scenario.blocked, RestrictionFlag.NO_DEBITS),
        )

    async def reviewers(self, bank, token):
        return [self.reviewer.account]

    async def send(self, signed, token):
        outcome = self.fake_ledger.seal(signed.raw)[0]
        receipt = SimpleNamespace(outcome=outcome)
        if outcome.status == Status.REJECTED:
            return Rejected(signed.reference, receipt, reason_from_number(outcome.reason))
        return Settled(signed.reference, receipt)

    async def usage(self, account):
        row = RowUsage(
            "USD", "bank", "sent_amount", "week", False, 1_234_56, self.fake_ledger.now_ms
        )
        return AccountUsage(1, (row,))

    def officer(self):
        """Return a new browser session."""
        return PageClient(self.harness).sign_in(
            self.harness.token("read:own submit compliance", ALDER)
        )

    def sign(self, officer, page, holder):
        """Sign the page's transaction as a browser wallet would, and submit it."""
        assert page.status == 200, page.text
        typed_data = json.decode(unescape(re.search(r'data-typed="([^"]+)"', page.html)[1]))
        signed = Account.from_key(derive_spend_key(holder.key).secret).sign_message(
            encode_typed_data(full_message=typed_data)
        )
        hidden_fields = dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page.html))
        target = re.search(r'<form id="sign"[^>]* action="([^"]+)"', page.html)[1]
        response = officer.post(
            target, hidden_fields | {"signature": f"0x{bytes(signed.signature).hex()}"}
        )
        self.harness.index_new_blocks()
        return response

    def customer(self):
        holder = self.fake_ledger.open(ALDER)
        self.fake_ledger.seal(self.fake_ledger.make_issue(holder, 500_00))
        return holder

    def hit(self, payer, name, minor):
        """Have a payment declined because of a hit on `name`. Return its case's path and alert."""
        scenario, harness = self.scenario, self.harness
        raw = scenario.make_instruction(payer, (payer, scenario.carol, "USD", minor))
        digest, value = scenario.digest(raw), Assessment(None, True).value
        assessment_fields = {"subject": int(Subject.ASSESSMENT), "value": value, "basis": ZERO}
        scenario.seal(
            "assessed !hit",
            scenario.make_transaction(Attest, scenario.attester, id=digest, **assessment_fields),
            raw,
        )
        harness.index_new_blocks()
        match = ListMatch("eu", "NK-1", b"1", name, 100, (), ())
        blocked = BlockedPayment(digest, payer.account, ZERO, "USD", minor, self.fake_ledger.now_ms)
        finding = Finding(ALDER, ScreenedParty(name, "payee"), (match,), payer.account, blocked)
        harness.run(
            harness.database.write_durably(
                record_findings, harness.vault, [finding], self.fake_ledger.now_ms
            )
        )
        harness.run(file_alerts(harness.books, self.fake_ledger.now_ms))
        token = harness.token("read:own compliance", ALDER)
        document = json.decode(harness.get(f"/v1/cases?account={payer.account.hex()}", token).body)
        (path,) = (f"/cases/{case['number']}" for case in document["cases"])
        alerts = json.decode(harness.get(f"/v1{path}", token).body)["alerts"]
        return path, next(alert["id"] for alert in alerts if alert["screened_name"] == name), digest


def controls_path(holder):
    return f"/accounts/{holder.account.hex()}/controls"


@dataclass
class LossyNodes:
    """Fake nodes that order a transaction on the real ledger, but lose the response."""

    scenario: QueueScenario
    statuses: list[int] = field(default_factory=list)

    async def reviewers(self, bank: int, token: str) -> list[bytes]:
        return []

    async def send(self, signed: Signed, token: str) -> Any:
        self.statuses.append(self.scenario.fake_ledger.seal(signed.raw)[0].status)
        raise OutcomeUnknown("No final answer: waited 30 s", signed.reference)
