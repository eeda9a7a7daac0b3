"""Officers restrict accounts and resolve screening hits in the pages, against a real ledger."""

import re

import pytest
from msgspec import json

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.api.struct_models import derive_model
from tallystick.services.books.app import work
from tallystick.services.books.compliance.cases.export_verification import (
    read_export,
    verify_export,
)
from tallystick.services.books.compliance.controls import documents as control_documents
from tallystick.services.books.compliance.controls.pages import USAGE
from tests.books.ledgers import ALDER, BIRCH
from tests.books.page_client import PageClient, PagesHarness
from tests.books.reviewers import start_log, submit_with_both_signatures
from tests.books.settlement import ORDER
from tests.unit.services.books.web.fake_bank import FakeBank, controls_path

BankRoleChanges = derive_model(control_documents.BankRoleChanges)

SECRETS = ("777.77", "creening", "nder review", "Restriction", "Controls", "/controls")


@pytest.fixture(scope="module")
def bank(tmp_path_factory):
    fake_bank = FakeBank()
    fake_bank.harness = PagesHarness(
        tmp_path_factory.mktemp("controls"), fake_bank.fake_ledger, submitter=fake_bank
    )
    fake_bank.harness.app[USAGE] = fake_bank.usage
    with fake_bank.harness as harness:
        harness.run(harness.database.write(start_log, harness.vault, ALDER))
        yield fake_bank


def test_remaining_limit_is_hidden_for_declined_payment(bank):
    scenario, payer = bank.scenario, bank.customer()
    scenario.seal("!over_cap", bank.fake_ledger.make_transfer(payer, scenario.shop, 10**12))
    bank.harness.index_new_blocks()
    page_client = PageClient(bank.harness).sign_in(bank.harness.bank(scenario.alice))
    shows_limit = {
        name: "Remaining limit" in page_client.open(f"/payments/{scenario.places[name]}").text
        for name in ("over_cap", "declined", "bounced", "held")
    }
    assert shows_limit == {"over_cap": True, "declined": False, "bounced": False, "held": True}


@pytest.mark.control("AML tipping off", "customers and other banks see no page about controls")
def test_only_bank_and_supervisor_see_controls(bank):
    harness, scenario = bank.harness, bank.scenario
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
    for token in (harness.bank(scenario.alice), harness.supervisor):
        insider = PageClient(harness).sign_in(token)
        for path, text in expected.items():
            assert text in insider.open(path).text, path
    assert f"/compliance/restrictions?bank={ALDER}" in insider.open("/").links("/compliance/")
    assert "100.00 USD was seized" in insider.open(f"/payments/{scenario.places['seized']}").text
    customer = PageClient(harness).sign_in(harness.customer(scenario.alice))
    for path in (*expected, "/", "/rules", f"/payments/{scenario.places['held']}"):
        assert not [secret for secret in SECRETS if secret in customer.open(path).html], path
    other_bank = PageClient(harness).sign_in(harness.token("read:own compliance", BIRCH))
    for path, text in expected.items():
        assert text not in other_bank.open(path).text, path


def test_role_holder_is_named_by_its_role_only_for_its_bank(bank):
    label = f"Attester {bank.scenario.attester.account.hex()[:6]}…"
    staff = PageClient(bank.harness).sign_in(bank.harness.bank(bank.scenario.alice))
    assert label in staff.open("/accounts").text
    other_bank = PageClient(bank.harness).sign_in(bank.harness.bank(bank.scenario.shop))
    assert "Attester" not in other_bank.open("/accounts").text


def test_bank_role_changes_are_listed_for_their_bank(bank):
    def list_role_changes(holder):
        reply = bank.harness.get("/v1/bank-roles/changes", bank.harness.bank(holder))
        return BankRoleChanges.model_validate_json(reply.body).changes

    (change,) = list_role_changes(bank.scenario.alice)
    assert (change.role, change.holder) == ("attester", bank.scenario.attester.account.hex())
    assert (change.holder_before, change.is_current, list_role_changes(bank.scenario.shop)) == (
        None,
        True,
        [],
    )


@pytest.mark.parametrize("action", ["review", "stop-debits", "stop-credits", "close"])
def test_button_restricts_account_until_lifted(bank, action):
    officer, holder, ledger = bank.officer(), bank.customer(), bank.fake_ledger
    bank.harness.index_new_blocks()
    path, signer = controls_path(holder), bank.reviewer.account.hex()
    pair = (
        (bank.scenario.carol, holder) if action == "stop-credits" else (holder, bank.scenario.carol)
    )
    page = officer.send(path, action=action, signer=signer)
    assert bank.sign(officer, page, bank.reviewer).status == 303
    assert ledger.seal(ledger.make_transfer(*pair, 1_00))[0].reason == RejectReason.DECLINED.number
    lift = re.search(r'name="lift" value="([^"]+)"', officer.open(path).html)[1]
    page = officer.send(path, lift=lift, signer=signer)
    assert bank.sign(officer, page, bank.reviewer).status == 303
    assert ledger.seal(ledger.make_transfer(*pair, 1_00))[0].status == Status.SETTLED


def test_authority_order_is_shown_and_cannot_be_lifted(bank):
    officer, path = bank.officer(), controls_path(bank.scenario.alice)
    page = officer.open(path)
    assert "Only the authority can lift it" in page.text
    assert f"account:{ORDER.hex()}" not in page.html
    response = officer.send(path, lift=f"account:{ORDER.hex()}", signer=bank.root.account.hex())
    assert (response.status, "freeze authority" in response.text) == (400, True)


def test_alerts_on_linked_accounts_share_case(bank):
    first_case, _, _ = bank.hit(bank.scenario.alice, "Ilvane Korrusk", 5_00)
    assert bank.hit(bank.scenario.second, "Dorian Velkasz", 6_00)[0] == first_case


def test_amount_is_released_only_after_all_screening_hits_are_cleared(bank):
    officer, payer = bank.officer(), bank.customer()
    path, first_alert, digest = bank.hit(payer, "Oskel Varnok", 100_00)
    _, second_alert, _ = bank.hit(payer, "Oskel Varnak", 300_00)
    release = {"action": "release", "reference": digest.hex(), "signer": bank.root.account.hex()}
    cleared = submit_with_both_signatures(
        officer, path, action="clear_hit", alert=first_alert, text="A namesake."
    )
    assert cleared.headers["location"] == path
    assert officer.send(f"{path}/blocked", **release).status == 400
    lift = {"lift": f"account:{digest.hex()}", "signer": release["signer"]}
    assert officer.send(controls_path(payer), **lift).status == 400
    cleared = submit_with_both_signatures(
        officer, path, action="clear_hit", alert=second_alert, text="A namesake."
    )
    assert cleared.headers["location"] == f"{path}/blocked"
    officer = bank.officer()
    assert "300.00 USD is blocked" in officer.open(path).text
    assert bank.sign(officer, officer.send(f"{path}/blocked", **release), bank.root).status == 303
    assert "is blocked on" not in officer.open(path).text
    assert (
        bank.fake_ledger.seal(bank.fake_ledger.make_transfer(payer, bank.scenario.carol, 500_00))[
            0
        ].status
        == Status.SETTLED
    )


@pytest.mark.control("AML sanctions", "a confirmed hit is seized with two signatures, and exported")
def test_seizure_spans_sessions_and_export_verifies(bank, tmp_path):
    payer, blocked = bank.customer(), bank.scenario.blocked
    bank.scenario.seal(
        "split",
        bank.scenario.make_instruction(
            payer,
            (payer, bank.scenario.carol, "USD", 7_00),
            (payer, bank.scenario.shop, "USD", 3_00),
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
        "text": "Regulation 269/2014.",
        "signer": bank.root.account.hex(),
        "cosigner": bank.reviewer.account.hex(),
    }
    response = bank.officer().send(path, **plan, creditor=bank.scenario.attester.account.hex())
    assert (response.status, "debits are not stopped" in response.text) == (400, True)
    assert bank.officer().send(path, **plan, creditor=blocked.account.hex()).status == 303
    balance_before = bank.fake_ledger.balance(blocked)
    for signer, button in ((bank.reviewer, "Endorse the seizure"), (bank.root, "Sign the seizure")):
        officer = bank.officer()
        assert button in officer.open(path).text
        assert bank.fake_ledger.balance(blocked) == balance_before
        assert bank.sign(officer, officer.send(path, **step), signer).status == 303
    assert bank.fake_ledger.balance(blocked) == balance_before + 120_00
    assert "120.00 USD was seized" in officer.open(path).text
    archive = officer.download(f"{case}/export")
    (tmp_path / "case.zip").write_bytes(archive)
    files = read_export(tmp_path / "case.zip")
    assert verify_export(files, bank.fake_ledger.genesis).ok
    kinds = [payment.get("kind") for payment in json.decode(files["case.json"])["payments"]]
    assert {"seize", "instruction"} <= set(kinds), kinds


def test_cleared_amount_waits_for_a_reviewer_who_does_not_own_the_case(bank, monkeypatch):
    monkeypatch.setattr(work, "find_own_accounts", lambda *_: {bank.reviewer.account})
    case, alert, digest = bank.hit(bank.customer(), "Brenna Oskvist", 12_00)
    officer = bank.officer()
    colleague = bank.harness.token("read:own compliance", ALDER, sub="bo.lind")
    PageClient(bank.harness).sign_in(colleague).send(case, action="assign", me="yes")
    assert case not in officer.open("/").links("/cases/")
    submit_with_both_signatures(officer, case, action="clear_hit", alert=alert, text="A namesake.")
    assert case in officer.open("/").links("/cases/")
    release = {"reference": digest.hex(), "action": "release", "signer": bank.root.account.hex()}
    bank.sign(officer, officer.send(f"{case}/blocked", **release), bank.root)
    assert case not in officer.open("/").links("/cases/")
