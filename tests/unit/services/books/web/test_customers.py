"""Pages, the API, events and exports tell apart the customers behind a settlement account."""

from json import loads
from types import SimpleNamespace
from unittest.mock import AsyncMock

import msgspec
import pytest

from tallystick.deploy.bank.record_kinds import KINDS
from tallystick.services.books.compliance.cases import pages as case_pages
from tallystick.services.books.compliance.cases.export import export_case
from tallystick.services.books.compliance.cases.export_verification import verify_export
from tallystick.services.books.people.erasure import erase_subject, load_subject_data
from tallystick.services.books.webhooks.events import LedgerEvents
from tallystick.services.compliance.cases import customer_queries as queries
from tallystick.services.compliance.cases.customer_freezes import find_frozen_payments
from tallystick.services.compliance.screening.signed_log import SignatureRequired
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.queries import customers
from tallystick.services.database.queries.pending_events import PAYMENTS_ONLY
from tallystick.services.database.visibility import Viewer
from tallystick.services.relay.cloud_events import encode_event
from tallystick.services.relay.event_reader import EventFilter, read_events_after
from tallystick.wallet.history.entries import LineAnswer, line_to_entry
from tests.books.customer_day import GARAGE, LISTED, NORA, run_customer_day
from tests.books.hub_customers import BAKER, ERIKA, MAX, make_order, serve_hub_bank
from tests.books.ledgers import ALDER, BIRCH
from tests.books.page_client import PageClient
from tests.books.reviewers import REVIEWERS, submit_signed


@pytest.fixture(scope="module")
def bank(tmp_path_factory):
    with serve_hub_bank(tmp_path_factory.mktemp("customers")) as bank:
        bank.harness.run(run_customer_day(bank))
        yield bank


def sign_in(bank, scopes="read:own compliance", participant=ALDER):
    return PageClient(bank.harness).sign_in(bank.harness.token(scopes, participant, sub="olga"))


def read_json(bank, path):
    return bank.harness.get(path, bank.harness.token("read:own compliance", ALDER)).document


def find_page(bank, text):
    (path,) = sign_in(bank).open("/customers?q=" + text.replace(" ", "+")).links("/customers/")
    return path


def test_held_payment_counts_only_its_debtor_and_creditor(bank):
    holds = read_json(bank, "/v1/waiting")["cases"]

    def count(summary):
        return summary["payments"], summary["to_this_payee"]

    assert [count(hold["usual"]) for hold in holds] == [(4, 4)] * 3
    assert [count(hold["since_held"][0]) for hold in holds] == [(4, 4)] * 3
    assert [count(hold["customer_usual"]) for hold in holds] == [(3, 2), (2, 1), (0, 0)]
    assert [[*map(count, hold["customer_since_held"])] for hold in holds] == [
        [(2, 1)],
        [(1, 0)],
        [],
    ]
    officer = sign_in(bank)
    text = officer.open("/compliance").text
    assert ("1 to this payee (400.00 USD)" in text, "4 to this payee" in text) == (True, False)
    page = officer.open(f"/waiting/{holds[2]['digest']}")
    assert (
        "Nothing sent in the 30 days before this payment Sent since the hold Nothing" in page.text
    )
    assert page.links("/customers/") == [find_page(bank, NORA[0])]
    assert "to this payee" not in sign_in(bank, "read:all", None).open("/compliance").text


def test_customer_is_found_by_name_iban_or_any_linked_account(bank):
    texts = "erika MUSTERMANN", "de02 1203 0000 0000 2020 51", "muster"
    (erika,) = {find_page(bank, text) for text in texts}
    assert len({find_page(bank, text) for text in (*MAX, bank.savings.account.hex())}) == 1
    officer = sign_in(bank)
    by_iban, by_name = (officer.open(f"/search?q={text}") for text in (ERIKA[1], "mustermann"))
    assert by_iban.links("/customers/") == [erika]
    assert by_iban.links("/payments/") == by_name.links("/payments/") != []
    for text in (BAKER[1], bank.settlement.account.hex(), bank.birch.account.hex(), "%00", "name:"):
        assert "No customers were found" in officer.open(f"/customers?q={text}").text


def test_search_decrypts_the_recent_customers_together(bank, monkeypatch):
    decrypt, batch_sizes = bank.vault.decrypt_many, []

    def count_names(records):
        records = list(records)
        batch_sizes.append(sum(purpose.startswith("customer payment") for *_, purpose in records))
        return decrypt(records)

    monkeypatch.setattr(bank.vault, "decrypt_many", count_names)
    assert "No customers were found" in sign_in(bank).open("/customers?q=Nobody").text
    assert max(batch_sizes) == sum(batch_sizes) > 1


def test_customer_page_has_only_their_payments_limits_hits_and_cases(bank):
    officer = sign_in(bank)
    pages = [officer.open(find_page(bank, name)) for name, _ in (ERIKA, MAX, NORA)]
    assert [len(page.links("/payments/")) for page in pages] == [7, 7, 1]
    assert [{*page.links("/cases/")} for page in pages] == [
        {"/cases/1"},
        {"/cases/2"},
        {"/cases/3", "/cases/4"},
    ]
    erika, max_, nora = (page.text for page in pages)
    for text in (
        "+3,000.00 USD Settled Garage Moreau",
        "Boulangerie Petit 2,210.00",
        "3,255.00 of 5,000.00",
    ):
        assert text in erika
    for text in ("Boulangerie Petit 70.00", "1,017.00 of 8,000.00"):
        assert text in max_
    assert ("Varnik Trading Open" in nora, "Varnik" in erika + max_) == (True, False)


def test_paging_lists_each_payment_once(bank, monkeypatch):
    officer = sign_in(bank)
    paths = [find_page(bank, name) for name, _ in (ERIKA, MAX)]
    expected = [link for path in paths for link in officer.open(path).links("/payments/")]
    monkeypatch.setattr(queries, "PAGE_SIZE", 1)
    monkeypatch.setattr(customers, "BATCH_SIZES", (1, 2))
    listed = []
    while paths:
        page = officer.open(paths.pop(0))
        listed += page.links("/payments/")
        paths[:0] = [link for link in page.links("/customers/") if "before=" in link]
    assert listed == expected


def test_case_names_our_customer_and_their_creditors(bank):
    officer = sign_in(bank)
    assert "Case 4: Nora Lindqvist , hit on Varnik Trading" in officer.open("/cases/4").text
    assert "Boulangerie Petit 2,210.00" in officer.open("/cases/1").text
    export = bank.harness.run(
        bank.books.run_query(export_case, bank.officer, 1, bank.ledger.now_ms)
    )
    case = loads(export.files["case.json"])
    assert [row["total_minor"] for row in case["flow"]["assets"][0]["sent"]] == ["226500"]
    sent = case["customer_flows"][0]["assets"][0]["sent"]
    assert {row["name"]: row["total_minor"] for row in sent} == {
        BAKER[0]: "221000",
        GARAGE[0]: "5500",
    }
    assert verify_export(export.files, bank.ledger.genesis).ok
    assert BAKER[0] not in str(read_json(bank, "/v1/cases/1"))
    summary = read_json(bank, "/v1/cases/4")
    assert [case["number"] for case in summary["customer_cases"]] == [3]
    assert summary["other_cases"] == []  # only those of the listed company
    assert {*officer.open(f"/cases?account={NORA[1]}").links("/cases/")} == {"/cases/3", "/cases/4"}
    assert "/cases/4" in officer.open("/cases/3").links("/cases/")
    assert (summary["screened_name"], summary["customers"][0]["name"]) == (LISTED[0], NORA[0])
    alerts = officer.download("/case-exports/alerts?format=csv").decode()
    assert alerts.splitlines()[-1].endswith(f"{LISTED[0]},{NORA[0]},{LISTED[0]}")


def test_confirmation_of_a_clearance_shows_names_and_amounts(bank, monkeypatch):
    for name in ("change_case", "decide_change"):
        required = SignatureRequired("Clear the hit. Reference: 1")
        monkeypatch.setattr(case_pages, name, AsyncMock(side_effect=required))
    officer, alert = sign_in(bank), read_json(bank, "/v1/cases/4")["alerts"][0]["id"]
    page = officer.send("/cases/4", action="clear_hit", alert=alert, text="A namesake.")
    for text in ("Sign your decision", LISTED[0], NORA[0], "2,500.00 USD"):
        assert text in page.text
    assert "Sign your decision" in officer.send("/cases", change="1").text


def test_entries_events_and_statements_identify_the_customer_to_their_bank_only(bank):
    account, erika = bank.settlement.account.hex(), find_page(bank, ERIKA[0]).rpartition("/")[2]
    path = f"/v1/accounts/{account}/history"
    lines = [
        line["place"] for line in read_json(bank, path)["lines"] if line.get("customer") == erika
    ]
    assert len(lines) == 7
    for participant, places in ((ALDER, lines), (BIRCH, []), (None, [])):
        query = bank.books.run_query(
            read_events_after, EventFilter(participant, True), LedgerPosition(0, 0), 500
        )
        entries = [event.entry for event in bank.harness.run(query).events]
        assert [entry.place for entry in entries if entry.customer == erika] == places[::-1]
    for token in (bank.harness.supervisor, bank.harness.bank(bank.birch)):
        assert not any(
            "customer" in row
            for row in bank.harness.get("/v1/payments", token).document["payments"]
        )
    statement = sign_in(bank).download(f"/accounts/{account}/statement/file?period=2026&format=csv")
    assert statement.decode().count(f"{ERIKA[0]},{GARAGE[0]}") == 2


def read_webhook_bodies(bank, viewer):
    webhook = SimpleNamespace(viewer=viewer, account=None, kinds=PAYMENTS_ONLY, position=0)
    events, _ = bank.harness.run(LedgerEvents(bank.books).read_events_after(webhook, 100))
    assert events
    return [event.body.decode() for event in events]


def read_kafka_values(bank, for_bank=True):
    arguments = EventFilter(ALDER, for_bank), LedgerPosition(0, 0), 500
    batch = bank.harness.run(bank.books.run_query(read_events_after, *arguments))
    assert batch.events
    return [encode_event(event, ()).value.decode() for event in batch.events]


def test_webhooks_kafka_and_the_sdk_carry_only_an_id_and_only_for_the_bank(bank):
    erika = find_page(bank, ERIKA[0]).rpartition("/")[2]
    bodies = read_webhook_bodies(bank, bank.officer.viewer)
    for events in (bodies, read_kafka_values(bank)):
        assert [str(events).count(text) for text in (erika, *ERIKA, *BAKER)] == [7, 0, 0, 0, 0]
    lines = [msgspec.convert(loads(body)["data"], LineAnswer) for body in bodies]
    assert [line_to_entry(line).customer for line in lines].count(erika) == 7
    holder = Viewer("app", participant=ALDER, accounts=frozenset([bank.settlement.account]))
    for viewer in (holder, Viewer("birch", participant=BIRCH), Viewer("all", everything=True)):
        assert '"customer"' not in str(read_webhook_bodies(bank, viewer))
    assert '"customer"' not in str(read_kafka_values(bank, for_bank=False))


def test_page_is_for_own_officers_logs_access_and_ends_with_erasure(tmp_path):
    with serve_hub_bank(tmp_path) as bank:
        run, officer = bank.harness.run, sign_in(bank)
        run(bank.pay(make_order(ERIKA, 10), make_order(MAX, 20, ERIKA)))
        path = find_page(bank, ERIKA[1])
        users = officer, sign_in(bank, "read:own"), sign_in(bank, participant=BIRCH)
        assert [user.open(path).status for user in users] == [200, 403, 404]
        assert users[2].open("/customers").links("/customers/") == []
        for user in (users[1], sign_in(bank, "read:all compliance", None)):
            assert [user.open(page).status for page in (path, "/customers")] == [403, 403]
            assert user.send(path, text="Order.").status == 403
            assert user.open(f"/search?q={ERIKA[1]}").links("/customers/") == []
        log = officer.open("/access-log")
        assert (path in log.links("/customers/"), ERIKA[1] in log.text) == (True, False)

        (person,) = bank.vault.search_persons(ERIKA[1])
        subject = run(load_subject_data(bank.books, KINDS, person)).subject
        run(erase_subject(bank.books, KINDS, subject))
        assert officer.open(path).status == 404
        events = read_webhook_bodies(bank, bank.officer.viewer), read_kafka_values(bank)
        assert path.rpartition("/")[2] not in str(events)
        text = officer.open(find_page(bank, "m")).text
        assert ("Name not available 20.00" in text, "Erika" in text) == (True, False)


def test_officer_opens_a_case_for_a_customer_without_a_ledger_account(tmp_path):
    with serve_hub_bank(tmp_path) as bank:
        run, officer = bank.harness.run, sign_in(bank)
        run(bank.screening.name(bank.settlement, *NORA))
        namesake = ERIKA[0], MAX[1]
        run(bank.pay(*(make_order(debtor, 10) for debtor in (ERIKA, namesake, NORA))))
        assert "Several customers" in officer.send("/cases", account=ERIKA[0], text="Tip.").text
        for user, text in ((officer, BAKER[1]), (sign_in(bank, participant=BIRCH), ERIKA[1])):
            assert user.send("/cases", account=text, text="Tip.").status == 400
        for text in (ERIKA[1], ERIKA[1], NORA[0]):
            assert officer.send("/cases", account=text, text="Tip.").status == 303
        for number, (name, _) in enumerate((ERIKA, NORA), 1):
            text = officer.open(f"/cases/{number}").text
            assert f"Case {number}: {name}" in text
            assert "Boulangerie Petit 10.00" in text
        bank.set_rules("amount > 50")
        run(bank.pay(make_order(ERIKA, 60), make_order(NORA, 60)))
        assert run(bank.read_alerts()) == [(ERIKA[0], 1), (NORA[0], 2)]


def test_freeze_stops_one_customer_until_two_officers_lift_it(tmp_path):
    with serve_hub_bank(tmp_path) as bank:
        run, officer = bank.harness.run, sign_in(bank)
        orders = make_order(ERIKA, 10), make_order(MAX, 20)
        run(bank.check(*orders))
        run(bank.screening.start_log())
        path, ids = find_page(bank, ERIKA[1]), [order.id for order in orders]
        assert (
            officer.send(f"/customers/{bank.checking.account.hex()}", text="Order.").status == 400
        )
        assert [officer.send(path, text=text).status for text in (" ", "Order.")] == [400, 303]
        alert = read_json(bank, "/v1/cases/1")["alerts"][0]["id"]
        for name in REVIEWERS:
            assert [
                *run(bank.books.run_query(find_frozen_payments, bank.vault, ALDER, ids))
            ] == ids[:1]
            assert "To lift the freeze" in officer.open(path).text
            user = PageClient(bank.harness).sign_in(
                bank.harness.token("read:own compliance", ALDER, sub=name)
            )
            submit_signed(
                user, name, "/cases/1", action="clear_hit", alert=alert, text="Withdrawn."
            )
        assert "Freeze account" in officer.open(path).text
