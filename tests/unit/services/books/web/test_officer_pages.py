"""The pages offer an officer the right next step, and name what they list."""

from urllib.parse import quote

import pytest
from lxml import html

from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.compliance.cases.actions import CaseAction, CaseChange, change_case
from tallystick.services.database.visibility import Officer, Viewer
from tests.books.account_holders import Staff, holder, new_ibans
from tests.books.dialects import DATABASES
from tests.books.hit_bank import open_hit_bank
from tests.books.hub_customers import serve_hub_bank
from tests.books.ledgers import ALDER
from tests.books.receiving_bank import open_receiving_bank
from tests.books.reviewers import submit_signed


@pytest.fixture(scope="module", params=DATABASES)
def new_url(request):
    if request.param == "sqlite":
        return lambda: ""
    return request.getfixturevalue("server").create_database


@pytest.fixture(scope="module")
def bank(tmp_path_factory, new_url):
    with open_hit_bank(tmp_path_factory.mktemp("officers"), new_url()) as bank:
        yield bank


@pytest.fixture(scope="module")
def staff(tmp_path_factory, new_url):
    with serve_hub_bank(tmp_path_factory.mktemp("hub"), new_url()) as hub:
        yield Staff(hub)


def add_hit(bank, customer, party, amount_minor):
    """Have a named customer's payment declined. Return the case's path and the alert."""
    payer = bank.customer()
    bank.name(payer, customer)
    return bank.hit(payer, party, amount_minor)[:2]


def list_main_buttons(page):
    path = "//*[@class='main-action']//*[self::button or self::a][not(contains(@class, 'quiet'))]"
    return [button.text_content() for button in html.fromstring(page.html).xpath(path)]


def read_field_error(page, field):
    tree = html.fromstring(page.html)
    return tree.get_element_by_id(tree.get_element_by_id(field).get("aria-describedby")).text


def test_owner_is_chosen_from_the_officers(bank):
    case, _ = add_hit(bank, "Una Berg", "Aldric Venn", 1_00)
    anna, omar = bank.sign_in(), bank.sign_in("omar")
    omar.open("/cases")
    bank.sign_in("tara", scopes="").open("/cases")
    owners = html.fromstring(anna.open(case).html).get_element_by_id("owner").value_options
    assert {"anna.keller", "ben.okafor", "omar"} <= set(owners)
    assert "tara" not in owners
    assert anna.send(case, action="assign", owner="Omar Haddad").status == 400
    assert anna.send(case, action="assign", owner="omar").status == 303
    assert [case in user.open("/").links("/cases/") for user in (anna, omar)] == [False, True]


def test_case_of_an_owner_who_never_signed_in_stays_in_everyones_work(bank):
    case, _ = add_hit(bank, "Vera Holm", "Brannoch Teel", 1_00)
    anna = bank.sign_in()
    change = CaseChange(CaseAction.ASSIGN, owner="Omar Haddad")
    officer = Officer(ALDER, Viewer("program", participant=ALDER))
    number = int(case.removeprefix("/cases/"))
    bank.harness.run(change_case(bank.harness.books, officer, number, change, 1))
    home = anna.open("/")
    assert case in home.links("/cases/")
    assert "Owner never signed in" in home.text


def test_signed_batch_is_in_the_second_officers_work(bank):
    case, alert = add_hit(bank, "Greta Holm", "Corvin Askew", 30_00)
    add_hit(bank, "Nils Dahl", "Delmar Oake", 12_00)
    anna, ben = bank.sign_in(), bank.sign_in("ben.okafor")
    ids = " ".join(bank.find_hit(name)[1]["id"] for name in ("Corvin Askew", "Delmar Oake"))
    form = {"action": "clear_hit", "hits": ids}
    assert "Spaces alone" in read_field_error(anna.send("/hits", **form, text=" "), "batch-reason")
    assert submit_signed(anna, "anna.keller", "/hits", **form, text="Namesakes.").status == 303
    assert not anna.open("/").links("/hits?hits=")
    home = ben.open("/")
    (link,) = home.links("/hits?hits=")
    for page in home, ben.open(link):
        for text in "42.00 USD", "Greta Holm", "Nils Dahl", "anna.keller", "Namesakes.":
            assert text in page.text
    assert list_main_buttons(anna.open(link)) == list_main_buttons(anna.open(case)) == []
    assert list_main_buttons(ben.open(case)) == ["Review and sign the batch"]
    alone = submit_signed(ben, "ben.okafor", case, action="clear_hit", alert=alert, text="Yes.")
    assert (alone.status, "must sign the same batch" in alone.text) == (400, True)
    assert submit_signed(ben, "ben.okafor", "/hits", **form, text="Agreed.").status == 303
    assert bank.find_hit("Corvin Askew")[1]["state"] == "cleared"
    assert not ben.open("/").links("/hits?hits=")


def test_only_the_second_officer_is_asked_to_cosign(bank):
    case, _ = add_hit(bank, "Ines Kolb", "Edrin Marsk", 2_00)
    bank.decide("Edrin Marsk", "clear_hit", "anna.keller", text="Another passport.")
    assert 'value="clear_hit"' not in bank.sign_in().open(case).html
    page = bank.sign_in("ben.okafor").open(case)
    assert list_main_buttons(page) == ["Clear as second officer"]
    assert "second officer signs. Another passport." in page.text


def test_confirmation_is_reviewed_before_it_takes_effect(bank):
    case, alert = add_hit(bank, "Jon Weiss", "Falk Orrin", 3_00)
    anna = bank.sign_in()
    (form,) = html.fromstring(anna.open(case).html).xpath("//form[.//*[@value='confirm_hit']]")
    review = anna.post(case, dict(form.form_values(), action="confirm_hit", text="Same person."))
    assert all(text in review.text for text in ("Falk Orrin", "3.00", "Same person."))
    assert bank.find_hit("Falk Orrin")[1]["state"] == "open"
    (form,) = html.fromstring(review.html).xpath("//main//form")
    assert form.fields["alert"] == alert
    assert anna.post(case, dict(form.form_values())).status == 303
    assert bank.find_hit("Falk Orrin")[1]["state"] == "confirmed"


@pytest.mark.parametrize("action", ["confirm_hit", "clear_hit"])
def test_case_with_blocked_money_cannot_close_as_not_suspicious(bank, action):
    case, _ = add_hit(bank, f"Customer {action}", f"Garrick {action}", 4_00)
    bank.decide(f"Garrick {action}", action)
    bank.enforce()
    response = bank.sign_in().send(case, action="decide", outcome="not_suspicious", text="Done.")
    assert (response.status, "choose another outcome" in response.text) == (400, True)


def test_only_the_second_officer_is_asked_to_cosign_a_return(tmp_path, new_url):
    with open_receiving_bank(tmp_path, new_url()) as gateway:
        bank, name = gateway.bank, "Ravenko Stellmire"
        bank.import_name(name)
        gateway.receive(name)
        bank.decide(name, "confirm_hit")
        gateway.work()
        assert gateway.decide_payment(name, "return_payment", "anna.keller").status == 303
        case, ben = bank.find_hit(name)[0], bank.sign_in("ben.okafor")
        assert 'value="return_payment"' not in bank.sign_in().open(case).html
        page = ben.open(case)
        assert 'value="return_payment"' in page.html
        assert "A second officer must approve it too. Checked." in page.text
        assert "Seize the money" not in page.text
        assert "Needs your signature" in ben.open("/").text


def test_restrictions_have_names_links_totals_and_filters(bank):
    case, _ = add_hit(bank, "Karin Moll", "Hestor Quayle", 55_00)
    add_hit(bank, "Lars Foss", "Ivor Tamsin", 66_00)
    anna = bank.sign_in()
    for query in f"case={case.removeprefix('/cases/')}", "customer=Karin+Moll":
        page = anna.open(f"/compliance/restrictions?{query}")
        assert "1 in force , blocking 55.00 USD" in page.text
        assert all(name in page.text for name in ("Karin Moll", "Hit on Hestor Quayle"))
        assert (page.links("/cases/"), "Lars Foss" in page.text) == ([case], False)
        assert page.links("/payments/")
    assert "no case 999" in read_field_error(anna.open("/compliance/restrictions?case=999"), "case")
    page = bank.sign_in("tara", scopes="").open("/compliance/restrictions?case=999")
    assert (page.status, page.links("/cases/"), "Hestor" in page.text) == (200, [], False)


def test_restrictions_total_can_exceed_64_bits(bank):
    payer, block = bank.customer(), RestrictionFlag.BLOCK_AMOUNT
    for number in range(1, 4):
        fields = {"reference": bytes([number]) * 32, "asset": "USD", "amount_minor": 4 * 10**18}
        bank.fake_ledger.seal(bank.scenario.make_restriction(bank.reviewer, payer, block, **fields))
    bank.harness.index_new_blocks()
    page = bank.sign_in().open(f"/compliance/restrictions?customer={payer.account.hex()}")
    assert "3 in force , blocking 120,000,000,000,000,000.00 USD" in page.text


def test_access_log_keeps_no_name_from_a_refused_path(bank):
    assert bank.sign_in("tara", scopes="").open("/customers/Wilma%20Roth").status == 403
    text = bank.sign_in().open("/access-log?action=refused").text
    assert ("/customers/{customer}" in text, "Wilma" in text) == (True, False)


def test_access_log_has_names_links_filters_and_refusals(bank):
    case, _ = add_hit(bank, "Mona Ries", "Jarek Solvane", 5_00)
    other, _ = add_hit(bank, "Otto Lenz", "Kester Brandt", 5_00)
    anna, number = bank.sign_in(), case.removeprefix("/cases/")
    for path in case, other, *anna.open(case).links("/customers/"):
        anna.open(path)
    assert bank.sign_in("tara", scopes="").open(case).status == 403
    assert anna.send(case, action="decide", outcome="reported", text="Early.").status == 400
    for query in f"case={number}", "customer=Mona+Ries":
        page = anna.open(f"/access-log?{query}")
        assert f"Case {number}: Mona Ries" in page.text
        assert set(page.links("/cases/")) == {case}
    assert page.links("/customers/")
    page = anna.open(f"/access-log?case={number}&action=refused")
    rows = [row.text_content() for row in html.fromstring(page.html).xpath("//tbody/tr")]
    assert ("2 entries" in page.text, "decide" in rows[0], "tara" in rows[1]) == (True, True, True)
    assert "entries are consistent" in anna.open("/access-log?verify=yes").text


def test_unknown_name_and_blank_reason_are_explained_beside_their_fields(bank, staff):
    anna = bank.sign_in()
    assert "was ignored" in read_field_error(anna.open("/cases?account=Nobody+Known"), "account")
    assert "not a valid date" in read_field_error(anna.open("/access-log?to=soon"), "to")
    case, _ = add_hit(bank, "Pia Lund", "Lorcan Weft", 1_00)
    assert "Spaces alone" in read_field_error(anna.send(case, action="note", text="  "), "note")
    staff.import_rows(holder("Rolf Eck", *new_ibans(1)))
    page = staff.sign_in().send(staff.search("Rolf Eck")[0], text="  ")
    assert read_field_error(page, "freeze-reason") == "Enter a reason for the freeze."


def test_freeze_shows_its_reason_and_unfreeze(staff):
    staff.import_rows(holder("Sven Aas", *new_ibans(1)), holder("Tove Aas", *new_ibans(1)))
    staff.freeze("Sven Aas")
    officer = staff.sign_in()
    (case,) = set(officer.open(staff.search("Sven Aas")[0]).links("/cases/"))
    page = officer.open(case)
    assert "Freeze: Sven Aas" in page.text
    assert "Reason Court order." in page.text
    assert not [text for text in ("Sanctions hit", "score", "Seize") if text in page.lead]
    assert list_main_buttons(page) == ["Unfreeze"]
    restrictions = officer.open("/compliance/restrictions?customer=Sven+Aas")
    assert f"1 frozen at the gateway Sven Aas Case {case[7:]}" in restrictions.text
    assert "Sven" not in officer.open("/compliance/restrictions?customer=Tove+Aas").text
    assert officer.send(case, action="decide", outcome="not_suspicious", text="No.").status == 400
    for name, row in (
        ("Sven Aas", "Sven Aas Frozen K-Sven Aas"),
        ("Tove Aas", "Tove Aas K-Tove Aas"),
    ):
        assert row in officer.open(f"/customers?q={quote(name)}").text


def test_name_in_a_joint_accounts_payment_is_no_alias_of_a_holder(staff):
    own, joint = new_ibans(2)
    staff.import_rows(
        holder("Uwe Roth", own), holder("Uwe Roth", joint), holder("Vera Roth", joint)
    )
    for name in "Vera Roth", "Mrs V. Roth":
        staff.pay(name, joint)
    assert "Also named" not in staff.read_page("K-Uwe Roth")
    staff.pay("U. Roth", own)
    assert "Also named U. Roth in an outgoing payment." in staff.read_page("K-Uwe Roth")
