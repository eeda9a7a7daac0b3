"""The payee directory page, and the payee names shown next to payments, are visible only to the
bank's own staff.
"""

import re

import pytest
from sqlalchemy import insert

from tallystick.services.iso.tables import GATEWAY
from tests.books.ledgers import everyday
from tests.books.visitor import PagesStage, Visitor

IBAN = "DE89 3704 0044 0532 0130 00"
NAME = "Bob <b>& Söhne</b>"


@pytest.fixture(scope="module")
def day():
    return everyday()


@pytest.fixture
def stage(tmp_path, day):
    with PagesStage(tmp_path, day.town) as stage:
        yield stage


@pytest.fixture
def clerk(stage, day):
    return Visitor(stage).signed_in(stage.token("submit read:own", day.alice.bank))


def bob(day, **more):
    return {"name": NAME, "account": day.bob.account.hex(), "iban": IBAN} | more


def place(day):
    return "{}-{}".format(*day.places["SETTLED"])


def test_a_clerk_adds_looks_up_and_removes_a_payee(clerk, day):
    assert "The directory is empty." in clerk.open("/payees").text
    assert "1 added." in clerk.send("/payees", **bob(day)).text
    page = clerk.open("/payees")
    assert "Bob &lt;b&gt;&amp; Söhne&lt;/b&gt;" in page.html
    assert "DE89370400440532013000" in page.text
    assert NAME in clerk.send("/payees/find", text="de89370400440532013000").text
    assert (
        "check digits are wrong" in clerk.send("/payees/find", text="DE89370400440532013001").text
    )
    id_ = page.html.partition('name="id" value="')[2][:32]
    assert "Payee removed." in clerk.send("/payees/remove", id=id_).text
    assert "The directory is empty." in clerk.open("/payees").text
    assert "Ended" in clerk.open("/payees?ended=yes").text


def test_what_is_wrong_is_said_and_what_was_typed_stays(clerk, day):
    page = clerk.send("/payees", **bob(day, iban="DE89 3704 0044 0532 0130 01"))
    assert (page.status, "Nothing was changed. IBAN: DE89370400440532013001 is not an IBAN" in page.text) == (400, True)  # fmt: skip
    assert day.bob.account.hex() in page.html
    assert "account was not found" in clerk.send("/payees", **bob(day, account="ab" * 20)).text


def test_a_file_is_taken_whole_or_not_at_all(clerk, day):
    mark = clerk.open("/payees").html.partition('name="mark" value="')[2].partition('"')[0]
    rows = f"Name;IBAN;Ledger account\nBob;{IBAN};{day.bob.account.hex()}\n"

    def upload(text):
        return clerk.upload("/payees/file", {"mark": mark.encode(), "file": text.encode("cp1252")})

    wrong = upload(f"{rows}Eve;;{'ab' * 20}\n")
    assert "line 3, column 3 (account): the account was not found on the ledger" in wrong.text
    assert "The directory is empty." in clerk.open("/payees").text
    assert "1 added." in upload(rows).text
    assert "0 added; 1 already in the directory." in upload(rows).text


def test_a_file_in_another_code_page_needs_its_encoding(clerk, day):
    mark = clerk.open("/payees").html.partition('name="mark" value="')[2].partition('"')[0]
    content = f"name,account\nDvořák,{day.bob.account.hex()}\n".encode("cp1250")
    form = {"mark": mark.encode(), "file": content}
    assert "'Dvořák' in windows-1250" in clerk.upload("/payees/file", form).text
    assert "The directory is empty." in clerk.open("/payees").text
    assert "1 added." in clerk.upload("/payees/file", form | {"encoding": b"windows-1250"}).text
    assert "Dvořák" in clerk.open("/payees").text


def test_who_may_not_pay_reads_the_directory_and_others_have_none(stage, day, clerk):
    clerk.send("/payees", **bob(day))
    reader = Visitor(stage).signed_in(stage.bank(day.alice))
    page = reader.open("/payees")
    assert NAME in page.text
    assert "Add a payee" not in page.text
    assert reader.send("/payees", **bob(day)).status == 403
    for token in (stage.supervisor, stage.customer(day.alice)):
        other = Visitor(stage).signed_in(token)
        assert other.open("/payees").status == 403
        assert 'href="/payees"' not in other.open("/").html


def test_names_stand_beside_payments_for_the_bank_whose_directory_it_is(stage, day, clerk):
    """Names also appear on payments made before the payee was added."""
    seen = ("/payments", f"/payments/{place(day)}", f"/accounts/{day.alice.account.hex()}/history")
    assert all(NAME not in clerk.open(path).text for path in seen)
    clerk.send("/payees", **bob(day))
    assert all(NAME in clerk.open(path).text for path in seen)
    file = f"/accounts/{day.alice.account.hex()}/statement/file?format=csv&period=2026"
    for path in ("/payments/file?format=csv", file):
        assert "Söhne" in clerk.download(path).decode("utf-8-sig")
    for token in (stage.bank(day.bob), stage.supervisor, stage.customer(day.alice), stage.customer(day.bob)):  # fmt: skip
        other = Visitor(stage).signed_in(token)
        for path in (*seen, "/search?q=bob", "/payments/file?format=csv"):
            assert "Söhne" not in other.open(path).text


def test_programs_and_streams_get_no_names(stage, day, clerk):
    """Data that has left the books service cannot be erased there."""
    clerk.send("/payees", **bob(day))
    own = stage.bank(day.alice)
    for path in ("/v1/payments", f"/v1/payments/{place(day)}", f"/v1/accounts/{day.alice.account.hex()}/history"):  # fmt: skip
        reply = stage.get(path, own)
        assert (reply.status, b"hne" in reply.body) == (200, False)


def test_payments_are_found_by_the_payees_name_and_his_iban(clerk, day):
    clerk.send("/payees", **bob(day))
    for text in ("bob <b>%26 söhne</b>", "DE89 3704 0044 0532 0130 00"):
        assert f"To or from {NAME}" in clerk.open(f"/search?q={text}".replace(" ", "+").replace("ö", "%C3%B6").replace("<", "%3C").replace(">", "%3E")).text  # fmt: skip


def test_whoever_pays_by_name_sees_the_account_before_he_signs(tmp_path, day):
    class Nobody:
        """A placeholder, because this test sends no payment."""

    with PagesStage(tmp_path, day.town, pays=Nobody()) as stage:
        clerk = Visitor(stage).signed_in(stage.token("submit read:own", day.alice.bank))
        clerk.send("/payees", **bob(day))
        wish = {"payer": day.alice.account.hex(), "amount": "12.50", "asset": "USD"}
        for text in ("BOB <b>& söhne</b>", IBAN, day.bob.account.hex()):
            page = clerk.send("/pay", payee=text, **wish)
            assert f"To {NAME} Birch & Sons <Bank> {day.bob.account.hex()}" in page.text
        page = clerk.send("/pay", payee="Bobby", **wish)
        assert (page.status, "'Bobby' is neither an account" in page.text) == (400, True)
        assert 'value="Bobby"' in page.html, "he corrects what he has typed"


def test_a_directory_that_a_gateway_uses_requires_the_scope_gateway(stage, clerk, day):
    row = {"number": 1, "bank": day.alice.bank, "account": b"", "holder": b"", "renewed_ms": 0}
    stage.run(stage.database.keep(lambda store: store.execute(insert(GATEWAY), row)))
    staff = Visitor(stage).signed_in(stage.token("submit read:own gateway", day.alice.bank))
    assert "1 added." in staff.send("/payees", **bob(day)).text
    (id_,) = re.findall(r'name="id" value="(\w+)"', staff.open("/payees").html)
    assert "Add a payee" not in clerk.open("/payees").text
    redirected = bob(day, account=day.carol.account.hex(), replace="yes")
    assert clerk.send("/payees", **redirected).status == 403
    assert clerk.send("/payees/remove", id=id_).status == 403
    assert staff.send("/payees/remove", id=id_).status == 200
