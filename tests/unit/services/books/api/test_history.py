"""Accounts, histories and payments over HTTPS, indexed from a complete test ledger."""

from collections.abc import Iterator

import pytest

from tests.books.ledgers import ALDER, BIRCH, EverydayScenario, build_everyday_scenario
from tests.books.stage import BooksHarness


@pytest.fixture(scope="module")
def day() -> EverydayScenario:
    return build_everyday_scenario()


@pytest.fixture(scope="module")
def stage(
    day: EverydayScenario, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[BooksHarness]:
    with BooksHarness(tmp_path_factory.mktemp("books"), day.town) as running:
        yield running


def test_history_shows_counterparty_and_balances(
    stage: BooksHarness, day: EverydayScenario
) -> None:
    path = f"/v1/accounts/{day.bob.account.hex()}/history?limit=3&asset=usd&status=settled"
    reply = stage.get(path, stage.bank(day.bob))
    assert reply.status == 200, reply.body
    newest, previous, *_ = reply.document["lines"]
    assert (newest["moved_minor"], newest["asset"], newest["exponent"]) == ("-10000", "USD", 2)
    assert previous["moved_minor"] == "500000"
    assert previous["other"] == {
        "account": day.alice.account.hex(),
        "participant": ALDER,
        "bank": "Alder Bank",
    }
    assert int(newest["balance_minor"]) == day.town.balance(day.bob)
    assert int(previous["balance_minor"]) == day.town.balance(day.bob) + 100_00
    assert reply.document["as_of"]["height"] == day.town.ledger.height
    assert reply.headers["tallystick-height"] == str(day.town.ledger.height)
    assert reply.headers["cache-control"] == "private, no-cache"


def test_history_explains_rejected_payment(stage: BooksHarness, day: EverydayScenario) -> None:
    path = f"/v1/accounts/{day.alice.account.hex()}/history?reason=ROLLING_TOTAL"
    line, *_ = stage.get(path, stage.bank(day.alice)).document["lines"]
    assert (line["status"], line["reason"]) == ("rejected", "ROLLING_TOTAL")
    assert line["advice"].startswith("24-hour limit exceeded. Wait until")
    assert [(finding["rule"], finding["decision"]) for finding in line["findings"]][-1] == (
        "R04",
        "HOLD",
    )


def test_history_pages_follow_link_headers(stage: BooksHarness, day: EverydayScenario) -> None:
    base = f"/v1/accounts/{day.alice.account.hex()}/history"
    all_lines = stage.get(f"{base}?limit=200", stage.supervisor).document["lines"]
    paged_lines, query = [], "?limit=4"
    while query:
        reply = stage.get(base + query, stage.supervisor)
        paged_lines += reply.document["lines"]
        link = reply.headers.get("link", "")
        assert bool(link) == (reply.document["next"] is not None)
        query = link.removeprefix("<").partition(">")[0]
    assert paged_lines == all_lines
    oldest_first = stage.get(f"{base}?limit=200&order=oldest", stage.supervisor).document["lines"]
    assert oldest_first == all_lines[::-1]


def test_balances_can_be_queried_at_height_or_time(
    stage: BooksHarness, day: EverydayScenario
) -> None:
    base = f"/v1/accounts/{day.alice.account.hex()}/balances"
    current = stage.get(base, stage.supervisor).document
    assert {balance["asset"]: int(balance["balance_minor"]) for balance in current["balances"]} == {
        code: day.town.balance(day.alice, code) for code in ("CHF", "EUR", "USD")
    }
    height = next(block.header.height for block in day.town.blocks if len(block.bodies) == 3)
    by_height = stage.get(f"{base}?height={height}", stage.supervisor).document
    assert [balance["balance_minor"] for balance in by_height["balances"]] == [
        "3000000",
        "3000000",
        "2998499",
    ]
    time_ms = day.town.blocks[height - 1].header.time_ms
    by_time = stage.get(f"{base}?time={time_ms + 1}", stage.supervisor).document
    assert by_time["height"] == height
    assert by_time["balances"] == by_height["balances"]
    day_before = stage.get(f"{base}?time=2026-01-05", stage.supervisor).document
    assert (day_before["height"], day_before["balances"][0]["balance_minor"]) == (0, "0")


def test_payment_is_found_by_position_or_by_account_and_id(
    stage: BooksHarness, day: EverydayScenario
) -> None:
    position = "{}-{}".format(*day.places["SETTLED"])
    response = stage.get(f"/v1/payments/{position}", stage.supervisor)
    assert response.status == 200, response.body
    payment = response.document
    assert (payment["place"], payment["kind"], payment["amount_minor"]) == (
        position,
        "transfer",
        "10000",
    )
    path = f"/v1/payments/{payment['payer']['account']}/{payment['id']}"
    assert stage.get(path, stage.supervisor).document == payment


def test_matching_etag_returns_not_modified(stage: BooksHarness, day: EverydayScenario) -> None:
    path = f"/v1/accounts/{day.bob.account.hex()}/history"
    first = stage.get(path, stage.bank(day.bob))
    headers = {"If-None-Match": first.headers["etag"]}
    cached = stage.get(path, stage.bank(day.bob), headers)
    assert (cached.status, cached.body) == (304, b"")
    assert cached.headers["etag"] == first.headers["etag"]
    assert cached.headers["tallystick-height"] == str(day.town.ledger.height)
    assert stage.get(f"{path}?limit=1", stage.bank(day.bob), headers).status == 200


def test_account_list_is_filtered_by_bank_and_token(
    stage: BooksHarness, day: EverydayScenario
) -> None:
    reply = stage.get(f"/v1/accounts?bank={BIRCH}", stage.supervisor).document
    assert [account["serial"] for account in reply["accounts"]] == [0, 1]
    own_accounts = stage.get("/v1/accounts", stage.customer(day.bob)).document["accounts"]
    assert [(account["account"], account["bank"]) for account in own_accounts] == [
        (day.bob.account.hex(), "Birch & Sons <Bank>")
    ]


@pytest.mark.parametrize(
    ("query", "sentence"),
    [
        ("before=now", "Invalid position. Use a block height and an index, such as 48210-17."),
        ("befor=48210-17", "Unknown parameter 'befor'"),
        ("limit=0", "limit must be between 1 and 200, not 0."),
        ("limit=ten", "limit must be a whole number"),
        ("order=up", "The parameter `order` must be `newest` or `oldest`."),
        ("since=yesterday", "since must be a date such as 2026-12-23"),
        ("since=2026-13-01", "since must be a date such as 2026-12-23"),
        ("asset=XAU", "Unknown asset 'XAU'"),
        ("status=done", "status must be one of settled, rejected"),
        ("reason=BAD_LUCK", "reason must be one of "),
        (
            "other=alice",
            "other, unless it is a bank number, must be an account id of 40 hex digits.",
        ),
        ("limit=1&limit=2", "limit appears more than once"),
    ],
)
def test_invalid_query_gives_clear_error(
    stage: BooksHarness, day: EverydayScenario, query: str, sentence: str
) -> None:
    path = f"/v1/accounts/{day.alice.account.hex()}/history?{query}"
    reply = stage.get(path, stage.supervisor)
    assert (reply.status, reply.code) == (400, "BAD_REQUEST")
    assert sentence in reply.document["detail"]


def test_metrics_include_free_disk_space(stage: BooksHarness) -> None:
    """With a full disk, indexing stops but the database still responds. Only the free space metric
    warns in time.
    """
    lines = stage.get("/metrics", stage.supervisor).body.decode().splitlines()
    (free_line,) = [line for line in lines if line.startswith("tallystick_disk_free_bytes")]
    assert float(free_line.split()[1]) > 0
