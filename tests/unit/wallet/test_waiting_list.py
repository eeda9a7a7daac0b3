"""A reviewer's list includes a payment made a moment ago, even if the books service is a block
behind.
"""

import asyncio
from pathlib import Path

import pytest

from tallystick.services.books.api import block_waiters
from tallystick.wallet.client import Wallet
from tallystick.wallet.history import books_http
from tests.books.ledgers import CAP_MINOR
from tests.books.stage import BooksStage
from tests.books.waiting import waiting_town
from tests.unit.wallet.test_history import network_of


async def test_books_get_time_for_the_newest_block_and_then_tell_what_they_have(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    day = waiting_town()
    town, old = day.town, day.began["waits"].digest.hex()

    async def height_of_nodes(_: float) -> int:
        return town.ledger.height

    def time_is_over(*_: object) -> None:
        raise TimeoutError

    monkeypatch.setattr(block_waiters, "WAIT_S", 120)
    monkeypatch.setattr(books_http, "ANSWER_S", 120)
    with BooksStage(tmp_path, town) as stage:
        async with Wallet(network_of(stage), None, None, stage.bank(day.officer)) as officer:
            books = officer.books
            monkeypatch.setattr(books._nodes, "height", height_of_nodes)
            (new,) = town.seal(town.may_wait(day.alice, day.bob, CAP_MINOR + 9))
            with monkeypatch.context() as behind:
                behind.setattr(block_waiters.BlockWatcher, "wait", time_is_over)
                assert [each.digest for each in await books.cases()] == [old]

            asked = asyncio.gather(books.cases(), books.case(new.digest))
            done, _ = await asyncio.wait([asked], timeout=0.1)
            assert not done
            stage.take()
            listed, case = await asked
    assert [each.digest for each in listed] == [old, new.digest.hex()]
    assert case.digest == new.digest.hex()
