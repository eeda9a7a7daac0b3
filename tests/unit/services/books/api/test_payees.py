"""The payee directory API reports invalid input by field, and only the owning bank can read or
change it.
"""

import json

import pytest
from sqlalchemy import insert

from tallystick.services.iso.tables import GATEWAY
from tests.books.ledgers import everyday
from tests.books.stage import BooksStage

IBAN = "DE89 3704 0044 0532 0130 00"


@pytest.fixture(scope="module")
def day():
    return everyday()


@pytest.fixture
def stage(tmp_path, day):
    with BooksStage(tmp_path, day.town) as stage:
        yield stage


def clerk(stage, holder):
    """Return the token of a bank employee who may also submit payments."""
    return stage.token("submit read:own", holder.bank)


def call(stage, method, path, token, document=None):
    body = None if document is None else json.dumps(document).encode()
    return stage.edge.call(method, f"/v1/payees{path}", body=body, token=token)


def put(stage, token, *payees, **options):
    return call(stage, "POST", "", token, {"payees": payees, **options}).document


def test_a_clerk_puts_payees_in_and_his_colleagues_find_them(stage, day):
    bob = {"name": "Bob & Söhne", "account": day.bob.account.hex().upper(), "iban": IBAN}
    assert put(stage, clerk(stage, day.alice), bob)["added"] == 1
    asked = {"texts": ["bob & söhne", "DE89370400440532013000", "DE89370400440532013001", "Eve"]}
    first, second, wrong, nobody = call(stage, "POST", "/find", stage.bank(day.alice), asked).document["found"]  # fmt: skip
    assert first == second
    (found,) = first["payees"]
    assert found["party"] == {"account": day.bob.account.hex(), "participant": day.bob.bank, "bank": "Birch & Sons <Bank>"}  # fmt: skip
    assert (found["author"], found["ended_ms"]) == ("token:tester", None)
    assert (wrong["payees"], nobody) == ([], {"payees": [], "fault": ""})
    assert "check digits" in wrong["fault"]


def test_nobody_else_reads_or_changes_it(stage, day):
    put(stage, clerk(stage, day.alice), {"name": "Bob", "account": day.bob.account.hex()})
    (mine,) = call(stage, "GET", "", stage.bank(day.alice)).document["payees"]
    assert call(stage, "GET", "", stage.bank(day.carol)).document["payees"] == []
    assert call(stage, "DELETE", f"/{mine['id']}", clerk(stage, day.carol)).status == 404
    for token in (
        stage.supervisor,
        stage.customer(day.alice),
        stage.token("submit", day.alice.bank),
    ):
        assert call(stage, "GET", "", token).status == 403
    bound = stage.token("submit read:own read:accounts", day.alice.bank, accounts=[day.alice.account.hex()])  # fmt: skip
    assert call(stage, "GET", "", bound).status == 403, (
        "a customer's app, whatever else its token may"
    )
    assert call(stage, "DELETE", f"/{mine['id']}", stage.bank(day.alice)).status == 403, (
        "it may not pay"
    )
    assert call(stage, "DELETE", f"/{mine['id']}", clerk(stage, day.alice)).status == 200
    assert call(stage, "GET", "", stage.bank(day.alice)).document["payees"] == []
    (ended,) = call(stage, "GET", "?ended=true", stage.bank(day.alice)).document["payees"]
    assert (ended["ended_by"], ended["ended_ms"]) == ("token:tester", stage.clock.ms)


def test_one_wrong_payee_keeps_all_out_and_each_fault_has_its_place(stage, day):
    bob = {"name": "Bob", "account": day.bob.account.hex()}
    said = put(
        stage,
        clerk(stage, day.alice),
        bob,
        {"name": "Typo", "account": "ab" * 20},
        {"name": "Short", "account": "d6627e"},
        {"name": "Bad", "account": day.bob.account.hex(), "iban": IBAN[:-1] + "1"},
        {"name": "A customer as his bank", "account": day.bob.account.hex(), "bic": "BIRCCHZZ"},
    )
    assert [(each["place"], each["field"]) for each in said["wrong"]] == [(1, "account"), (2, "account"), (3, "iban"), (4, "bic")]  # fmt: skip
    assert call(stage, "GET", "", stage.bank(day.alice)).document["payees"] == []
    root = day.town.root(day.bob.bank).account.hex()
    bank = {"name": "Birch", "account": root, "bic": "BIRCCHZZ"}
    assert put(stage, clerk(stage, day.alice), bob, bank)["added"] == 2


def test_a_directory_that_a_gateway_uses_requires_the_scope_gateway(stage, day):
    app, staff = clerk(stage, day.alice), stage.token("submit read:own gateway", day.alice.bank)
    bob = {"name": "Bob", "account": day.bob.account.hex(), "iban": IBAN}
    assert put(stage, app, bob)["added"] == 1
    row = {"number": 1, "bank": day.alice.bank, "account": b"", "holder": b"", "renewed_ms": 0}
    stage.run(stage.database.keep(lambda store: store.execute(insert(GATEWAY), row)))
    redirected = {"payees": [bob | {"account": day.carol.account.hex()}], "replace": True}
    (entry,) = call(stage, "GET", "", app).document["payees"]
    assert call(stage, "POST", "", app, redirected).status == 403
    assert call(stage, "DELETE", f"/{entry['id']}", app).status == 403
    assert call(stage, "GET", "", app).document["payees"] == [entry]
    assert put(stage, clerk(stage, day.carol), bob)["added"] == 1, "their bank has no gateway"
    assert call(stage, "DELETE", f"/{entry['id']}", staff).status == 200
    assert call(stage, "POST", "", staff, redirected).document["added"] == 1
