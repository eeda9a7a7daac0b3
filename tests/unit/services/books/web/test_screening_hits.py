"""What a sanctions hit does to pending payments, accounts and blocked amounts."""

import io
import zipfile
from base64 import b64encode
from contextlib import nullcontext

import pytest
from msgspec import msgpack
from sqlalchemy import update

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.governance_records import (
    APPOINTMENT,
    appointment_key,
    setting_digest,
)
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import Appoint, Attest, LinkCustomer, Subject, TwoAbove
from tallystick.network.wire.transactions.codec import decode_canonical
from tallystick.network.wire.transactions.controls import (
    POSSIBLE_MATCH,
    Assessment,
    LimitSet,
    RestrictionFlag,
)
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.services.compliance.cases.blocked_amount_queries import list_blocked_amounts
from tallystick.services.compliance.cases.filing import file_alerts
from tallystick.services.compliance.cases.freezes import list_due_freezes
from tallystick.services.compliance.cases.seizures import _decode_plan
from tallystick.services.compliance.restores.screening_state import (
    merge_screening_state,
    read_lists_and_hits,
)
from tallystick.services.compliance.screening.hits import (
    BlockedPayment,
    ListMatch,
    ScreenedParty,
    load_hits,
)
from tallystick.services.compliance.screening.requests import (
    ScreeningRequest,
    add_requests,
    load_requests,
    outgoing_request_key,
)
from tallystick.services.database.tables.screening import HITS
from tallystick.services.database.visibility import Viewer
from tallystick.services.fraud.screening import enforcement, pending_sweep
from tallystick.services.fraud.screening.hit_alerts import Finding, record_findings
from tests.books.dialects import DATABASES
from tests.books.hit_bank import open_hit_bank
from tests.books.ledgers import ALDER, BIRCH
from tests.books.page_client import PageClient
from tests.books.reviewers import REVIEWERS
from tests.books.settlement import SCREENING_ROW


@pytest.fixture(
    scope="module",
    params=DATABASES,
)
def bank(request, tmp_path_factory):
    url = "" if request.param == "sqlite" else request.getfixturevalue("server").create_database()
    with open_hit_bank(tmp_path_factory.mktemp("hits"), url) as hit_bank:
        yield hit_bank


@pytest.fixture(params=DATABASES)
def level_7_bank(request, tmp_path):
    """A bank that stores holds and blocks of level 7, until the test upgrades its ledger."""
    url = "" if request.param == "sqlite" else request.getfixturevalue("server").create_database()
    with open_hit_bank(tmp_path, url, level=7) as hit_bank:
        yield hit_bank


def can_capture(bank, payee, authorization):
    capture = bank.scenario.make_resolve(payee, authorization, ResolveAction.CAPTURE, 1_00)
    return bank.fake_ledger.seal(capture)[0].status == Status.SETTLED


def can_pay(bank, payer):
    (outcome,) = bank.fake_ledger.seal(
        bank.fake_ledger.make_transfer(payer, bank.scenario.carol, 1)
    )
    return outcome.status == Status.SETTLED


def list_steps(bank, holder):
    viewer = Viewer("bank", participant=ALDER)
    amounts = bank.harness.run(
        bank.harness.books.run_query(list_blocked_amounts, viewer, holder.account)
    )
    return sorted((amount.step, amount.amount_minor) for amount in amounts)


def list_customer(bank, name):
    customer = bank.customer()
    bank.name(customer, name)
    bank.publish(name)
    return customer


def close_case(bank, path, outcome="sanctions_match"):
    return bank.sign_in().send(path, action="decide", outcome=outcome, text="Reported.")


def test_screening_hit_on_payee_pauses_authorization_until_cleared(bank):
    payer, payee = bank.customer(), bank.fake_ledger.open(BIRCH)
    own = bank.authorize(payer, payee, 5_00)
    bank.fake_ledger.seal(bank.fake_ledger.make_issue(bank.scenario.carol, 5_00))
    foreign = bank.authorize(bank.scenario.carol, payee, 5_00)
    bank.name(payee, "Quorin Valtesk")
    bank.publish("VALTESK, Quorin")
    assert (can_capture(bank, payee, own), can_capture(bank, payee, foreign)) == (False, True)
    bank.harness.index_new_blocks()
    path = f"/pending/{bank.scenario.digest(own).hex()}"
    assert "Undecided sanctions hit: Quorin Valtesk" in bank.sign_in().open(path).text
    assert (
        "sanctions"
        not in PageClient(bank.harness).sign_in(bank.harness.bank(payee)).open(path).text
    )
    assert bank.decide("Quorin Valtesk", "clear_hit").status == 303
    bank.restart_service()
    bank.enforce()
    assert can_capture(bank, payee, own)


def test_pause_is_repeated_after_unknown_outcome(bank):
    payer, payee = bank.customer(), bank.scenario.shop
    authorization = bank.authorize(payer, payee, 5_00)
    bank.name(payer, "Brannoc Ystrevel")
    bank.is_cut_off = True
    with pytest.raises(OperationalError):
        bank.publish("YSTREVEL, Brannoc")
    bank.is_cut_off = False
    bank.enforce()
    assert not can_capture(bank, payee, authorization)


def test_confirming_hit_cancels_payments_and_freezes_linked_accounts(bank):
    named, linked = bank.customer(), bank.customer()
    holders = tuple(sorted((named.account, linked.account)))
    link = bank.scenario.make_transaction(
        LinkCustomer, bank.root, customer=b"h" * 32, holders=holders
    )
    bank.scenario.seal("linked", link)
    authorization = bank.authorize(linked, bank.scenario.shop, 5_00)
    bank.name(named, "Hedrik Bolzamir")
    bank.publish("BOLZAMIR, Hedrik")
    assert not can_capture(bank, bank.scenario.shop, authorization)
    bank.decide("Hedrik Bolzamir", "confirm_hit")
    path, _ = bank.find_hit("Hedrik Bolzamir")
    assert "is not frozen yet" in close_case(bank, path).text
    bank.enforce()
    bank.enforce()  # which blocks the amount of the authorization that has ended
    assert bank.fake_ledger.balance(linked) == 500_00
    assert (can_pay(bank, named), can_pay(bank, linked)) == (False, False)
    assert "has a confirmed hit" in close_case(bank, path, "false_positive").text
    bank.decide("Hedrik Bolzamir", "clear_hit")
    bank.enforce()
    assert can_pay(bank, linked)
    events = bank.read_json(f"/v1{path}")["ledger_events"]
    assert [event["kind"] for event in events] == ["frozen", "unfrozen"]
    assert "Sign its release" in close_case(bank, path, "false_positive").text
    fields = {
        "reference": bank.scenario.digest(authorization),
        "lift": int(RestrictionFlag.BLOCK_AMOUNT),
    }
    bank.scenario.seal("released", bank.scenario.make_restriction(bank.root, linked, 0, **fields))
    bank.enforce()
    assert close_case(bank, path, "false_positive").status == 303


@pytest.mark.parametrize(
    ("name", "stale", "latest"),
    [("Orsolya Venkrath", "clear_hit", "confirm_hit"), ("Tibor Almaquist", "", "clear_hit")],
)
def test_delayed_transaction_does_not_undo_a_later_decision(bank, name, stale, latest):
    customer, delayed = list_customer(bank, name), []

    async def stall(drafts):
        delayed.extend(drafts)
        raise OperationalError("no validator responded")

    bank.decide(name, "confirm_hit")
    if stale:
        bank.enforce()
        bank.decide(name, stale)
    bank.enforcement._submit = stall
    with pytest.raises(OperationalError):
        bank.enforce()
    bank.restart_service()
    bank.decide(name, latest)
    bank.enforce()
    assert None in bank.harness.run(bank._submit(delayed))
    bank.fake_ledger.now_ms += enforcement.CONTROL_VALID_MS
    bank.fake_ledger.seal()
    bank.enforce()
    assert can_pay(bank, customer) == (latest == "clear_hit")
    assert not bank.harness.run(
        bank.harness.database.read(list_due_freezes, bank.harness.vault, ALDER)
    )


def test_declined_freeze_records_officer_and_reason(bank):
    customer = list_customer(bank, "Ilsabet Kronvade")
    response = bank.decide("Ilsabet Kronvade", "confirm_hit", freeze="no", no_freeze_reason=" ")
    assert "Enter a reason for not freezing" in response.text
    bank.decide("Ilsabet Kronvade", "confirm_hit", freeze="no", no_freeze_reason="Licence 12.")
    bank.enforce()
    path, _ = bank.find_hit("Ilsabet Kronvade")
    event = bank.read_json(f"/v1{path}")["history"][-1]
    assert (event["kind"], event["author"], event["text"]) == (
        "freeze_declined",
        "anna.keller",
        "Licence 12.",
    )
    assert can_pay(bank, customer)
    assert close_case(bank, path).status == 303


def test_hold_from_level_7_shows_hit_and_is_blocked_when_confirmed(level_7_bank):
    bank = level_7_bank
    payer, payee = bank.customer(), bank.fake_ledger.open(BIRCH)
    held = bank.fake_ledger.make_holdable_payment(payer, payee, 7_00)
    review = bank.scenario.make_restriction(bank.root, payer, RestrictionFlag.REVIEW)
    bank.scenario.seal("review held", review, held)
    bank.name(payee, "Tavrik Olmusen")
    bank.publish("OLMUSEN, Tavrik")
    path = f"/waiting/{bank.scenario.digest(held).hex()}"
    assert "Undecided sanctions hit: Tavrik Olmusen" in bank.sign_in().open(path).text
    staff = bank.sign_in(scopes="")
    assert "Held for review." in staff.open(path).text
    assert "sanctions" not in staff.open(path).text
    assert staff.send(path, verdict="let-go", account=bank.root.account.hex()).status == 409
    customer = PageClient(bank.harness).sign_in(bank.harness.customer(payer))
    assert "sanctions" not in customer.open(path).text
    bank.fake_ledger.upgrade_to()
    bank.restart_service()
    bank.decide("Tavrik Olmusen", "confirm_hit")
    bank.enforce()
    assert (bank.fake_ledger.balance(payee), list_steps(bank, payer)) == (0, [("seize", 7_00)])


@pytest.mark.parametrize(
    ("name", "is_paused"), [("Ysolde Marrek", True), ("Corvin Teszlar", False)]
)
def test_confirmed_hold_is_blocked_once_and_attester_cannot_lift_it(bank, name, is_paused):
    scenario, ledger = bank.scenario, bank.fake_ledger
    payer, payee = bank.customer(), ledger.open(BIRCH)
    held = ledger.make_holdable_payment(payer, payee, 7_00)
    scenario.seal(
        "review held", scenario.make_restriction(bank.root, payer, RestrictionFlag.REVIEW), held
    )
    bank.name(payee, name)
    bank.is_cut_off = not is_paused
    with nullcontext() if is_paused else pytest.raises(OperationalError):
        bank.publish(name)
    bank.harness.run(file_alerts(bank.harness.books, ledger.now_ms))
    bank.decide(name, "confirm_hit")
    bank.is_cut_off = False
    bank.enforce()
    assert list_steps(bank, payer) == [("seize", 7_00)]
    lift = {"reference": scenario.digest(held), "lift": int(RestrictionFlag.BLOCK_AMOUNT)}
    scenario.seal(
        "!lifted reviewed !overdrawn paid",
        scenario.make_restriction(scenario.attester, payer, 0, **lift),
        scenario.make_restriction(bank.root, payer, 0, lift=int(RestrictionFlag.REVIEW)),
        ledger.make_transfer(payer, scenario.carol, 493_01),
        ledger.make_transfer(payer, scenario.carol, 493_00),
    )
    scenario.seal("released", scenario.make_restriction(bank.reviewer, payer, 0, **lift))


def test_two_reviewers_lift_a_restriction_on_the_pages(tmp_path):
    with open_hit_bank(tmp_path) as bank:
        scenario, payer = bank.scenario, bank.customer()
        current = APPOINTMENT.decode(bank.fake_ledger.ledger.state.record(appointment_key(ALDER)))
        fields = {
            "deciders": current.deciders,
            "two_above": (TwoAbove("USD", 0),),
            "replaces": setting_digest(current),
        }
        scenario.seal(
            "dual frozen",
            scenario.make_transaction(Appoint, bank.root, **fields),
            scenario.make_restriction(bank.root, payer, RestrictionFlag.NO_DEBITS),
        )
        officer, path = bank.officer(), f"/accounts/{payer.account.hex()}/controls"
        bank.harness.index_new_blocks()

        def lift(signer):
            page = officer.send(path, lift=f"account:{'00' * 32}", signer=signer.account.hex())
            return bank.sign(officer, page, signer)

        first = lift(bank.reviewer)
        assert (first.status, "Your approval is recorded" in first.text) == (202, True)
        assert path in officer.open("/").links("/accounts/")
        assert lift(bank.root).status == 303
        assert path not in officer.open("/").links("/accounts/")


def test_queued_gateway_payment_is_screened_again_and_cancelled(bank):
    queued, harness = bank.queue(bank.fake_ledger.get_root_holder(BIRCH), 3_00), bank.harness
    payment = decode_canonical(queued)
    key, party = (
        outgoing_request_key(payment.account, payment.id),
        ScreenedParty("Zoran Mekvist", "creditor"),
    )
    people = (harness.vault.get_or_create_person(*party.marks),)
    request = ScreeningRequest(
        key, ALDER, payment.account, None, bank.fake_ledger.now_ms, people, (party,)
    )
    harness.run(harness.database.write_durably(add_requests, harness.vault, [request]))
    bank.enforce()
    (stored,) = harness.run(harness.database.read(load_requests, harness.vault, [key]))
    assert stored.until_ms == payment.settle_by_ms
    bank.publish("MEKVIST, Zoran")
    page = bank.sign_in().open(f"/queue/{bank.scenario.digest(queued).hex()}")
    assert "Undecided sanctions hit: Zoran Mekvist" in page.text
    bank.decide("Zoran Mekvist", "confirm_hit")
    bank.enforce()
    path, _ = bank.find_hit("Zoran Mekvist")
    endings = [alert["ended"] for alert in bank.read_json(f"/v1{path}")["alerts"]]
    assert [ending["reason"] for ending in endings if ending] == ["REVOKED"]


def test_application_token_cannot_clear_hit(bank):
    list_customer(bank, "Perrin Dastrovic")
    bank_name = next(
        entry.name for entry in bank.fake_ledger.genesis.participants if entry.id == ALDER
    )
    response = bank.decide("Perrin Dastrovic", "clear_hit", user=bank_name)
    assert "application token cannot clear" in response.text
    assert bank.find_hit("Perrin Dastrovic")[1]["state"] == "open"


def test_clearing_hit_requires_two_officers(bank):
    name, (anna, ben) = "Ulmira Fenzakov", REVIEWERS
    list_customer(bank, name)
    bank.decide(name, "clear_hit", anna)
    assert "A second officer must sign too" in bank.decide(name, "clear_hit", anna).text
    _, hit = bank.find_hit(name)
    assert (hit["state"], hit["first_approver"]) == ("open", anna)
    bank.decide(name, "confirm_hit", ben)
    bank.decide(name, "clear_hit", ben)
    assert bank.find_hit(name)[1]["state"] == "confirmed"
    bank.decide(name, "clear_hit", anna)
    assert bank.find_hit(name)[1]["state"] == "cleared"


def decline_gateway_payment(bank, name, amount_minor):
    """Have a payment of the root account declined because of a hit on a creditor's name."""
    scenario, harness, now_ms = bank.scenario, bank.harness, bank.fake_ledger.now_ms
    raw = bank.fake_ledger.make_transfer(
        bank.root, bank.fake_ledger.get_root_holder(BIRCH), amount_minor
    )
    fields = {"subject": int(Subject.ASSESSMENT), "value": Assessment(None, True).value}
    digest = scenario.digest(raw)
    attest = scenario.make_transaction(Attest, scenario.attester, id=digest, basis=ZERO, **fields)
    scenario.seal("assessed !hit", attest, raw)
    blocked = BlockedPayment(digest, bank.root.account, ZERO, "USD", amount_minor, now_ms)
    matches = (ListMatch("test", "9", b"9", name.upper(), 100, (), ()),)
    finding = Finding(ALDER, ScreenedParty(name, "creditor"), matches, bank.root.account, blocked)
    harness.run(harness.database.write_durably(record_findings, harness.vault, [finding], now_ms))


def screen_root_account(bank):
    rows = LimitSet("USD", 0, bank.root.account, (SCREENING_ROW,), ZERO)
    funding = bank.fake_ledger.make_issue(bank.root, 900_00)
    bank.scenario.seal("rule funded", bank.scenario.make_policy_change(ALDER, rows), funding)


def test_gateway_hits_have_separate_cases_and_amounts(level_7_bank):
    bank = level_7_bank
    screen_root_account(bank)
    for amount_minor in range(1_01, 1_17):
        decline_gateway_payment(bank, "Drovenhall Shipping", amount_minor)
    decline_gateway_payment(bank, "Molvik Tessarin", 1_17)  # level 7 has 16 places
    bank.fake_ledger.upgrade_to()
    bank.enforce()
    bank.decide("Drovenhall Shipping", "clear_hit")
    bank.decide("Molvik Tessarin", "confirm_hit")
    assert list_steps(bank, bank.root) == [("release", minor) for minor in range(1_01, 1_17)]
    path, _ = bank.find_hit("Drovenhall Shipping")
    assert path != bank.find_hit("Molvik Tessarin")[0]
    officer = bank.sign_in()
    assert officer.open(path).text.count("DROVENHALL SHIPPING") == 1
    assert f"{path.rpartition('/')[2]}: Drovenhall Shipping" in officer.open("/cases").text


def test_seizure_of_shared_blocked_funds_is_limited_to_confirmed_payment(bank):
    payer, officer = bank.customer(), bank.sign_in()
    path, _, digest = bank.hit(payer, "Aldous Verenko", 9_00)
    bank.hit(payer, "Casimir Ondrell", 4_00)
    bank.decide("Aldous Verenko", "clear_hit")
    bank.decide("Casimir Ondrell", "confirm_hit")
    assert list_steps(bank, payer) == [("seize", 4_00)]
    form = {"reference": digest.hex(), "creditor": bank.scenario.blocked.account.hex()}
    form |= {"signer": bank.root.account.hex(), "cosigner": bank.reviewer.account.hex()}
    assert officer.send(f"{path}/blocked", action="plan", text="Order 7.", **form).status == 303
    for signer in (bank.reviewer, bank.root):
        bank.sign(officer, officer.send(f"{path}/blocked", action="sign", **form), signer)
    assert list_steps(bank, payer) == [("release", 5_00)]
    bank.sign(officer, officer.send(f"{path}/blocked", action="release", **form), bank.root)
    history = officer.open(path).text
    assert "Amount seized : 4.00 USD" in history
    assert "Amount released : 5.00 USD" in history


def test_seizure_plan_in_legacy_format_is_readable():
    fields = b"r" * 16, b"s" * 20, b"c" * 20, b"b" * 20, 4_00, 1_000
    for asset in ((), ("USD",)):
        plan = _decode_plan(b64encode(msgpack.encode((*fields, *asset))).decode())
        assert (plan.reference, plan.creditor, plan.amount_minor, plan.asset) == (
            "72" * 16,
            "62" * 20,
            4_00,
            "".join(asset),
        )


def test_export_includes_sanctions_list_version(bank):
    list_customer(bank, "Evander Thulmark")
    version = len(bank.entries)
    bank.publish("Unrelated Entry")
    path, hit = bank.find_hit("Evander Thulmark")
    archive = zipfile.ZipFile(io.BytesIO(bank.sign_in().download(f"{path}/export")))
    summary = archive.read(f"case-{path.rpartition('/')[2]}/summary.txt").decode()
    assert [entry["version"] for entry in hit["lists"]] == [version]
    assert f"List: test, version {version}" in summary


def test_case_cannot_be_reopened_while_another_is_open(bank):
    officer, form = bank.sign_in(), {"account": bank.customer().account.hex(), "text": "A call."}
    bank.harness.index_new_blocks()
    first = officer.send("/cases", **form).headers["location"]
    assert close_case(bank, first, "not_suspicious").status == 303
    second = officer.send("/cases", **form).headers["location"]
    assert (
        "is open for the same customer" in officer.send(first, action="reopen", text="News.").text
    )
    close_case(bank, second, "not_suspicious")
    assert officer.send(first, action="reopen", text="News.").status == 303


def test_restore_keeps_freezes(bank):
    list_customer(bank, "Sorrel Vantongir")
    bank.decide("Sorrel Vantongir", "confirm_hit")
    bank.enforce()
    hit_id, vault = bytes.fromhex(bank.find_hit("Sorrel Vantongir")[1]["id"]), bank.harness.vault

    def restore_older_state(connection):
        with connection.begin_nested() as savepoint:
            replaced = read_lists_and_hits(connection)
            connection.execute(update(HITS).values(state="open", freeze_state=None))
            merge_screening_state(connection, vault, replaced)
            (hit,) = load_hits(connection, vault, ALDER, [hit_id])
            result = hit.state, hit.freeze_state
            savepoint.rollback()
        return result

    assert bank.harness.run(bank.harness.database.write(restore_older_state)) == ("open", "done")


def test_clearing_hit_releases_payment_held_for_possible_match(bank):
    payer, payee = bank.customer(), bank.fake_ledger.open(BIRCH)
    bank.name(payee, "Norric Aldervane")
    bank.publish("ALDERVANE, Norric")
    held = bank.fake_ledger.make_holdable_payment(payer, payee, 7_00)
    value = Assessment(screening_hit=True).value | POSSIBLE_MATCH
    fields = {"subject": int(Subject.ASSESSMENT), "value": value, "basis": ZERO}
    digest = bank.scenario.digest(held)
    bank.scenario.seal(
        "assessed held",
        bank.scenario.make_transaction(Attest, bank.scenario.attester, id=digest, **fields),
        held,
    )
    bank.enforce()
    assert (bank.fake_ledger.balance(payer), bank.fake_ledger.balance(payee)) == (493_00, 0)
    bank.decide("Norric Aldervane", "clear_hit")
    bank.enforce()
    assert bank.fake_ledger.balance(payee) == 7_00


def test_payment_is_not_resumed_before_it_is_screened_against_a_new_list(bank, monkeypatch):
    payer, payee = bank.customer(), bank.fake_ledger.open(BIRCH)
    bank.authorize(bank.customer(), bank.scenario.shop, 1_00)
    authorization = bank.authorize(payer, payee, 5_00)
    bank.name(payer, "Ostrin Velmarck")
    bank.name(payee, "Jorunn Kesteval")
    bank.publish("VELMARCK, Ostrin")
    bank.decide("Ostrin Velmarck", "clear_hit")
    monkeypatch.setattr(enforcement, "BATCH_SIZE", 1)
    bank.import_name("KESTEVAL, Jorunn")
    bank.harness.run(bank.enforcement.run_round())
    assert not can_capture(bank, payee, authorization)
    bank.enforce()
    assert not can_capture(bank, payee, authorization)
    bank.decide("Jorunn Kesteval", "clear_hit")
    bank.enforce()
    assert can_capture(bank, payee, authorization)


def test_pending_payments_are_paused_and_resumed_page_by_page(bank, monkeypatch):
    monkeypatch.setattr(pending_sweep, "PAGE_SIZE", 2)
    monkeypatch.setattr(enforcement, "BATCH_SIZE", 1)
    payer, payee = bank.customer(), bank.fake_ledger.open(BIRCH)
    authorizations = [bank.authorize(payer, payee, 1_00) for _ in range(5)]
    bank.name(payer, "Fenwick Oralund")
    bank.name(payee, "Greta Holm")
    bank.publish("ORALUND, Fenwick")
    assert not any(can_capture(bank, payee, raw) for raw in authorizations)
    bank.decide("Fenwick Oralund", "clear_hit")
    bank.enforce()
    assert all(can_capture(bank, payee, raw) for raw in authorizations)
