"""Officers restrict accounts and resolve screening hits in the pages, against a real ledger."""

import re
from dataclasses import dataclass, field
from html import unescape
from types import SimpleNamespace

import pytest
from eth_account import Account
from eth_account.messages import encode_typed_data
from msgspec import json

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.reason_codes import RejectReason, reason_from_number
from tallystick.network.wire.transactions import Appoint, Attest, Subject
from tallystick.network.wire.transactions.controls import Assessment, RestrictionFlag
from tallystick.services.books.compliance.cases.export_verification import (
    read_export,
    verify_export,
)
from tallystick.services.books.compliance.cases.filing import file_alerts
from tallystick.services.books.compliance.controls.node_limits import AccountUsage, RowUsage
from tallystick.services.books.compliance.controls.pages import USAGE
from tallystick.services.books.compliance.controls.schemas import BankRoleChanges
from tallystick.services.books.compliance.screening.hits import (
    BlockedPayment,
    ListMatch,
    ScreenedParty,
)
from tallystick.services.fraud.screening.hit_alerts import Finding, record_findings
from tallystick.wallet.core.outcomes import Rejected, Settled
from tests.books.ledgers import ALDER, BIRCH
from tests.books.settlement import ORDER, shared_settlement_scenario
from tests.books.visitor import PageClient, PagesHarness
from tests.sim.crypto import derive_spend_key

SECRETS = ("777.77", "creening", "nder review", "Restriction", "Controls", "/controls")


@dataclass
class FakeBank:
    """Alder Bank. It stands in for the nodes by ordering each transaction in the test ledger."""

    made: object = field(default_factory=shared_settlement_scenario.__wrapped__)

    def __post_init__(self):
        scenario, self.town = self.made, self.made.town
        self.root, self.reviewer = self.town.get_root_holder(ALDER), self.town.open(ALDER)
        appointment = {"deciders": (self.reviewer.account,), "two_above": (), "replaces": ZERO}
        scenario.seal(
            "appointed stopped",
            scenario.make_transaction(Appoint, self.root, **appointment),
            scenario.make_restriction(self.root, scenario.blocked, RestrictionFlag.NO_DEBITS),
        )

    async def reviewers(self, bank, token):
        return [self.reviewer.account]

    async def send(self, signed, token):
        (outcome,) = self.town.seal(signed.raw)
        receipt = SimpleNamespace(outcome=outcome)
        if outcome.status == Status.REJECTED:
            return Rejected(signed.reference, receipt, reason_from_number(outcome.reason))
        return Settled(signed.reference, receipt)

    async def usage(self, account):
        row = RowUsage("USD", "bank", "sent_amount", "week", False, 1_234_56, self.town.now_ms)
        return AccountUsage(1, (row,))

    def officer(self):
        """Return a new browser session."""
        return PageClient(self.stage).sign_in(self.stage.token("read:own submit compliance", ALDER))

    def sign(self, officer, page, holder):
        """Sign the page's transaction as a browser wallet would, and submit it."""
        assert page.status == 200, page.text
        typed_data = json.decode(unescape(re.search(r'data-typed="([^"]+)"', page.html)[1]))
        signed = Account.from_key(derive_spend_key(holder.key).secret).sign_message(
            encode_typed_data(full_message=typed_data)
        )
        hidden_fields = dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page.html))
        response = officer.post(
            "/compliance/send", hidden_fields | {"signature": f"0x{bytes(signed.signature).hex()}"}
        )
        self.stage.index_new_blocks()
        return response

    def customer(self):
        holder = self.town.open(ALDER)
        self.town.seal(self.town.make_issue(holder, 500_00))
        return holder

    def hit(self, payer, name, minor):
        """Have a payment declined because of a hit on `name`. Return its case's path and alert."""
        scenario, stage = self.made, self.stage
        raw = scenario.make_instruction(payer, (payer, scenario.carol, "USD", minor))
        digest, value = scenario.digest(raw), Assessment(None, True).value
        assessment_fields = {"subject": int(Subject.ASSESSMENT), "value": value, "basis": ZERO}
        scenario.seal(
            "assessed !hit",
            scenario.make_transaction(Attest, scenario.attester, id=digest, **assessment_fields),
            raw,
        )
        stage.index_new_blocks()
        match = ListMatch("eu", "NK-1", b"1", name, 100, (), ())
        blocked = BlockedPayment(digest, payer.account, ZERO, "USD", minor, self.town.now_ms)
        finding = Finding(ALDER, ScreenedParty(name, "payee"), (match,), payer.account, blocked)
        stage.run(
            stage.database.write_durably(record_findings, stage.vault, [finding], self.town.now_ms)
        )
        stage.run(file_alerts(stage.books, self.town.now_ms))
        token = stage.token("read:own compliance", ALDER)
        document = json.decode(stage.get(f"/v1/cases?account={payer.account.hex()}", token).body)
        (path,) = (f"/cases/{case['number']}" for case in document["cases"])
        alerts = json.decode(stage.get(f"/v1{path}", token).body)["alerts"]
        return path, next(alert["id"] for alert in alerts if alert["screened_name"] == name), digest


@pytest.fixture(scope="module")
def bank(tmp_path_factory):
    fake_bank = FakeBank()
    fake_bank.stage = PagesHarness(
        tmp_path_factory.mktemp("controls"), fake_bank.town, submitter=fake_bank
    )
    fake_bank.stage.app[USAGE] = fake_bank.usage
    with fake_bank.stage:
        yield fake_bank


def controls_path(holder):
    return f"/accounts/{holder.account.hex()}/controls"


def test_remaining_limit_is_hidden_for_declined_payment(bank):
    scenario, payer = bank.made, bank.customer()
    scenario.seal("!over_cap", bank.town.make_transfer(payer, scenario.shop, 10**12))
    bank.stage.index_new_blocks()
    visitor = PageClient(bank.stage).sign_in(bank.stage.bank(scenario.alice))
    shows_limit = {
        name: "Remaining limit" in visitor.open(f"/payments/{scenario.places[name]}").text
        for name in ("over_cap", "declined", "bounced", "held")
    }
    assert shows_limit == {"over_cap": True, "declined": False, "bounced": False, "held": True}


@pytest.mark.control("AML tipping off", "customers and other banks see no page about controls")
def test_only_bank_and_supervisor_see_controls(bank):
    stage, scenario = bank.stage, bank.made
    expected = {
        controls_path(scenario.alice): "1,234.56 USD used Counted since",
        "/rules/limits": "777.77 USD",
        "/rules/limits?view=history": "Added: Hold if the amount sent",
        "/rules/limits?view=roles": "attester Assigned to",
        "/compliance/restrictions": "Under review Customer with 2 accounts",
        "/compliance/restrictions?view=history": "Money seized",
        f"/payments/{scenario.places['declined']}": "777.77 USD: needs review",
        f"/payments/{scenario.places['hit']}": "Bank rule: a sanctions screening hit: rejected",
        "/compliance": "777.77 USD: needs review",
    }
    for token in (stage.bank(scenario.alice), stage.supervisor):
        insider = PageClient(stage).sign_in(token)
        for path, text in expected.items():
            assert text in insider.open(path).text, path
    assert f"/compliance/restrictions?bank={ALDER}" in insider.open("/").links("/compliance/")
    assert "100.00 USD was seized" in insider.open(f"/payments/{scenario.places['seized']}").text
    customer = PageClient(stage).sign_in(stage.customer(scenario.alice))
    for path in (*expected, "/", "/rules", f"/payments/{scenario.places['held']}"):
        assert not [secret for secret in SECRETS if secret in customer.open(path).html], path
    other_bank = PageClient(stage).sign_in(stage.token("read:own compliance", BIRCH))
    for path, text in expected.items():
        assert text not in other_bank.open(path).text, path


def test_bank_role_changes_are_listed_for_their_bank(bank):
    def list_role_changes(holder):
        reply = bank.stage.get("/v1/bank-roles/changes", bank.stage.bank(holder))
        return BankRoleChanges.model_validate_json(reply.body).changes

    (change,) = list_role_changes(bank.made.alice)
    assert (change.role, change.holder) == ("attester", bank.made.attester.account.hex())
    assert (change.holder_before, change.is_current, list_role_changes(bank.made.shop)) == (
        None,
        True,
        [],
    )


@pytest.mark.parametrize("action", ["review", "stop-debits", "stop-credits", "close"])
def test_button_restricts_account_until_lifted(bank, action):
    officer, holder, ledger = bank.officer(), bank.customer(), bank.town
    bank.stage.index_new_blocks()
    path, signer = controls_path(holder), bank.reviewer.account.hex()
    pair = (bank.made.carol, holder) if action == "stop-credits" else (holder, bank.made.carol)
    page = officer.send(path, action=action, signer=signer)
    assert bank.sign(officer, page, bank.reviewer).status == 303
    assert ledger.seal(ledger.make_transfer(*pair, 1_00))[0].reason == RejectReason.DECLINED.number
    lift = re.search(r'name="lift" value="([^"]+)"', officer.open(path).html)[1]
    page = officer.send(path, lift=lift, signer=signer)
    assert bank.sign(officer, page, bank.reviewer).status == 303
    assert ledger.seal(ledger.make_transfer(*pair, 1_00))[0].status == Status.SETTLED


def test_authority_order_is_shown_and_cannot_be_lifted(bank):
    officer, path = bank.officer(), controls_path(bank.made.alice)
    page = officer.open(path)
    assert "Only the authority can lift it" in page.text
    assert f"account:{ORDER.hex()}" not in page.html
    response = officer.send(path, lift=f"account:{ORDER.hex()}", signer=bank.root.account.hex())
    assert (response.status, "freeze authority" in response.text) == (400, True)


def test_alerts_on_linked_accounts_share_case(bank):
    first_case, _, _ = bank.hit(bank.made.alice, "Ilvane Korrusk", 5_00)
    assert bank.hit(bank.made.second, "Dorian Velkasz", 6_00)[0] == first_case


def test_amount_is_released_only_after_all_screening_hits_are_cleared(bank):
    officer, payer = bank.officer(), bank.customer()
    path, first_alert, digest = bank.hit(payer, "Oskel Varnok", 100_00)
    _, second_alert, _ = bank.hit(payer, "Oskel Varnak", 300_00)
    release = {"action": "release", "reference": digest.hex(), "signer": bank.root.account.hex()}
    cleared = officer.send(path, action="clear_hit", alert=first_alert, text="A namesake.")
    assert cleared.headers["location"] == path
    assert officer.send(f"{path}/blocked", **release).status == 400
    lift = {"lift": f"account:{digest.hex()}", "signer": release["signer"]}
    assert officer.send(controls_path(payer), **lift).status == 400
    cleared = officer.send(path, action="clear_hit", alert=second_alert, text="A namesake.")
    assert cleared.headers["location"] == f"{path}/blocked"
    officer = bank.officer()
    assert "300.00 USD is blocked" in officer.open(path).text
    assert bank.sign(officer, officer.send(f"{path}/blocked", **release), bank.root).status == 303
    assert "is blocked on" not in officer.open(path).text
    assert (
        bank.town.seal(bank.town.make_transfer(payer, bank.made.carol, 500_00))[0].status
        == Status.SETTLED
    )


@pytest.mark.control("AML sanctions", "a confirmed hit is seized with two signatures, and exported")
def test_seizure_spans_sessions_and_export_verifies(bank, tmp_path):
    payer, blocked = bank.customer(), bank.made.blocked
    bank.made.seal(
        "split",
        bank.made.make_instruction(
            payer, (payer, bank.made.carol, "USD", 7_00), (payer, bank.made.shop, "USD", 3_00)
        ),
    )
    case, alert, digest = bank.hit(payer, "Oskel Varnik", 120_00)
    path, step = f"{case}/blocked", {"reference": digest.hex(), "action": "sign"}
    confirmed = bank.officer().send(
        case, action="confirm_hit", alert=alert, text="Same birth date."
    )
    assert confirmed.headers["location"] == path
    plan = step | {
        "action": "plan",
        "signer": bank.root.account.hex(),
        "cosigner": bank.reviewer.account.hex(),
    }
    response = bank.officer().send(path, **plan, creditor=bank.made.attester.account.hex())
    assert (response.status, "debits are not stopped" in response.text) == (400, True)
    assert bank.officer().send(path, **plan, creditor=blocked.account.hex()).status == 303
    balance_before = bank.town.balance(blocked)
    for signer, button in ((bank.reviewer, "Endorse the seizure"), (bank.root, "Sign the seizure")):
        officer = bank.officer()
        assert button in officer.open(path).text
        assert bank.town.balance(blocked) == balance_before
        assert bank.sign(officer, officer.send(path, **step), signer).status == 303
    assert bank.town.balance(blocked) == balance_before + 120_00
    assert "block no amount" in officer.open(path).text
    archive = officer.download(f"{case}/export")
    (tmp_path / "case.zip").write_bytes(archive)
    files = read_export(tmp_path / "case.zip")
    assert verify_export(files, bank.town.genesis).ok
    kinds = [payment.get("kind") for payment in json.decode(files["case.json"])["payments"]]
    assert {"seize", "instruction"} <= set(kinds), kinds
