"""What each kind of token may read at the books service. `test_route_access` covers its routes."""

from collections.abc import Iterator

import pytest

from tests.books.harness import BooksHarness
from tests.books.ledgers import EverydayScenario, build_everyday_scenario


@pytest.fixture(scope="module")
def scenario() -> EverydayScenario:
    return build_everyday_scenario()


@pytest.fixture(scope="module")
def harness(
    scenario: EverydayScenario, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[BooksHarness]:
    with BooksHarness(tmp_path_factory.mktemp("books"), scenario.fake_ledger) as running:
        yield running


@pytest.mark.control("GDPR 25(2)", "a customer's application sees only that customer's payments")
def test_customer_token_cannot_see_other_customers(
    harness: BooksHarness, scenario: EverydayScenario
) -> None:
    """Alice's app cannot see her bank's root account or other customers' payments, even through
    search.
    """
    token = harness.customer(scenario.alice)
    root = scenario.fake_ledger.get_root_holder(scenario.alice.bank)
    for path in ("history", "balances", "statement", "stream"):
        reply = harness.get(f"/v1/accounts/{root.account.hex()}/{path}", token)
        assert (reply.status, reply.code) == (403, "FOREIGN_ACCOUNT")
    own_account = scenario.alice.account.hex()
    payments = harness.get("/v1/payments?limit=200", token).document["payments"]
    assert payments
    for payment in payments:
        parties = [payment["payer"], payment["payee"]]
        assert own_account in {party["account"] for party in parties if party is not None}


@pytest.mark.control(
    "AML tipping off", "a customer is not told that an AML rule stopped their payment"
)
def test_aml_reason_is_hidden_from_customers(
    harness: BooksHarness, scenario: EverydayScenario
) -> None:
    """Only the payer's bank and the supervisor may see why a rule stopped a payment. Anyone else
    could tip off the payer.
    """
    place = "{}-{}".format(*scenario.places["ROLLING_TOTAL"])
    customer_reply = harness.get(f"/v1/payments/{place}", harness.customer(scenario.alice))
    assert (customer_reply.document["status"], customer_reply.document["reason"]) == (
        "rejected",
        None,
    )
    assert customer_reply.document["findings"] == []
    assert b"24 hours" not in customer_reply.body
    history = harness.get(
        f"/v1/accounts/{scenario.alice.account.hex()}/history?limit=200",
        harness.customer(scenario.alice),
    )
    for secret in (b"ROLLING_TOTAL", b"CAP_PER_PAYMENT", b"R04", b"R01", b"tier", b"limit for"):
        assert secret not in history.body
    for token in (harness.customer(scenario.bob), harness.bank(scenario.bob)):
        assert harness.get(f"/v1/payments/{place}", token).status == 404
    bank_view = harness.get(f"/v1/payments/{place}", harness.bank(scenario.alice)).document
    assert bank_view["reason"] == "ROLLING_TOTAL"


def test_etag_is_not_shared_across_visibility_levels(
    harness: BooksHarness, scenario: EverydayScenario
) -> None:
    path = f"/v1/accounts/{scenario.alice.account.hex()}/history?limit=200"
    bank_etag = harness.get(path, harness.bank(scenario.alice)).headers["etag"]
    reply = harness.get(path, harness.customer(scenario.alice), {"If-None-Match": bank_etag})
    assert reply.status == 200
    assert reply.headers["vary"] == "Authorization, Accept"


@pytest.mark.parametrize("path", ["history", "balances", "stream"])
def test_unknown_account_returns_not_ready_while_indexing_lags(
    harness: BooksHarness, scenario: EverydayScenario, monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    unknown_path, foreign_path = (
        f"/v1/accounts/{account_hex}/{path}"
        for account_hex in ("77" * 20, scenario.bob.account.hex())
    )
    bank_token, account_token = (
        harness.bank(scenario.alice),
        harness.token("read:accounts", accounts=["77" * 20]),
    )
    assert [harness.get(unknown_path, token).code for token in (bank_token, account_token)] == [
        "FOREIGN_ACCOUNT",
        "NOT_FOUND",
    ]
    monkeypatch.setattr(harness.clock, "ms", harness.clock.ms + harness.parts.ready_lag_ms + 1_000)
    assert [harness.get(unknown_path, token).code for token in (bank_token, account_token)] == [
        "NOT_READY",
        "NOT_READY",
    ]
    assert harness.get(foreign_path, bank_token).code == "FOREIGN_ACCOUNT"
    assert harness.get(unknown_path, harness.customer(scenario.alice)).code == "FOREIGN_ACCOUNT"


def test_stream_of_unknown_account_returns_not_ready_before_min_height(
    harness: BooksHarness, scenario: EverydayScenario
) -> None:
    next_height = scenario.fake_ledger.blocks[-1].header.height + 1
    path = f"/v1/accounts/{'77' * 20}/stream?from=0&min_height={next_height}"
    assert harness.get(path, harness.bank(scenario.alice)).code == "NOT_READY"
