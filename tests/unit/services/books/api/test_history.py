"""Accounts, histories and payments over HTTPS, indexed from a complete test ledger."""

from collections.abc import Iterator

import pytest

from tallystick.services.database.store.backup_status import write_backup_status
from tests.books.harness import BooksHarness
from tests.books.ledgers import ALDER, BIRCH, EverydayScenario, build_everyday_scenario


@pytest.fixture(scope="module")
def day() -> EverydayScenario:
    return build_everyday_scenario()


@pytest.fixture(scope="module")
def harness(
    day: EverydayScenario, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[BooksHarness]:
    with BooksHarness(tmp_path_factory.mktemp("books"), day.fake_ledger) as running:
        yield running


def test_history_shows_counterparty_and_balances(
    harness: BooksHarness, day: EverydayScenario
) -> None:
    path = f"/v1/accounts/{day.bob.account.hex()}/history?limit=3&asset=usd&status=settled"
    reply = harness.get(path, harness.bank(day.bob))
    assert reply.status == 200, reply.body
    newest, previous, *_ = reply.document["lines"]
    assert (newest["moved_minor"], newest["asset"], newest["exponent"]) == ("-10000", "USD", 2)
    assert previous["moved_minor"] == "500000"
    assert previous["other"] == {
        "account": day.alice.account.hex(),
        "participant": ALDER,
        "bank": "Alder Bank",
    }
    assert int(newest["balance_minor"]) == day.fake_ledger.balance(day.bob)
    assert int(previous["balance_minor"]) == day.fake_ledger.balance(day.bob) + 100_00
    assert reply.document["as_of"]["height"] == day.fake_ledger.ledger.height
    assert reply.headers["tallystick-height"] == str(day.fake_ledger.ledger.height)
    assert reply.headers["cache-control"] == "private, no-cache"


def test_history_explains_rejected_payment(harness: BooksHarness, day: EverydayScenario) -> None:
    path = f"/v1/accounts/{day.alice.account.hex()}/history?reason=ROLLING_TOTAL"
    line, *_ = harness.get(path, harness.bank(day.alice)).document["lines"]
    assert (line["status"], line["reason"]) == ("rejected", "ROLLING_TOTAL")
    assert line["advice"].startswith("24-hour limit exceeded. Wait until")
    assert [(finding["rule"], finding["decision"]) for finding in line["findings"]][-1] == (
        "R04",
        "HOLD",
    )


def test_history_pages_follow_link_headers(harness: BooksHarness, day: EverydayScenario) -> None:
    base = f"/v1/accounts/{day.alice.account.hex()}/history"
    all_lines = harness.get(f"{base}?limit=200", harness.supervisor).document["lines"]
    paged_lines, query = [], "?limit=4"
    while query:
        reply = harness.get(base + query, harness.supervisor)
        paged_lines += reply.document["lines"]
        link = reply.headers.get("link", "")
        assert bool(link) == (reply.document["next"] is not None)
        query = link.removeprefix("<").partition(">")[0]
    assert paged_lines == all_lines
    oldest_first = harness.get(f"{base}?limit=200&order=oldest", harness.supervisor).document[
        "lines"
    ]
    assert oldest_first == all_lines[::-1]


def test_balances_can_be_queried_at_height_or_time(
    harness: BooksHarness, day: EverydayScenario
) -> None:
    base = f"/v1/accounts/{day.alice.account.hex()}/balances"
    current = harness.get(base, harness.supervisor).document
    assert {balance["asset"]: int(balance["balance_minor"]) for balance in current["balances"]} == {
        code: day.fake_ledger.balance(day.alice, code) for code in ("CHF", "EUR", "USD")
    }
    height = next(block.header.height for block in day.fake_ledger.blocks if len(block.bodies) == 3)
    by_height = harness.get(f"{base}?height={height}", harness.supervisor).document
    assert [balance["balance_minor"] for balance in by_height["balances"]] == [
        "3000000",
        "3000000",
        "2998499",
    ]
    time_ms = day.fake_ledger.blocks[height - 1].header.time_ms
    by_time = harness.get(f"{base}?time={time_ms + 1}", harness.supervisor).document
    assert by_time["height"] == height
    assert by_time["balances"] == by_height["balances"]
    day_before = harness.get(f"{base}?time=2026-01-05", harness.supervisor).document
    assert (day_before["height"], day_before["balances"][0]["balance_minor"]) == (0, "0")


def test_payment_is_found_by_position_or_by_account_and_id(
    harness: BooksHarness, day: EverydayScenario
) -> None:
    position = "{}-{}".format(*day.places["SETTLED"])
    response = harness.get(f"/v1/payments/{position}", harness.supervisor)
    assert response.status == 200, response.body
    payment = response.document
    assert (payment["place"], payment["kind"], payment["amount_minor"]) == (
        position,
        "transfer",
        "10000",
    )
    path = f"/v1/payments/{payment['payer']['account']}/{payment['id']}"
    assert harness.get(path, harness.supervisor).document == payment


def test_matching_etag_returns_not_modified(harness: BooksHarness, day: EverydayScenario) -> None:
    path = f"/v1/accounts/{day.bob.account.hex()}/history"
    first = harness.get(path, harness.bank(day.bob))
    headers = {"If-None-Match": first.headers["etag"]}
    cached = harness.get(path, harness.bank(day.bob), headers)
    assert (cached.status, cached.body) == (304, b"")
    assert cached.headers["etag"] == first.headers["etag"]
    assert cached.headers["tallystick-height"] == str(day.fake_ledger.ledger.height)
    assert harness.get(f"{path}?limit=1", harness.bank(day.bob), headers).status == 200


def test_account_list_is_filtered_by_bank_and_token(
    harness: BooksHarness, day: EverydayScenario
) -> None:
    reply = harness.get(f"/v1/accounts?bank={BIRCH}", harness.supervisor).document
    assert [account["serial"] for account in reply["accounts"]] == [0, 1]
    own_accounts = harness.get("/v1/accounts", harness.customer(day.bob)).document["accounts"]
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
    harness: BooksHarness, day: EverydayScenario, query: str, sentence: str
) -> None:
    path = f"/v1/accounts/{day.alice.account.hex()}/history?{query}"
    reply = harness.get(path, harness.supervisor)
    assert (reply.status, reply.code) == (400, "BAD_REQUEST")
    assert sentence in reply.document["detail"]


def test_metrics_include_free_disk_space(harness: BooksHarness) -> None:
    """With a full disk, indexing stops but the database still responds. Only the free space metric
    warns in time.
    """
    lines = harness.get("/metrics", harness.supervisor).body.decode().splitlines()
    (free_line,) = [line for line in lines if line.startswith("tallystick_disk_free_bytes")]
    assert float(free_line.split()[1]) > 0


def test_metrics_report_a_failed_backup_until_the_next_success(harness: BooksHarness) -> None:
    def record(has_succeeded, time_ms):
        harness.run(harness.database.write(write_backup_status, has_succeeded, time_ms))
        lines = harness.get("/metrics", harness.supervisor).body.decode().splitlines()
        return [
            float(line.split()[1]) for line in lines if line.startswith("tallystick_books_backup")
        ]

    age_s, _ = record(True, 1_000)
    assert record(False, 10**9) == [pytest.approx(age_s, abs=1_000), 1]
    assert record(True, 10**9) == [pytest.approx(age_s - 10**6, abs=1_000), 0]
