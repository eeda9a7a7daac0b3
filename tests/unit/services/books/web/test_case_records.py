"""Each kind of case says who decided what and why, and its export has all that its page shows."""

import io
import json
import re
import zipfile
from hashlib import sha256

import pytest
from lxml import html

from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.books.compliance.cases import export
from tallystick.services.books.compliance.cases.export_verification import verify_export
from tallystick.services.compliance.alerts import AlertSide, AlertSource, NewAlert, raise_alerts
from tallystick.services.compliance.cases import actions
from tallystick.services.compliance.cases.filing import file_alerts
from tallystick.services.database.cursor import parse_position
from tests.books.account_holders import Staff, holder, new_ibans
from tests.books.dialects import DATABASES
from tests.books.hit_bank import open_hit_bank
from tests.books.hub_customers import BAKER, ERIKA, MAX, make_order, serve_hub_bank
from tests.books.ledgers import ALDER
from tests.books.page_client import PageClient
from tests.books.receiving_bank import open_receiving_bank
from tests.unit.services.books.web.fake_bank import controls_path


@pytest.fixture(scope="module", params=DATABASES)
def new_url(request):
    if request.param == "sqlite":
        return lambda: ""
    return request.getfixturevalue("server").create_database


@pytest.fixture(scope="module")
def bank(tmp_path_factory, new_url):
    with open_hit_bank(tmp_path_factory.mktemp("records"), new_url()) as bank:
        bank.name(bank.reviewer, "Carla Diaz")
        yield bank


@pytest.fixture(scope="module")
def hub(tmp_path_factory, new_url):
    with serve_hub_bank(tmp_path_factory.mktemp("hub"), new_url()) as hub:
        yield hub


def sign_in(harness, user="anna.keller"):
    return PageClient(harness).sign_in(harness.token("read:own submit compliance", ALDER, sub=user))


def download(officer, case):
    with zipfile.ZipFile(io.BytesIO(officer.download(f"{case}/export"))) as archive:
        return {name.partition("/")[2]: archive.read(name) for name in archive.namelist()}


def squeeze(text):
    return " ".join(text.split())


def compare_export_with_page(officer, case, flow_payments):
    """Check that the export has the page's payments, history and reasons. Return its summary."""
    page, files = officer.open(case), download(officer, case)
    assert verify_export(files, officer.harness.books.genesis).ok
    tree, document = html.fromstring(page.html), json.loads(files["case.json"])
    summary = squeeze(files["summary.txt"].decode())
    receipts = {name[9:-5] for name in files if name.startswith("receipts/")}
    linked = {link.removeprefix("/payments/") for link in page.links("/payments/")}
    assert (linked - receipts, document["omitted_receipts"]) == (set(), [])

    flow = " ".join(tree.xpath("//*[@aria-labelledby='flow']//li//text()"))
    assert sum(map(int, re.findall(r"(\d+) payments?", flow))) == flow_payments
    events = {event["place"] for event in document["ledger_events"]}
    settled = [item for item in document["payments"] if item["status"] == "settled"]
    moved = [item for item in settled if item["place"] not in events or item.get("kind") == "seize"]
    assert len(moved) == flow_payments

    for entry in tree.xpath("//*[@aria-labelledby='history']//li"):
        heading, byline, *reason = (squeeze(line.text_content()) for line in entry.findall("p"))
        assert re.sub(r"\d+ alerts added", "Alert added", heading.partition(":")[0]) in summary
        names = byline.removesuffix(" · On the ledger").partition(" · ")[2]
        assert names.removeprefix("Signed by ").partition("…")[0] in summary
        assert all(text in summary.replace(" | ", " ") for text in reason)
    return summary


def test_hub_customers_case_has_the_receipts_of_its_flow(hub, monkeypatch):
    run, officer = hub.harness.run, sign_in(hub.harness)
    run(hub.pay(*(make_order(ERIKA, 10) for _ in range(3))))
    run(hub.receive(BAKER, ERIKA, 5))
    hub.set_rules("amount > 500")
    run(hub.pay(make_order(ERIKA, 600)))
    hub.set_rules("amount > 1,000,000")
    (case,) = officer.open(f"/cases?account={ERIKA[1]}").links("/cases/")
    assert "Received 5.00 USD, payments: 1" in compare_export_with_page(officer, case, 5)

    monkeypatch.setattr(export, "RECEIPTS_MAX", 2)
    files = download(officer, case)
    assert b"Not included: 3 receipts" in files["summary.txt"]
    result = verify_export(files, hub.ledger.genesis)
    assert "the receipts of 3 more are omitted" in result.checks[-1].sentence


def test_freeze_case_has_both_accounts_and_names_who_ordered_it(hub):
    staff, officer = Staff(hub), sign_in(hub.harness)
    ibans = new_ibans(2)
    staff.import_rows(*(holder("Ida Brandt", iban) for iban in ibans))
    for iban in ibans:
        staff.pay("Ida Brandt", iban)
    (customer,) = staff.search("Ida Brandt")
    hub.harness.clock.ms = hub.ledger.now_ms
    assert officer.send(customer, text="Court order 12.\nStatus: Closed").status == 303
    (case,) = set(officer.open(customer).links("/cases/"))
    summary = compare_export_with_page(officer, case, 2)
    assert "Freeze ordered by anna.keller | Court order 12." in summary
    assert "Sanctions hit" not in summary
    assert b"\nStatus: Closed" not in download(officer, case)["summary.txt"]


def test_case_without_an_alert_has_its_flow(hub):
    officer = sign_in(hub.harness)
    hub.harness.run(hub.pay(make_order(MAX, 7)))
    case = officer.send("/cases", account=MAX[1], text="A tip.").headers["location"]
    assert "Case opened by anna.keller | A tip." in compare_export_with_page(officer, case, 1)


@pytest.mark.parametrize(
    ("verdict", "has_alert", "heading", "flow_payments"),
    [
        ("let-go", True, "Release of a held payment approved", 2),
        ("deny", True, "Held payment denied", 1),
        ("deny", False, "Held payment denied", 1),
    ],
)
def test_held_payments_case_names_the_decider(bank, verdict, has_alert, heading, flow_payments):
    payer, ledger, harness = bank.customer(), bank.fake_ledger, bank.harness
    held = ledger.make_holdable_payment(payer, bank.scenario.carol, 7_00)
    review = bank.scenario.make_restriction(bank.reviewer, payer, RestrictionFlag.REVIEW)
    ledger.seal(review, held)
    harness.index_new_blocks()
    digest, officer = bank.scenario.digest(held), bank.sign_in()
    path, form = (
        f"/waiting/{digest.hex()}",
        {"account": bank.reviewer.account.hex(), "verdict": verdict},
    )
    if has_alert:
        (place,) = {*officer.open(path).links("/payments/")}
        position = parse_position(place.removeprefix("/payments/")).position
        about = payer.account, AlertSide.OUTGOING, position
        alert = NewAlert(AlertSource.RULE, ALDER, digest.hex(), "Large", ledger.now_ms, *about)
        harness.run(harness.database.write_durably(raise_alerts, [alert]))
        harness.run(file_alerts(harness.books, ledger.now_ms))
        refused = officer.send(path, **form, text="  ")
        assert (refused.status, 'id="reason-error"' in refused.html) == (400, True)
    page = officer.send(path, **form, text="Called the customer.")
    corrected = officer.send(path, **form, text="Called them twice.")
    for _ in range(2):  # as when a page resends the transaction
        bank.sign(officer, page, bank.reviewer)
    bank.sign(officer, corrected, bank.reviewer)
    (case,) = officer.open(f"/cases?account={payer.account.hex()}").links("/cases/")
    summary = compare_export_with_page(officer, case, flow_payments)
    assert summary.count("submitted by anna.keller | Called the customer.") == 1
    assert "submitted by anna.keller | Called them twice." in summary
    assert re.search(rf"{heading}: 7.00 USD at ledger position \S+ signed by Carla Diaz", summary)


def test_signed_freeze_opens_a_case_that_names_its_signer(bank):
    payer, officer = bank.customer(), bank.sign_in()
    bank.harness.index_new_blocks()
    form = {"action": "freeze", "signer": bank.reviewer.account.hex()}
    assert 'id="reason-error"' in officer.send(controls_path(payer), **form, text=" ").html
    page = officer.send(controls_path(payer), **form, text="Police request.")
    assert bank.sign(officer, page, bank.reviewer).status == 303
    (case,) = set(officer.open(controls_path(payer)).links("/cases/"))
    summary = compare_export_with_page(officer, case, 1)
    assert "Restriction submitted by anna.keller | Police request." in summary
    assert re.search(r"Accounts frozen: at ledger position \S+ signed by Carla Diaz", summary)
    closing = officer.send(case, action="decide", outcome="not_suspicious", text="Done.")
    assert (closing.status, "The customer is frozen" in closing.text) == (400, True)


def test_freeze_is_sent_although_its_reason_is_refused(bank, monkeypatch):
    payer, officer = bank.customer(), bank.sign_in()
    bank.harness.index_new_blocks()
    form = {"action": "freeze", "signer": bank.reviewer.account.hex(), "text": "Police request."}
    page = officer.send(controls_path(payer), **form)
    monkeypatch.setattr(actions, "is_erasure_recorded", lambda *_: True)
    text = bank.sign(officer, page, bank.reviewer).text
    assert "Change applied" in text
    assert "Your reason may not have been saved" in text


def test_seizure_names_both_signers_and_its_reason(bank):
    officer = bank.sign_in()
    case, alert, digest = bank.hit(bank.customer(), "Oskel Varnik", 120_00)
    officer.send(case, action="confirm_hit", alert=alert, text="Same birth date.")
    path, step = f"{case}/blocked", {"reference": digest.hex()}
    holders = {"signer": bank.root, "cosigner": bank.reviewer, "creditor": bank.scenario.blocked}
    plan = step | {name: item.account.hex() for name, item in holders.items()}
    assert officer.send(path, action="plan", **plan, text=" ").status == 400
    assert officer.send(path, action="plan", **plan, text="Order 7.").status == 303
    for signer in bank.reviewer, bank.root:
        assert bank.sign(officer, officer.send(path, action="sign", **step), signer).status == 303
    summary = compare_export_with_page(officer, case, 2)
    assert re.search(r"Seizure prepared by anna.keller .* Order 7.", summary)
    assert re.search(r"Amount seized: 120.00 USD .* by Carla Diaz and Root account", summary)


def test_held_credits_case_has_its_receipt_and_both_clearances(tmp_path, new_url):
    with open_receiving_bank(tmp_path, new_url()) as gateway:
        gateway.bank.import_name("Ravenko Stellmire")
        gateway.receive("Ravenko Stellmire")
        gateway.bank.decide("Ravenko Stellmire", "clear_hit")
        gateway.work(5)
        case, officer = gateway.bank.find_hit("Ravenko Stellmire")[0], gateway.bank.sign_in()
        files, page = download(officer, case), officer.open(case)
        assert verify_export(files, gateway.ledger.genesis).ok
        summary = squeeze(files["summary.txt"].decode())
        for link in page.links("/payments/"):
            assert f"receipts/{link.removeprefix('/payments/')}.json" in files
        (payment,) = json.loads(files["case.json"])["stopped_payments"]
        assert payment["status"] in page.text
        assert f"Stopped payment of 12.50 USD: {payment['status']}" in summary
        assert "clear a hit by anna.keller" in summary
        assert "hit cleared by ben.okafor" in summary


def test_export_of_an_earlier_release_verifies_and_says_what_it_cannot_show(hub):
    officer = sign_in(hub.harness)
    hub.harness.run(hub.pay(make_order(MAX, 8)))
    files = download(
        officer, officer.send("/cases", account=MAX[1], text="Old.").headers["location"]
    )
    document, manifest = json.loads(files["case.json"]), json.loads(files["manifest.json"])
    del document["omitted_receipts"]
    files["case.json"] = json.dumps(document).encode()
    manifest["files"]["case.json"] = sha256(files["case.json"]).hexdigest()
    result = verify_export(
        files | {"manifest.json": json.dumps(manifest).encode()}, hub.ledger.genesis
    )
    assert result.ok
    assert "does not say whether it omits any" in result.checks[-1].sentence
