"""What each kind of token may read at the books service. `test_route_access` covers its routes."""

from collections.abc import Iterator

import pytest

from tests.books.ledgers import Everyday, everyday
from tests.books.stage import BooksStage


@pytest.fixture(scope="module")
def day() -> Everyday:
    return everyday()


@pytest.fixture(scope="module")
def stage(day: Everyday, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BooksStage]:
    with BooksStage(tmp_path_factory.mktemp("books"), day.town) as running:
        yield running


@pytest.mark.control("GDPR 25(2)", "a customer's application sees only that customer's payments")
def test_an_app_of_one_customer_sees_nothing_of_the_banks_others(
    stage: BooksStage, day: Everyday
) -> None:
    """Alice's app cannot see her bank's root account or other customers' payments, even through
    search.
    """
    token = stage.customer(day.alice)
    root = day.town.root(day.alice.bank)
    for path in ("history", "balances", "statement", "stream"):
        reply = stage.get(f"/v1/accounts/{root.account.hex()}/{path}", token)
        assert (reply.status, reply.code) == (403, "FOREIGN_ACCOUNT")
    mine = day.alice.account.hex()
    found = stage.get("/v1/payments?limit=200", token).document["payments"]
    assert found
    for payment in found:
        parties = [payment["payer"], payment["payee"]]
        assert mine in {party["account"] for party in parties if party is not None}


@pytest.mark.control(
    "AML tipping off", "a customer is not told that an AML rule stopped their payment"
)
def test_no_word_of_a_rule_reaches_a_customer(stage: BooksStage, day: Everyday) -> None:
    """Only the payer's bank and the supervisor may see why a rule stopped a payment. Anyone else
    could tip off the payer.
    """
    place = "{}-{}".format(*day.places["ROLLING_TOTAL"])
    own = stage.get(f"/v1/payments/{place}", stage.customer(day.alice))
    assert (own.document["status"], own.document["reason"]) == ("rejected", None)
    assert own.document["findings"] == []
    assert b"24 hours" not in own.body
    history = stage.get(
        f"/v1/accounts/{day.alice.account.hex()}/history?limit=200", stage.customer(day.alice)
    )
    for word in (b"ROLLING_TOTAL", b"CAP_PER_PAYMENT", b"R04", b"R01", b"tier", b"limit for"):
        assert word not in history.body
    for token in (stage.customer(day.bob), stage.bank(day.bob)):
        assert stage.get(f"/v1/payments/{place}", token).status == 404
    bank = stage.get(f"/v1/payments/{place}", stage.bank(day.alice)).document
    assert bank["reason"] == "ROLLING_TOTAL"


def test_a_tag_of_one_client_is_none_of_another_with_less_sight(
    stage: BooksStage, day: Everyday
) -> None:
    path = f"/v1/accounts/{day.alice.account.hex()}/history?limit=200"
    full = stage.get(path, stage.bank(day.alice)).headers["etag"]
    reply = stage.get(path, stage.customer(day.alice), {"If-None-Match": full})
    assert reply.status == 200
    assert reply.headers["vary"] == "Authorization, Accept"


@pytest.mark.parametrize("path", ["history", "balances", "stream"])
def test_an_unknown_account_is_not_called_foreign_while_the_books_are_behind(
    stage: BooksStage, day: Everyday, monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    new, foreign = (f"/v1/accounts/{each}/{path}" for each in ("77" * 20, day.bob.account.hex()))
    bank, own = stage.bank(day.alice), stage.token("read:accounts", accounts=["77" * 20])
    assert [stage.get(new, each).code for each in (bank, own)] == ["FOREIGN_ACCOUNT", "NOT_FOUND"]
    monkeypatch.setattr(stage.clock, "ms", stage.clock.ms + stage.parts.ready_lag_ms + 1_000)
    assert [stage.get(new, each).code for each in (bank, own)] == ["NOT_READY", "NOT_READY"]
    assert stage.get(foreign, bank).code == "FOREIGN_ACCOUNT"
    assert stage.get(new, stage.customer(day.alice)).code == "FOREIGN_ACCOUNT"


def test_a_stream_of_an_unknown_account_is_retried_until_the_books_have_min_height(
    stage: BooksStage, day: Everyday
) -> None:
    ahead = day.town.blocks[-1].header.height + 1
    path = f"/v1/accounts/{'77' * 20}/stream?from=0&min_height={ahead}"
    assert stage.get(path, stage.bank(day.alice)).code == "NOT_READY"
