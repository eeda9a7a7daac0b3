"""Accounts, histories and payments over HTTPS, indexed from a complete test ledger."""

from collections.abc import Iterator

import pytest

from tests.books.ledgers import ALDER, BIRCH, Everyday, everyday
from tests.books.stage import BooksStage


@pytest.fixture(scope="module")
def day() -> Everyday:
    return everyday()


@pytest.fixture(scope="module")
def stage(day: Everyday, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BooksStage]:
    with BooksStage(tmp_path_factory.mktemp("books"), day.town) as running:
        yield running


def test_who_paid_me(stage: BooksStage, day: Everyday) -> None:
    path = f"/v1/accounts/{day.bob.account.hex()}/history?limit=3&asset=usd&status=settled"
    reply = stage.get(path, stage.bank(day.bob))
    assert reply.status == 200, reply.body
    newest, before, *_ = reply.document["lines"]
    assert (newest["moved_minor"], newest["asset"], newest["exponent"]) == ("-10000", "USD", 2)
    assert before["moved_minor"] == "500000"
    assert before["other"] == {
        "account": day.alice.account.hex(),
        "participant": ALDER,
        "bank": "Alder Bank",
    }
    assert int(newest["balance_minor"]) == day.town.balance(day.bob)
    assert int(before["balance_minor"]) == day.town.balance(day.bob) + 100_00
    assert reply.document["as_of"]["height"] == day.town.ledger.height
    assert reply.headers["tallystick-height"] == str(day.town.ledger.height)
    assert reply.headers["cache-control"] == "private, no-cache"


def test_why_was_this_one_refused(stage: BooksStage, day: Everyday) -> None:
    path = f"/v1/accounts/{day.alice.account.hex()}/history?reason=ROLLING_TOTAL"
    line, *_ = stage.get(path, stage.bank(day.alice)).document["lines"]
    assert (line["status"], line["reason"]) == ("rejected", "ROLLING_TOTAL")
    assert line["advice"].startswith("24-hour limit exceeded. Wait until")
    assert [(each["rule"], each["decision"]) for each in line["findings"]][-1] == ("R04", "HOLD")


def test_pages_follow_one_another_by_their_links(stage: BooksStage, day: Everyday) -> None:
    base = f"/v1/accounts/{day.alice.account.hex()}/history"
    whole = stage.get(f"{base}?limit=200", stage.supervisor).document["lines"]
    found, query = [], "?limit=4"
    while query:
        reply = stage.get(base + query, stage.supervisor)
        found += reply.document["lines"]
        link = reply.headers.get("link", "")
        assert bool(link) == (reply.document["next"] is not None)
        query = link.removeprefix("<").partition(">")[0]
    assert found == whole
    oldest = stage.get(f"{base}?limit=200&order=oldest", stage.supervisor).document["lines"]
    assert oldest == whole[::-1]


def test_balances_as_of_any_height_or_time(stage: BooksStage, day: Everyday) -> None:
    base = f"/v1/accounts/{day.alice.account.hex()}/balances"
    now = stage.get(base, stage.supervisor).document
    assert {each["asset"]: int(each["balance_minor"]) for each in now["balances"]} == {
        code: day.town.balance(day.alice, code) for code in ("CHF", "EUR", "USD")
    }
    height = next(block.header.height for block in day.town.blocks if len(block.bodies) == 3)
    then = stage.get(f"{base}?height={height}", stage.supervisor).document
    assert [each["balance_minor"] for each in then["balances"]] == ["3000000", "3000000", "2998499"]
    time_ms = day.town.blocks[height - 1].header.time_ms
    by_time = stage.get(f"{base}?time={time_ms + 1}", stage.supervisor).document
    assert by_time["height"] == height
    assert by_time["balances"] == then["balances"]
    day_before = stage.get(f"{base}?time=2026-01-05", stage.supervisor).document
    assert (day_before["height"], day_before["balances"][0]["balance_minor"]) == (0, "0")


def test_one_payment_by_place_and_by_account_and_id(stage: BooksStage, day: Everyday) -> None:
    place = "{}-{}".format(*day.places["SETTLED"])
    by_place = stage.get(f"/v1/payments/{place}", stage.supervisor)
    assert by_place.status == 200, by_place.body
    found = by_place.document
    assert (found["place"], found["kind"], found["amount_minor"]) == (place, "transfer", "10000")
    path = f"/v1/payments/{found['payer']['account']}/{found['id']}"
    assert stage.get(path, stage.supervisor).document == found


def test_the_same_question_again_costs_no_body(stage: BooksStage, day: Everyday) -> None:
    path = f"/v1/accounts/{day.bob.account.hex()}/history"
    first = stage.get(path, stage.bank(day.bob))
    tag = {"If-None-Match": first.headers["etag"]}
    again = stage.get(path, stage.bank(day.bob), tag)
    assert (again.status, again.body) == (304, b"")
    assert again.headers["etag"] == first.headers["etag"]
    assert again.headers["tallystick-height"] == str(day.town.ledger.height)
    assert stage.get(f"{path}?limit=1", stage.bank(day.bob), tag).status == 200


def test_whom_one_may_ask_for(stage: BooksStage, day: Everyday) -> None:
    reply = stage.get(f"/v1/accounts?bank={BIRCH}", stage.supervisor).document
    assert [each["serial"] for each in reply["accounts"]] == [0, 1]
    own = stage.get("/v1/accounts", stage.customer(day.bob)).document["accounts"]
    assert [(each["account"], each["bank"]) for each in own] == [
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
def test_a_wrong_question_is_answered_with_what_was_meant(
    stage: BooksStage, day: Everyday, query: str, sentence: str
) -> None:
    path = f"/v1/accounts/{day.alice.account.hex()}/history?{query}"
    reply = stage.get(path, stage.supervisor)
    assert (reply.status, reply.code) == (400, "BAD_REQUEST")
    assert sentence in reply.document["detail"]


def test_the_disk_under_a_file_of_books_is_watched_as_a_nodes_is(stage: BooksStage) -> None:
    """With a full disk, indexing stops but the database still responds. Only the free space metric
    warns in time.
    """
    lines = stage.get("/metrics", stage.supervisor).body.decode().splitlines()
    (free,) = [line for line in lines if line.startswith("tallystick_disk_free_bytes")]
    assert float(free.split()[1]) > 0
