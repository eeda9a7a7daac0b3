"""One history with every kind of transaction, and helpers to compare a shard with full books."""

from functools import cache
from random import Random
from typing import Final

from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.wallet.transport.network_file import EndpointEntry, NetworkFile, ShardEntry
from tests.books import settlement
from tests.books.ledgers import ALDER, BIRCH, CEDAR, CENTRAL, AccountHolder, _make_random_payment
from tests.books.queues import QueueScenario, build_queue_scenario

SHARD_BANKS: Final = {"west": (ALDER,), "east": (BIRCH,), "north": (CENTRAL, CEDAR)}
"""The banks of each shard."""


@cache
def shared_mixed_scenario() -> QueueScenario:
    """Return the shared network. Callers must not add blocks to it."""
    return build_mixed_scenario()


def build_mixed_scenario(level: int = NEWEST) -> QueueScenario:
    """Return a network with queues, instructions, deals, controls and random plain payments."""
    scenario = build_queue_scenario(level)
    settlement.SettlementScenario.__post_init__(scenario)
    network, rng = scenario.fake_ledger, Random(4)
    funded = scenario.alice, scenario.second, scenario.carol, scenario.central
    network.seal(
        *(
            network.make_issue(holder, 4_000_00, code)
            for holder in funded
            for code in ("USD", "EUR")
        )
    )
    for add_step in (settlement._add_instructions, settlement._add_deals, settlement._add_controls):
        add_step(scenario)
    order = {"by_authority": True, "reference": b"p" * 32, "whole_customer": True}
    scenario.seal(
        "frozen",
        scenario.make_restriction(
            scenario.authority, scenario.second, RestrictionFlag.NO_DEBITS, **order
        ),
    )
    unopened = AccountHolder(account_id(network.ledger.chain, CEDAR, 2), CEDAR, 7)
    scenario.seal(
        "!early !premature",
        network.make_transfer(unopened, scenario.shop, 1),
        network.make_transfer(scenario.shop, unopened, 1),
    )
    scenario.people += [network.open(bank) for bank in (CEDAR, ALDER, BIRCH)]
    assert scenario.people[-3].account == unopened.account
    traders = [*scenario.people[-3:], scenario.shop, scenario.carol]
    network.seal(
        *(
            network.make_issue(holder, 900_00, code)
            for holder in traders
            for code in ("USD", "EUR", "JPY")
        )
    )
    for _ in range(3):
        network.seal(*(_make_random_payment(rng, network, traders) for _ in range(13)))
    scenario.seal("rekeyed", network.make_key_replacement(scenario.carol, 999))
    return scenario


def make_sharded_network_file(scenario: QueueScenario) -> NetworkFile:
    """Return a network file that lists the shards of `SHARD_BANKS` and full books."""
    shards = tuple(
        ShardEntry(name, f"https://{name}.invalid", "0" * 64, banks=banks)
        for name, banks in SHARD_BANKS.items()
    )
    full = EndpointEntry("full", "https://full.invalid", "0" * 64)
    return NetworkFile("town", scenario.fake_ledger.genesis, (), books=(full,), book_shards=shards)
