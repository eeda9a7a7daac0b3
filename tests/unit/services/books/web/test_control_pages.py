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
from tallystick.network.wire.reason_codes import RejectReason, reason_of
from tallystick.network.wire.transactions import Appoint, Attest, Subject
from tallystick.network.wire.transactions.controls import Assessment, RestrictionFlag
from tallystick.services.books.api.control_schemas import BankRoleChanges
from tallystick.services.books.cases.export_verification import read_export, verify_export
from tallystick.services.books.cases.filing import file_alerts
from tallystick.services.books.node_limits import AccountUsage, RowUsage
from tallystick.services.books.store.screening_hits import BlockedPayment, ListMatch, ScreenedParty
from tallystick.services.books.web.account_controls import USAGE
from tallystick.services.fraud.screening.hit_alerts import Finding, record_findings
from tallystick.wallet.core.outcomes import Rejected, Settled
from tests.books.ledgers import ALDER, BIRCH
from tests.books.settlement import ORDER, settlement_town
from tests.books.visitor import PagesStage, Visitor
from tests.sim.crypto import spend_key

SECRETS = ("777.77", "creening", "nder review", "Restriction", "Controls", "/controls")


@dataclass
class Bank:
    """Alder Bank. It stands in for the nodes by ordering each transaction in the test ledger."""

    made: object = field(default_factory=settlement_town.__wrapped__)

    def __post_init__(self):
        made, self.town = self.made, self.made.town
        self.root, self.reviewer = self.town.root(ALDER), self.town.open(ALDER)
        appointed = {"deciders": (self.reviewer.account,), "two_above": (), "replaces": ZERO}
        made.seal(
            "appointed stopped",
            made.signed(Appoint, self.root, **appointed),
            made.restricts(self.root, made.blocked, RestrictionFlag.NO_DEBITS),
        )

    async def reviewers(self, bank, token):
        return [self.reviewer.account]

    async def send(self, signed, token):
        (outcome,) = self.town.seal(signed.raw)
        receipt = SimpleNamespace(outcome=outcome)
        if outcome.status == Status.REJECTED:
            return Rejected(signed.reference, receipt, reason_of(outcome.reason))
        return Settled(signed.reference, receipt)

    async def usage(self, account):
        row = RowUsage("USD", "bank", "sent_amount", "week", False, 1_234_56, self.town.now_ms)
        return AccountUsage(1, (row,))

    def officer(self):
        """Return a new browser session."""
        return Visitor(self.stage).signed_in(self.stage.token("read:own submit compliance", ALDER))

    def sign(self, officer, page, holder):
        """Sign the page's transaction as a browser wallet would, and submit it."""
        assert page.status == 200, page.text
        typed = json.decode(unescape(re.search(r'data-typed="([^"]+)"', page.html)[1]))
        signed = Account.from_key(spend_key(holder.key).secret).sign_message(
            encode_typed_data(full_message=typed)
        )
        hidden = dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page.html))
        sent = officer.post(
            "/compliance/send", hidden | {"signature": f"0x{bytes(signed.signature).hex()}"}
        )
        self.stage.take()
        return sent

    def customer(self):
        holder = self.town.open(ALDER)
        self.town.seal(self.town.issues(holder, 500_00))
        return holder

    def hit(self, payer, name, minor):
        """Have a payment declined because of a hit on `name`. Return its case's path and alert."""
        made, stage = self.made, self.stage
        raw = made.instruction(payer, (payer, made.carol, "USD", minor))
        digest, value = made.digest(raw), Assessment(None, True).value
        assessed = {"subject": int(Subject.ASSESSMENT), "value": value, "basis": ZERO}
        made.seal("assessed !hit", made.signed(Attest, made.attester, id=digest, **assessed), raw)
        stage.take()
        match = ListMatch("eu", "NK-1", b"1", name, 100, (), ())
        blocked = BlockedPayment(digest, payer.account, ZERO, "USD", minor, self.town.now_ms)
        finding = Finding(ALDER, ScreenedParty(name, "payee"), (match,), payer.account, blocked)
        stage.run(stage.database.keep(record_findings, stage.vault, [finding], self.town.now_ms))
        stage.run(file_alerts(stage.books, self.town.now_ms))
        token = stage.token("read:own compliance", ALDER)
        listed = json.decode(stage.get(f"/v1/cases?account={payer.account.hex()}", token).body)
        (path,) = (f"/cases/{each['number']}" for each in listed["cases"])
        alerts = json.decode(stage.get(f"/v1{path}", token).body)["alerts"]
        return path, next(each["id"] for each in alerts if each["screened_name"] == name), digest


@pytest.fixture(scope="module")
def bank(tmp_path_factory):
    made = Bank()
    made.stage = PagesStage(tmp_path_factory.mktemp("controls"), made.town, pays=made)
    made.stage.app[USAGE] = made.usage
    with made.stage:
        yield made


def controls_of(holder):
    return f"/accounts/{holder.account.hex()}/controls"


def test_the_remaining_limit_is_not_shown_for_a_declined_payment(bank):
    made, payer = bank.made, bank.customer()
    made.seal("!over_cap", bank.town.pays(payer, made.shop, 10**12))
    bank.stage.take()
    visitor = Visitor(bank.stage).signed_in(bank.stage.bank(made.alice))
    shown = {
        name: "Remaining limit" in visitor.open(f"/payments/{made.places[name]}").text
        for name in ("over_cap", "declined", "bounced", "held")
    }
    assert shown == {"over_cap": True, "declined": False, "bounced": False, "held": True}


@pytest.mark.control("AML tipping off", "customers and other banks see no page about controls")
def test_only_the_bank_and_the_supervisor_see_controls(bank):
    stage, made = bank.stage, bank.made
    expected = {
        controls_of(made.alice): "1,234.56 USD used Counted since",
        "/rules/limits": "777.77 USD",
        "/rules/limits?view=history": "Added: Hold if the amount sent",
        "/rules/limits?view=roles": "attester Assigned to",
        "/compliance/restrictions": "Under review Customer with 2 accounts",
        "/compliance/restrictions?view=history": "Money seized",
        f"/payments/{made.places['declined']}": "777.77 USD: needs review",
        f"/payments/{made.places['hit']}": "Bank rule: a sanctions screening hit: rejected",
        "/compliance": "777.77 USD: needs review",
    }
    for token in (stage.bank(made.alice), stage.supervisor):
        insider = Visitor(stage).signed_in(token)
        for path, text in expected.items():
            assert text in insider.open(path).text, path
    assert f"/compliance/restrictions?bank={ALDER}" in insider.open("/").links("/compliance/")
    assert "100.00 USD was seized" in insider.open(f"/payments/{made.places['seized']}").text
    customer = Visitor(stage).signed_in(stage.customer(made.alice))
    for path in (*expected, "/", "/rules", f"/payments/{made.places['held']}"):
        assert not [each for each in SECRETS if each in customer.open(path).html], path
    other = Visitor(stage).signed_in(stage.token("read:own compliance", BIRCH))
    for path, text in expected.items():
        assert text not in other.open(path).text, path


def test_bank_role_changes_are_listed_for_their_bank(bank):
    def listed(holder):
        reply = bank.stage.get("/v1/bank-roles/changes", bank.stage.bank(holder))
        return BankRoleChanges.model_validate_json(reply.body).changes

    (change,) = listed(bank.made.alice)
    assert (change.role, change.holder) == ("attester", bank.made.attester.account.hex())
    assert (change.holder_before, change.is_current, listed(bank.made.shop)) == (None, True, [])


@pytest.mark.parametrize("action", ["review", "stop-debits", "stop-credits", "close"])
def test_a_button_restricts_an_account_until_it_is_lifted(bank, action):
    officer, holder, town = bank.officer(), bank.customer(), bank.town
    bank.stage.take()
    path, signer = controls_of(holder), bank.reviewer.account.hex()
    pair = (bank.made.carol, holder) if action == "stop-credits" else (holder, bank.made.carol)
    page = officer.send(path, action=action, signer=signer)
    assert bank.sign(officer, page, bank.reviewer).status == 303
    assert town.seal(town.pays(*pair, 1_00))[0].reason == RejectReason.DECLINED.number
    lift = re.search(r'name="lift" value="([^"]+)"', officer.open(path).html)[1]
    page = officer.send(path, lift=lift, signer=signer)
    assert bank.sign(officer, page, bank.reviewer).status == 303
    assert town.seal(town.pays(*pair, 1_00))[0].status == Status.SETTLED


def test_an_order_is_shown_and_cannot_be_lifted(bank):
    officer, path = bank.officer(), controls_of(bank.made.alice)
    page = officer.open(path)
    assert "Only the authority can lift it" in page.text
    assert f"account:{ORDER.hex()}" not in page.html
    refused = officer.send(path, lift=f"account:{ORDER.hex()}", signer=bank.root.account.hex())
    assert (refused.status, "freeze authority" in refused.text) == (400, True)


def test_alerts_on_linked_accounts_share_a_case(bank):
    first, _, _ = bank.hit(bank.made.alice, "Ilvane Korrusk", 5_00)
    assert bank.hit(bank.made.second, "Dorian Velkasz", 6_00)[0] == first


def test_an_amount_is_released_only_when_all_of_its_hits_are_cleared(bank):
    officer, payer = bank.officer(), bank.customer()
    path, first, digest = bank.hit(payer, "Oskel Varnok", 100_00)
    _, second, _ = bank.hit(payer, "Oskel Varnak", 300_00)
    release = {"action": "release", "reference": digest.hex(), "signer": bank.root.account.hex()}
    cleared = officer.send(path, action="clear_hit", alert=first, text="A namesake.")
    assert cleared.headers["location"] == path
    assert officer.send(f"{path}/blocked", **release).status == 400
    lift = {"lift": f"account:{digest.hex()}", "signer": release["signer"]}
    assert officer.send(controls_of(payer), **lift).status == 400
    cleared = officer.send(path, action="clear_hit", alert=second, text="A namesake.")
    assert cleared.headers["location"] == f"{path}/blocked"
    officer = bank.officer()
    assert "300.00 USD is blocked" in officer.open(path).text
    assert bank.sign(officer, officer.send(f"{path}/blocked", **release), bank.root).status == 303
    assert "is blocked on" not in officer.open(path).text
    assert (
        bank.town.seal(bank.town.pays(payer, bank.made.carol, 500_00))[0].status == Status.SETTLED
    )


@pytest.mark.control("AML sanctions", "a confirmed hit is seized with two signatures, and exported")
def test_a_seizure_continues_in_new_sessions_and_its_export_verifies(bank, tmp_path):
    payer, blocked = bank.customer(), bank.made.blocked
    bank.made.seal(
        "split",
        bank.made.instruction(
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
    unstopped = bank.officer().send(path, **plan, creditor=bank.made.attester.account.hex())
    assert (unstopped.status, "debits are not stopped" in unstopped.text) == (400, True)
    assert bank.officer().send(path, **plan, creditor=blocked.account.hex()).status == 303
    before = bank.town.balance(blocked)
    for signer, button in ((bank.reviewer, "Endorse the seizure"), (bank.root, "Sign the seizure")):
        officer = bank.officer()
        assert button in officer.open(path).text
        assert bank.town.balance(blocked) == before
        assert bank.sign(officer, officer.send(path, **step), signer).status == 303
    assert bank.town.balance(blocked) == before + 120_00
    assert "block no amount" in officer.open(path).text
    archive = officer.download(f"{case}/export")
    (tmp_path / "case.zip").write_bytes(archive)
    files = read_export(tmp_path / "case.zip")
    assert verify_export(files, bank.town.genesis).ok
    kinds = [each.get("kind") for each in json.decode(files["case.json"])["payments"]]
    assert {"seize", "instruction"} <= set(kinds), kinds
