"""The pages show legs, authorizations, captures, deals and redemptions only to their parties."""

from collections.abc import Iterator

import pytest

from tests.books.ledgers import ALDER, BIRCH, CEDAR, CENTRAL
from tests.books.settlement import settlement_town
from tests.books.visitor import PagesStage, Visitor


@pytest.fixture(scope="module")
def banks(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[int, Visitor]]:
    with PagesStage(tmp_path_factory.mktemp("legs"), settlement_town().town) as stage:
        names = ALDER, BIRCH, CEDAR, CENTRAL
        yield {bank: Visitor(stage).signed_in(stage.token("read:own", bank)) for bank in names}


@pytest.mark.parametrize(
    ("bank", "name", "expected"),
    [
        (ALDER, "split", ["paid 5.00 EUR + 100.00 USD in 3 legs", "90.00 USD", "10.00 USD"]),
        (ALDER, "open", ["33.00 USD to", "is authorized", "View authorization"]),
        (ALDER, "authorized", ["Previously authorized", "View outcome"]),
        (BIRCH, "captured", ["Captured amount 95.00 USD", "The other 25.00 returned"]),
        (ALDER, "voided", ["Authorization voided"]),
        (ALDER, "matched", ["paid 55.00 USD in a deal", "50.00 EUR"]),
        (CEDAR, "offer", ["Awaiting counterparty", "50.00 EUR for a deal is reserved"]),
        (CENTRAL, "redeemed", ["redeemed 500.00 USD"]),
        (ALDER, "held", ["800.00 USD in 2 legs is held for review"]),
    ],
)
def test_a_payment_page_describes_the_whole_instruction(
    banks: dict[int, Visitor], bank: int, name: str, expected: list[str]
) -> None:
    text = banks[bank].open(f"/payments/{settlement_town().places[name]}").text
    assert [each for each in expected if each not in text] == []


def test_a_partial_capture_is_not_shown_as_income(banks: dict[int, Visitor]) -> None:
    page = banks[ALDER].open(f"/accounts/{settlement_town().alice.account.hex()}/history")
    assert "Captured USD Paid from reserved funds 95.00 USD +25.00 returned" in page.text


def test_balances_show_reserved_funds_and_a_redemption_is_not_an_issuance(
    banks: dict[int, Visitor],
) -> None:
    assert "plus 50.00 reserved" in banks[CEDAR].open("/accounts").text
    assert "Redemption USD \N{MINUS SIGN}500.00" in banks[CENTRAL].open("/").text


def test_a_deal_shows_its_parties_how_the_terms_differ(banks: dict[int, Visitor]) -> None:
    listed = banks[ALDER].open("/pending")
    assert "awaits your commitment" not in listed.text
    assert "No deal awaits your commitment" in banks[CEDAR].open("/pending").text
    deal, *_, authorization = listed.links("/pending/")
    assert "Leg 2: amount 55.00 USD 54.99 USD" in banks[CEDAR].open(deal).text
    assert banks[BIRCH].open(deal).status == 404
    assert "33.00 USD is authorized" in banks[BIRCH].open(authorization).text
    assert banks[CEDAR].open(authorization).status == 404
    assert banks[ALDER].open("/pending/xyz").status == 404


def test_a_review_shows_the_total_and_stays_confidential(banks: dict[int, Visitor]) -> None:
    (case,) = banks[ALDER].open("/compliance").links("/waiting/")
    text = banks[ALDER].open(case).text
    assert "800.00 USD is held for review" in text
    assert "700.00 USD" in text
    assert banks[BIRCH].open(case.replace("waiting", "pending")).status == 404
