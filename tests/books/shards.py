"""One history with every kind of transaction, and helpers to compare a shard with full books."""

from functools import cache
from random import Random
from typing import Final

from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.wallet.transport.network_file import EndpointEntry, NetworkFile, ShardEntry
from tests.books import settlement
from tests.books.ledgers import ALDER, BIRCH, CEDAR, CENTRAL, Holder, _anything
from tests.books.queues import QueueTown, new_queue_town

GROUPS: Final = {"west": (ALDER,), "east": (BIRCH,), "north": (CENTRAL, CEDAR)}
"""The banks of each shard."""


@cache
def mixed_town() -> QueueTown:
    """Return a network with queues, instructions, deals, controls and random plain payments."""
    made = new_queue_town()
    settlement.SettlementTown.__post_init__(made)
    town, draw = made.town, Random(4)
    funded = made.alice, made.second, made.carol, made.central
    town.seal(*(town.issues(each, 4_000_00, code) for each in funded for code in ("USD", "EUR")))
    for part in (settlement._instructions, settlement._deals, settlement._controls):
        part(made)
    order = {"by_authority": True, "reference": b"p" * 32, "whole_customer": True}
    made.seal(
        "frozen", made.restricts(made.authority, made.second, RestrictionFlag.NO_DEBITS, **order)
    )
    early = Holder(account_id(town.ledger.chain, CEDAR, 2), CEDAR, 7)
    made.seal("!early !premature", town.pays(early, made.shop, 1), town.pays(made.shop, early, 1))
    made.people += [town.open(bank) for bank in (CEDAR, ALDER, BIRCH)]
    assert made.people[-3].account == early.account
    traders = [*made.people[-3:], made.shop, made.carol]
    town.seal(
        *(town.issues(each, 900_00, code) for each in traders for code in ("USD", "EUR", "JPY"))
    )
    for _ in range(3):
        town.seal(*(_anything(draw, town, traders) for _ in range(13)))
    made.seal("rekeyed", town.replaces_keys(made.carol, 999))
    return made


def network_of(made: QueueTown) -> NetworkFile:
    """Return a network file that lists the shards of `GROUPS` and full books."""
    shards = tuple(
        ShardEntry(name, f"https://{name}.invalid", "0" * 64, banks=banks)
        for name, banks in GROUPS.items()
    )
    full = EndpointEntry("full", "https://full.invalid", "0" * 64)
    return NetworkFile("town", made.town.genesis, (), books=(full,), book_shards=shards)
