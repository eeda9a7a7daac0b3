"""Tests that Ethereum filters report each event once and lose none when a different process serves
the next poll.
"""

from itertools import count
from typing import Any

import pytest

from tallystick.network.ethereum import hex_encoding
from tallystick.network.ethereum.erc20 import Assets
from tallystick.network.ethereum.errors import RpcError
from tallystick.network.ethereum.filters import FilterMethods
from tests.books.ledgers import town_genesis
from tests.unit.network.ethereum.ledger import Shelf, link_at

ALICE, BOB, CAROL = b"\xaa" * 20, b"\xbb" * 20, b"\xcc" * 20
ASSETS = Assets(town_genesis())


class Door:
    """One server process that handles filter requests."""

    marks = count()

    def __init__(self, shelf: Shelf) -> None:
        self.table = FilterMethods(ASSETS, lambda: next(self.marks).to_bytes(8)).table
        self.shelf = shelf

    def ask(self, method: str, *params: object) -> Any:
        return self.table[method](self.shelf, params)

    def heights(self, id_: str) -> list[int]:
        return [int(each["blockNumber"], 16) for each in self.ask("eth_getFilterChanges", id_)]


def topic(address: bytes) -> str:
    return hex_encoding.data(address.rjust(32, b"\0"))


def test_a_filter_tells_each_new_log_once() -> None:
    shelf = Shelf()
    shelf.pay(ALICE, BOB)
    door = Door(shelf)
    mine = door.ask("eth_newFilter", {"topics": [None, None, topic(BOB)]})
    assert door.heights(mine) == []
    shelf.pay(ALICE, BOB)
    shelf.pay(ALICE, CAROL)
    shelf.pay(CAROL, BOB)
    assert door.heights(mine) == [2, 4]
    assert door.heights(mine) == []
    again = door.ask("eth_getFilterLogs", mine)  # all logs since the filter was created
    assert [int(each["blockNumber"], 16) for each in again] == [2, 4]


def test_two_who_ask_the_same_are_each_told_all() -> None:
    shelf = Shelf()
    door = Door(shelf)
    one, other = door.ask("eth_newFilter", {}), door.ask("eth_newFilter", {})
    shelf.pay(ALICE, BOB)
    assert door.heights(one) == door.heights(other) == [1]


def test_after_a_restart_a_filter_goes_on_where_it_was_made() -> None:
    shelf = Shelf()
    shelf.pay(ALICE, BOB)
    before = Door(shelf)
    mine = before.ask("eth_newFilter", {"fromBlock": "0x0"})
    blocks = before.ask("eth_newBlockFilter")
    assert before.heights(mine) == [1]
    shelf.pay(ALICE, BOB)
    after = Door(shelf)
    assert after.heights(mine) == [1, 2]
    assert after.ask("eth_getFilterChanges", blocks) == [hex_encoding.data(link_at(2))]


def test_more_logs_than_one_answer_takes_come_with_the_next_ones() -> None:
    shelf = Shelf(logs_max=3)
    door = Door(shelf)
    mine = door.ask("eth_newFilter", {})
    for _ in range(10):
        shelf.pay(ALICE, BOB)
    told: list[int] = []
    while news := door.heights(mine):
        assert len(news) <= 3
        told += news
    assert told == list(range(1, 11))


@pytest.mark.parametrize("id_", [None, 7, "0x", "0x01", "0xzz", "0x" + "00" * 5000])
def test_an_id_that_nobody_was_given_finds_no_filter(id_: object) -> None:
    door = Door(Shelf())
    with pytest.raises(RpcError, match="filter not found"):
        door.ask("eth_getFilterChanges", id_)
    assert door.ask("eth_uninstallFilter", id_) is False


def test_a_filter_that_was_ended_tells_nothing_more() -> None:
    door = Door(Shelf())
    mine = door.ask("eth_newFilter", {})
    assert door.ask("eth_uninstallFilter", mine) is True
    with pytest.raises(RpcError, match="filter not found"):
        door.ask("eth_getFilterChanges", mine)
