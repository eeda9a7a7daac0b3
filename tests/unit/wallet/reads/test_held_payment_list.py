"""A reviewer's list includes a payment made a moment ago, even if the books service is a block
behind.
"""

import asyncio
from pathlib import Path

import pytest

from tallystick.services.books.api import block_waiters
from tallystick.wallet.client import Wallet
from tallystick.wallet.history import books_http
from tests.books.harness import BooksHarness
from tests.books.held_payment_scenario import build_held_payment_scenario
from tests.books.ledgers import CAP_MINOR
from tests.unit.wallet.books_network import build_network_file


async def test_case_list_waits_for_books_to_catch_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    scenario = build_held_payment_scenario()
    ledger, old_digest = scenario.fake_ledger, scenario.began["waits"].digest.hex()

    async def get_node_height(_: float) -> int:
        return ledger.ledger.height

    def raise_timeout(*_: object) -> None:
        raise TimeoutError

    monkeypatch.setattr(block_waiters, "WAIT_S", 120)
    monkeypatch.setattr(books_http, "REQUEST_TIMEOUT_S", 120)
    with BooksHarness(tmp_path, ledger) as harness:
        async with Wallet(
            build_network_file(harness), None, None, harness.bank(scenario.officer)
        ) as officer:
            books = officer.books
            monkeypatch.setattr(books._nodes, "height", get_node_height)
            (new_payment,) = ledger.seal(
                ledger.make_holdable_payment(scenario.alice, scenario.bob, CAP_MINOR + 9)
            )
            with monkeypatch.context() as patch:
                patch.setattr(block_waiters.BlockWatcher, "register_waiter", raise_timeout)
                assert [entry.digest for entry in await books.list_held_payments()] == [old_digest]

            queries = asyncio.gather(
                books.list_held_payments(), books.get_held_payment(new_payment.digest)
            )
            done, _ = await asyncio.wait([queries], timeout=0.1)
            assert not done
            harness.index_new_blocks()
            listed, case = await queries
    assert [entry.digest for entry in listed] == [old_digest, new_payment.digest.hex()]
    assert case.digest == new_payment.digest.hex()
