"""Controls, pages and requests follow the customers that the bank imports, not single accounts."""

from contextlib import closing
from dataclasses import replace
from sqlite3 import connect
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from msgspec import structs
from sqlalchemy import delete, update

from tallystick.cli.personal_data import commands
from tallystick.common.errors import OperationalError
from tallystick.common.time_units import DAY_MS
from tallystick.deploy.bank.record_kinds import KINDS
from tallystick.network.proofs.receipts import Status
from tallystick.network.proofs.uetr_ids import derive_payment_id, parse_uetr_id
from tallystick.network.wire.digest import ZERO
from tallystick.services.books.backup.key_reconciliation import repair
from tallystick.services.books.people.person_scope import (
    NameChoiceRequired,
)
from tallystick.services.compliance.alerts import alert_id
from tallystick.services.compliance.cases.customer_freezes import (
    freeze_customer,
)
from tallystick.services.compliance.cases.freezes import (
    begin_freeze,
    end_freeze,
    list_accounts_to_freeze,
    list_due_freezes,
)
from tallystick.services.compliance.screening.freeze_scope import find_affected_freezes
from tallystick.services.compliance.screening.hits import list_uncleared_hits
from tallystick.services.database.queries.payee_names import attach_payee_names, with_payee_names
from tallystick.services.database.tables.interbank import PASSED
from tallystick.services.database.view_models import Party
from tallystick.services.fraud.screening.bank_parties import PaymentToScreen
from tallystick.services.iso.interbank.envelope import Notice
from tallystick.services.iso.messages.customer_limits import CustomerLimit
from tallystick.services.iso.payment import freeze_watch
from tallystick.services.iso.payment.customer_check import CustomerCheck
from tallystick.services.iso.payment.customer_restrictions import CustomerRestrictions
from tallystick.services.iso.payment.payment_processor import PaymentProcessor
from tallystick.services.iso.store import interbank_store
from tallystick.services.iso.store.interbank_store import Key, NewMessage, Side, State
from tallystick.services.iso.store.limit_usage import store_limits
from tallystick.services.personal_data import payee_directory
from tallystick.services.personal_data.account_names import find_payee_names
from tallystick.services.personal_data.holdings import (
    ACCOUNTS_PER_CUSTOMER_MAX,
    HOLDERS_PER_ACCOUNT_MAX,
)
from tallystick.services.personal_data.identifiers import customer_identifier, iban_identifier
from tallystick.services.personal_data.name_index import (
    has_unindexed_names,
    index_names,
    search_names,
)
from tallystick.services.personal_data.person_keys import NAMES, compute_spelling_token
from tests.books.account_holders import Staff, holder, new_ibans
from tests.books.dialects import DATABASES
from tests.books.hub_customers import BAKER, OWN_AGENT, make_order, serve_hub_bank
from tests.books.ledgers import ALDER, BIRCH
from tests.unit.network.iso20022.samples import UETR, parse_single_message, sample_document


def list_amounts(data) -> list[int]:
    return [
        int(record.fields["amount_minor"]) // 100 for record in data.records["customer payments"]
    ]


@pytest.fixture(scope="module", params=DATABASES)
def bank(request, tmp_path_factory):
    url = "" if request.param == "sqlite" else request.getfixturevalue("server").create_database()
    with serve_hub_bank(tmp_path_factory.mktemp("holders"), url) as bank:
        yield bank


@pytest.fixture
def staff(bank):
    bank.set_limits()
    bank.set_rules("amount > 1,000,000")
    return Staff(bank)


def test_freeze_covers_all_accounts_whatever_is_imported_or_erased_later(staff):
    current, savings, joint, partners, former, later = ibans = new_ibans(6)
    staff.import_rows(
        *(holder("Rune", iban) for iban in (current, savings, joint)),
        *(holder("Liv", iban) for iban in (joint, partners)),
        holder("Rune", former, held_until="2020-01-31"),
    )
    staff.freeze(current)
    assert [*filter(staff.is_frozen, ibans)] == [current, savings, joint]
    assert staff.is_frozen(savings[4:])

    staff.import_rows(
        holder("Rune", current, held_until="2020-01-31"),
        holder("Straw", savings),
        holder("Rune", later),
        replace=True,
    )
    staff.import_rows({"name": "Unnumbered", "iban": later}, replace=True)
    for text in ("K-Rune", "K-Straw", later):
        with pytest.raises(OperationalError, match="compliance review is open"):
            staff.erase(text, is_all=True)
    staff.import_rows(holder("Leaver", *new_ibans(1)))
    staff.erase("Leaver")  # rotates the search secret
    assert [*filter(staff.is_frozen, ibans)] == [current, savings, joint, later]
    assert f"{savings} Frozen No longer listed" in staff.read_page("K-Rune")


def test_account_freeze_extends_to_its_first_holder_unless_it_is_joint(staff):
    sole, second, joint, private, newcomers = ibans = new_ibans(5)
    for iban in (sole, joint):
        staff.pay("Anyone", iban)
        staff.freeze(iban)
    staff.import_rows(holder("Ada", sole), holder("Ada", second))
    staff.import_rows(holder("Bo", joint), holder("Cy", joint), holder("Cy", private))
    staff.import_rows(holder("Di", sole), holder("Di", newcomers), additional=True)
    assert [*filter(staff.is_frozen, ibans)] == [sole, second, joint]


def test_import_reads_only_the_freezes_that_it_could_widen(staff, bank):
    def count_freezes(mark: str) -> int:
        return len(staff.run(bank.database.read(find_affected_freezes, bank.vault, ALDER, [mark])))

    frozen, other = new_ibans(2)
    staff.pay("Anyone", frozen)
    staff.freeze(frozen)
    assert [count_freezes(iban_identifier(iban)) for iban in (frozen, other)] == [1, 0]
    staff.import_rows(holder("Ulf", frozen), holder("Ute", other))
    customers = (customer_identifier(ALDER, number) for number in ("K-Ulf", "K-Ute"))
    assert list(map(count_freezes, customers)) == [1, 0]


def test_ids_of_one_ledger_account_are_decrypted_once_for_all_its_ibans(staff, bank, monkeypatch):
    account, ibans = bank.ledger.open(ALDER).account, new_ibans(40)
    staff.run(bank.catch_up())
    staff.import_rows(*(holder(f"Payer {iban}", iban, account=account.hex()) for iban in ibans))
    ids = bank.vault.find_own_ids(map(iban_identifier, ibans))
    cipher = bank.vault.cipher_for_identifiers
    monkeypatch.setattr(cipher, "decrypt", decrypt := Mock(wraps=cipher.decrypt))
    linked = bank.vault.find_linked_ids(ids)
    assert all(linked[id_] > {account, *ids} for id_ in ids)
    assert len(set(map(id, linked.values()))) == 1
    assert decrypt.call_count <= 3 * len(ibans)


def test_crowded_gateway_searches_again_when_a_freeze_covers_more(staff, bank, monkeypatch):
    def count_searches() -> int:
        staff.run(watch._stop_payments())
        return search.call_count

    search = Mock(return_value=freeze_watch.customer_freezes.UnstoppedPayments({}, False, {}))
    monkeypatch.setattr(freeze_watch.customer_freezes, "find_unstopped_payments", search)
    monkeypatch.setattr(freeze_watch, "SWEEP_INTERVAL_S", 0)
    monkeypatch.setattr(freeze_watch, "_count_open_payments", lambda _: 100_000)
    restrictions = CustomerRestrictions(None, bank.books, bank.vault, ALDER)
    watch = freeze_watch.FreezeWatch(restrictions, None, int)
    frozen, second, other = new_ibans(3)
    staff.import_rows(holder("Wim", frozen))
    staff.freeze(frozen)
    search.reset_mock()
    assert count_searches() == 1
    staff.import_rows(holder("Wyn", other))
    assert count_searches() == 1
    staff.import_rows(holder("Wim", second))
    assert [count_searches(), count_searches()] == [2, 2]
    for iban, searches in (other, 2), (second, 3):
        staff.check_limits((iban, 1))
        assert count_searches() == searches


def test_freeze_reaches_ledger_accounts_but_never_the_pooled_one(staff, bank):
    account = bank.savings.account
    staff.import_rows(holder("Eli", *new_ibans(1)), holder("Eli", "", account=account.hex()))
    reader = staff.sign_in("read:own compliance")
    assert reader.send(staff.search("K-Eli")[0], text="Order.").status == 400
    staff.freeze("K-Eli")
    hits = staff.run(bank.database.read(list_uncleared_hits, bank.vault, ALDER))
    (hit,) = (hit for hit in hits if hit.party.name == "Eli")
    assert staff.run(bank.books.run_query(list_accounts_to_freeze, bank.vault, ALDER, hit)) == [
        account
    ]
    for payer in (account, bank.settlement.account):
        payment = PaymentToScreen(b"", ALDER, payer, bytes(32), (), "USD", 1)
        assert staff.names_frozen_party(payment) == (payer == account)


def test_account_freeze_that_reaches_its_holders_ledger_account_needs_submit(staff, bank):
    (reused,), account = new_ibans(1), bank.ledger.open(ALDER).account
    staff.run(bank.catch_up())
    staff.import_rows(
        holder("Abel", reused, held_until="2020-01-31"),
        holder("Bea", reused),
        holder("Bea", "", account=account.hex()),
    )
    path = "/customers/" + bank.vault.find_person(f"iban:{reused}").hex()
    assert "scope submit" in staff.sign_in("read:own compliance").send(path, text="Order.").text
    assert not staff.is_frozen(reused)


def test_freeze_stops_an_instant_payment_from_a_second_account(staff, bank):
    first, second = new_ibans(2)
    staff.import_rows(holder("Cleo", first), holder("Cleo", second))
    staff.freeze(first)
    stores = bank.books, bank.vault, ALDER
    ledger = SimpleNamespace(
        customers=CustomerCheck(*stores, OWN_AGENT, bank.limits, lambda: bank.ledger.now_ms),
        restrictions=CustomerRestrictions(None, *stores),
    )
    wallet = Mock(account=bank.settlement.account)
    processor = SimpleNamespace(_ledger=ledger, _wallet=wallet, _database=bank.database)
    order, unpayable = make_order(("Cleo", second), 10), []
    payment = Mock(row=Mock(key=order.id), terms=Mock(deadline_ms=1), describe=lambda _: order)
    assert staff.run(PaymentProcessor._apply_customer_limits(processor, [payment], unpayable)) == []
    assert [verdict.reason for _, verdict in unpayable] == ["MS03"]


def test_freeze_covers_an_account_on_its_holders_last_day(staff):
    kept, closing_today = new_ibans(2)
    staff.import_rows(holder("Wim", kept), holder("Wim", closing_today, held_until=staff.day()))
    staff.freeze("K-Wim")
    assert staff.is_frozen(closing_today)


def test_account_freeze_follows_its_holder_at_the_time_and_not_a_successor(staff):
    reused, predecessors, successors = ibans = new_ibans(3)
    staff.pay("Anyone", reused)
    staff.freeze(reused)
    staff.import_rows(
        holder("Xia", reused, held_until=staff.day()),
        holder("Xia", predecessors),
        holder("Yan", reused, held_from=staff.day(1)),
        holder("Yan", successors),
    )
    assert [*filter(staff.is_frozen, ibans)] == [reused, predecessors]


def test_account_freeze_just_after_a_correction_covers_the_right_holder(staff, bank):
    corrected, second = new_ibans(2)
    staff.import_rows(holder("Mistaken", corrected))
    staff.import_rows(holder("Sami", corrected), holder("Sami", second), replace=True)
    person = bank.vault.find_person(f"iban:{corrected}")
    order = {"name": "", "author": "olga", "reason": "Order.", "now_ms": bank.ledger.now_ms + 1}
    staff.run(bank.database.write_durably(freeze_customer, bank.vault, ALDER, person, **order))
    assert staff.is_frozen(second)


def test_freeze_is_due_again_after_a_new_ledger_account_or_confirmation(staff, bank):
    account = bank.ledger.open(ALDER).account
    staff.run(bank.catch_up())
    staff.import_rows(holder("Zoe", *new_ibans(1)))
    officer, (path,) = staff.sign_in("read:own compliance"), {*staff.search("K-Zoe")}
    assert officer.send(path, text="Court order.").status == 303

    def list_due():
        hits = staff.run(bank.database.read(list_due_freezes, bank.vault, ALDER))
        return [hit for hit in hits if hit.party.name == "Zoe"]

    def apply_freeze(*accounts):
        (hit,) = list_due()
        attempt = staff.run(bank.database.write(begin_freeze, hit, 0, bank.ledger.now_ms))
        staff.run(bank.database.write(end_freeze, bank.vault, ALDER, attempt, {*accounts}, None))

    apply_freeze()
    assert not list_due()
    staff.import_rows(holder("Zoe", "", account=account.hex()))
    assert list_due()
    apply_freeze()  # as read before the import
    assert list_due()
    apply_freeze(account)
    staff.import_rows(holder("Zoe", *new_ibans(1)))
    assert not list_due()

    (case,) = {*officer.open(path).links("/cases/")}
    alerts = staff.run(bank.screening.read_alerts())
    (alert,) = (
        alert_id(row.key) for row, details in alerts if details and details.screened_name == "Zoe"
    )
    form = {"action": "confirm_hit", "alert": alert, "text": "The restriction was lifted."}
    assert [officer.send(case, **form).status for _ in range(2)] == [303, 400]
    assert list_due()


def test_export_of_a_holder_without_a_first_day_asks_about_the_former_one(staff):
    (iban,) = new_ibans(1)
    staff.pay("Quirin", iban, 321)
    staff.import_rows(holder("Quirin", iban, held_until=staff.day()), holder("Rita", iban))
    with pytest.raises(NameChoiceRequired):
        staff.load("Rita")
    assert list_amounts(staff.load("Rita", "Rita")) == []


async def receive_related_message(bank, order, name, state):
    """Store a return or a recall of a payment, for the payment's data subjects."""
    key, uetr = Key(Side.RECEIVED, BIRCH, order.id), parse_uetr_id(order.id).uetr
    row = (await bank.database.read(interbank_store.fetch_rows, [key]))[key]
    (payment,) = interbank_store.decrypt_messages(bank.vault, [row])
    message = parse_single_message(sample_document(name).replace(UETR, uetr))
    if name.startswith("pacs.004"):
        id_ = root = derive_payment_id(name, uetr)
        related = structs.replace(payment, payment=id_, name=name, document=message.canonical)
    else:
        id_, root = message.content_hash, ZERO
        related = Notice(id_, order.id, name, message.canonical, None)
    fields = message.content, related, row.acknowledgement, None, state, row.people
    rows = interbank_store.encrypt_messages(
        bank.vault, [NewMessage(key._replace(id=id_), root, *fields)], {}
    )
    await bank.database.write(interbank_store.insert_rows, rows)
    return id_


def test_export_omits_a_withheld_incoming_payment(staff, bank, tmp_path, monkeypatch, capsys):
    (iban,), file = new_ibans(1), tmp_path / "export.json"
    delivered, withheld = orders = [make_order(BAKER, amount, ("Dora", iban)) for amount in (1, 2)]
    for order in orders:
        staff.run(bank.store_incoming(order))
    statement = update(PASSED).filter_by(root=withheld.id).values(state=int(State.WITHHELD))
    staff.run(bank.database.write(lambda connection: connection.execute(statement).rowcount))
    arguments = bank.books, SimpleNamespace(keep_years=5)
    monkeypatch.setattr(commands, "run_with_books", lambda _, run: staff.run(run(*arguments)))
    commands.export(iban, tmp_path / "books.toml", file)
    assert [file.read_text().count(order.id.hex()) for order in (delivered, withheld)] == [2, 0]
    assert "withheld" in capsys.readouterr().out
    assert sorted(list_amounts(staff.load(iban))) == [1, 2]

    for order in orders:
        staff.run(receive_related_message(bank, order, "camt.056.001.08", State.ENDED))
    return_id = staff.run(
        receive_related_message(bank, delivered, "pacs.004.001.09", State.WITHHELD)
    )

    def count_ids(file):
        commands.export(iban, tmp_path / "books.toml", file)
        return [file.read_text().count(id_.hex()) for id_ in (delivered.id, withheld.id, return_id)]

    assert count_ids(tmp_path / "withheld.json") == [3, 0, 0]
    release = (
        update(PASSED)
        .where(PASSED.c.root.in_((withheld.id, return_id)))
        .values(state=int(State.ENDED))
    )
    staff.run(bank.database.write(lambda connection: connection.execute(release).rowcount))
    assert count_ids(tmp_path / "released.json") == [3, 3, 1]


def test_export_by_a_messages_spelling_covers_the_whole_customer(staff):
    first, second = new_ibans(2)
    staff.import_rows(holder("Jörg Bär", first), holder("Jörg Bär", second))
    staff.pay("Jörg Bär", first, 1)
    staff.pay("Baer, Joerg", second, 2)
    assert list_amounts(staff.load("Baer, Joerg")) == [1, 2]
    staff.pay("Lodger", second, 3)
    assert list_amounts(staff.load("Lodger", "Lodger")) == [3]


def test_daily_limit_is_shared_and_no_import_resets_or_raises_it(staff, bank):
    first, second, joint, partners, wealthy = new_ibans(5)
    bank.set_limits(
        CustomerLimit("USD", "", "100"), CustomerLimit("USD", "", "900", customer=wealthy)
    )
    staff.run(bank.database.write(store_limits, bank.vault, bank.limits))
    assert staff.check_limits((first, 40), (second[4:], 40)) == [None, None]
    staff.import_rows(
        *(holder("Finn", iban) for iban in (first, second, joint)),
        *(holder("Gro", iban) for iban in (joint, partners)),
    )
    assert staff.check_limits((joint, 21), (joint, 20), (first, 1)) == ["AM14", None, "AM14"]
    assert staff.check_limits((partners, 81), (partners, 80)) == ["AM14", None]
    assert "100.00 of 100.00" in staff.read_page("K-Finn")

    staff.import_rows(holder("Hal", second), holder("Hal", wealthy), replace=True)
    assert staff.check_limits((second, 1), (first, 1), (wealthy, 860)) == ["AM14", "AM14", None]
    bank.ledger.now_ms += DAY_MS + 1
    assert staff.check_limits((second, 101), (second, 100), (first, 100)) == ["AM14", None, None]


def test_monitoring_sums_a_customers_accounts_and_payments_in_flight(staff, bank):
    first, second, joint, partners = new_ibans(4)
    bank.set_rules("sent_24h > 100", fields='action = "hold"')
    staff.pay("Ida", first, 40)
    staff.import_rows(
        *(holder("Ida", iban) for iban in (first, second, joint)),
        *(holder("Jon", iban) for iban in (joint, partners)),
    )
    orders = (make_order(("A claim", iban), 40) for iban in (joint, second))
    assert staff.run(bank.pay(*orders)) == [Status.SETTLED, Status.HELD]
    assert staff.pay("Jon", partners, 50) == Status.SETTLED
    officer = staff.sign_in()
    (case,) = {*officer.open(staff.search("K-Ida")[0]).links("/cases/")}
    assert ": Ida" in officer.open(case).text


def test_monitoring_counts_a_national_number_for_the_holder_of_its_iban(staff, bank):
    first, second = new_ibans(2)
    bank.set_rules("sent_24h > 100", fields='action = "hold"')
    staff.import_rows(holder("Uta", first), holder("Uta", second))
    assert staff.pay("Uta", first[4:], 60) == Status.SETTLED
    assert staff.pay("Uta", second, 60) == Status.HELD


def test_reused_account_is_split_by_its_holding_dates(staff, bank):
    (iban,) = new_ibans(1)
    staff.pay("Gesa Alt", iban, 321)
    bank.ledger.now_ms += 2 * DAY_MS
    rows = (
        holder("Gesa Alt", iban, held_until=staff.day(-1)),
        holder("Timo Neu", iban, held_from=staff.day()),
    )
    staff.import_rows(*rows)
    assert staff.try_import(*rows).known == 2
    staff.pay("Timo Neu", iban, 7)
    assert ["321.00" in staff.read_page(text) for text in ("K-Gesa Alt", "K-Timo Neu")] == [
        True,
        False,
    ]
    assert "Holders" in staff.read_page(iban)
    assert len(staff.find(iban)) == 2
    assert "Gesa" not in str(staff.load("Timo Neu").records)

    staff.erase("Gesa Alt")
    assert staff.find("Gesa Alt") == search_names(bank.vault, "Gesa Alt") == []
    remaining = staff.load(iban)
    assert (list_amounts(remaining), remaining.shared.identifiers) == ([7], [])


def test_joint_payments_stay_until_the_last_holder_is_erased(staff, bank):
    own, joint = new_ibans(2)
    staff.import_rows(
        holder("Kai", own), holder("Kai", joint), holder("Lea", joint, birth_date="1961")
    )
    shop = "Shop", *new_ibans(1)
    for name, iban, amount in (("Kai", own, 1), ("Kai", joint, 2), ("Lea", joint, 3)):
        staff.pay(name, iban, amount, shop)
    assert "Also named" not in staff.read_page("K-Kai")
    data = staff.load("Kai")
    assert list_amounts(data) == [1, 2, 3]
    assert {record.fields["name"] for record in data.records["payees"]} == {"Kai"}
    bank.vault.set_legal_hold(*staff.find("Lea"), "Court", 1)
    with pytest.raises(OperationalError, match="legal hold"):
        staff.erase("Shop")
    bank.vault.set_legal_hold(*staff.find("Lea"), "", 1)

    staff.erase("Kai")
    assert (staff.find(own), list_amounts(staff.load("Lea", is_all=True))) == ([], [2, 3])
    staff.erase("Lea", is_all=True)
    assert staff.find(joint) == []


@pytest.mark.parametrize("bank", ["sqlite"], indirect=True)
def test_names_on_one_account_stay_apart_even_after_a_restore(staff, bank):
    customer, provider = new_ibans(2)
    for name, amount in (("Vantor Casino", 900), ("CASINO VANTOR", 800), ("Florist", 4)):
        staff.pay("Piet", customer, amount, (name, provider))
    staff.run(bank.receive(("Vantor Casino", provider), ("Piet", customer), 5))
    payments, _, summary = staff.read_page(customer).partition("Counterparties")
    assert "Names come from each payment" in payments
    assert ("CASINO VANTOR 1,700.00" in summary, "Florist 4.00" in summary) == (True, True)
    for names in ((), ("Mistyped",)):
        with pytest.raises(NameChoiceRequired):
            staff.load("Florist", *names)
    assert "vantor" not in str(staff.load(provider, "florist").records).lower()

    with closing(connect(bank.folder / "books.sqlite")) as store, closing(connect("")) as backup:
        store.backup(backup)
        staff.erase(provider, "Vantor Casino")
        assert staff.load(provider).names == []
        backup.backup(store)
    assert staff.load(provider, is_all=True).names
    staff.run(repair(bank.books, KINDS))
    assert len(staff.load(provider).records["messages to the hub"]) == 1


def test_unlisted_account_points_out_the_same_name_or_customer_number(staff, bank):
    first, same_name, same_number = new_ibans(3)
    number = b"<Id><PrvtId><Othr><Id>77</Id><SchmeNm><Cd>CUST</Cd></SchmeNm></Othr></PrvtId></Id>"
    for debtor in (("Mia Roth", first), ("Roth Design", same_number)):
        order = make_order(debtor, 1)
        canonical = order.message.canonical.replace(b"</Dbtr>", number + b"</Dbtr>")
        staff.run(bank.pay(order._replace(message=replace(order.message, canonical=canonical))))
    staff.pay("Roth, Mia", same_name)
    staff.run(bank.receive(BAKER, ("Granny", first), 5))
    page = staff.read_page(first)
    for text in (same_name, same_number, "Name from an outgoing payment", "Granny in another bank"):
        assert text in page
    assert "this customer" not in page.lower()


def test_search_finds_former_names_and_those_of_an_earlier_release(staff, bank):
    row = holder("Soeren Moeller", *new_ibans(1))
    staff.import_rows(row)
    staff.import_rows(row | {"name": "Søren Berg"}, replace=True)
    token = compute_spelling_token(bank.vault.cipher_for_identifiers, "name:soeren moeller")
    bank.vault.keys.write(lambda keys: keys.execute(delete(NAMES).filter_by(token=token)))
    assert staff.search("Möller, Sören") == []
    staff.run(index_names(bank.vault))
    assert not has_unindexed_names(bank.vault)
    assert "Also named Soeren Moeller" in staff.read_page("Möller, Sören")


def test_import_joins_holders_only_when_told_to(staff, bank):
    (iban,) = new_ibans(1)
    staff.import_rows({"name": "Nils", "iban": iban})
    staff.import_rows(holder("Oda", iban), holder("Nils", iban, customer_number="0042"))
    for fields in (
        {"customer_number": "42.0", "held_until": "31.12.9999"},
        {"customer_number": "42", "held_until": "1970-01-01"},
        {"customer_number": "n/a"},
    ):
        assert staff.try_import(holder("Nils", iban, **fields)).known == 1
    for field, row in (
        ("iban", holder("Per", iban)),
        ("iban", holder("Per", "")),
        ("customer_number", holder("Per", iban, customer_number="1, 2")),
        ("held_from", holder("Per", iban, held_from=staff.day(2))),
        ("held_from", holder("Per", iban, held_from="03/04/2020")),
        ("held_until", holder("Per", iban, held_from="2020-02-02", held_until="1.2.2020 00:00")),
    ):
        assert {conflict.field for conflict in staff.try_import(row).wrong} == {field}
    staff.import_rows(holder("Supplier", *new_ibans(1), account=bank.birch.account.hex()))
    assert staff.find("K-Supplier") == []


def test_accounts_per_customer_and_holders_per_account_are_limited(staff):
    joint, *ibans = new_ibans(ACCOUNTS_PER_CUSTOMER_MAX + 2)
    heirs = [holder(f"Heir {index}", joint) for index in range(HOLDERS_PER_ACCOUNT_MAX + 1)]
    for first, *rows in (heirs, [holder("Group", iban) for iban in ibans]):
        staff.import_rows(first)
        staff.import_rows(*rows[1:], additional=True, check=True)
        assert "more than" in staff.try_import(*rows, additional=True).wrong[0].sentence


def test_banks_own_account_is_not_named_after_its_customers(staff, bank):
    pooled, single = bank.settlement.account, bank.checking.account
    staff.import_rows(
        {"name": "Una", "account": single.hex()},
        *({"name": "Vic", "iban": iban, "account": pooled.hex()} for iban in new_ibans(2)),
    )

    def read_names(snapshot):
        parties = {account: Party(account, ALDER, "") for account in (pooled, single)}
        named = attach_payee_names(with_payee_names(snapshot), bank.officer.viewer, parties)
        return [party.name for party in named.values()]

    assert staff.run(bank.books.run_query(read_names)) == ["", "Una"]


def test_pooled_account_is_named_from_a_sample_of_its_entries(staff, bank, monkeypatch):
    root, single = bank.ledger.get_root_holder(ALDER).account, bank.checking.account
    staff.import_rows(
        {"name": "Alder", "bic": "BANKDEFF", "account": root.hex()},
        {"name": "Una", "account": single.hex()},
    )
    staff.import_rows(
        *({"name": "Vic", "iban": iban, "account": root.hex()} for iban in new_ibans(50))
    )
    decode = Mock(wraps=payee_directory.decode_payee)
    monkeypatch.setattr(payee_directory, "decode_payee", decode)
    names = staff.run(bank.database.read(find_payee_names, bank.vault, ALDER, [root, single]))
    assert (names, decode.call_count) == ({root: "Alder", single: "Una"}, 7)
