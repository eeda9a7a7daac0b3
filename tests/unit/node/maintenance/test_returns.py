"""A validator's search for the returns of a payment, before and after pruning."""

from contextlib import closing
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.return_statements import (
    RETURN_QUERY,
    RETURN_STATEMENT,
    ReturnQuery,
    ReturnStatement,
)
from tallystick.network.proofs.uetr_ids import derive_claim_id, derive_payment_id, derive_return_ids
from tallystick.network.wire.transactions import Leg
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.node.maintenance.id_history import returns
from tallystick.node.maintenance.id_history.store import IdStore
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.pruner import prune
from tallystick.node.storage.key_encryption_key import InMemoryKey
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.maintenance.pruning import SHORT_VALIDITY
from tests.unit.node.maintenance.sample_ledgers import build_populated_cluster, read_stored_rows

ID = derive_payment_id("pacs.008", "eb6305c9-1f7f-49de-aed0-16487c27b42d")
FIRST_ID, SECOND_ID, *_ = derive_return_ids(ID)


@pytest.fixture
def cluster():
    return build_populated_cluster(SHORT_VALIDITY)


@pytest.fixture
def query(cluster):
    cluster.submit_one(0, cluster.pay(0, 1, 50, id=ID))
    paid = cluster.get_replica(0).reader.locate(cluster.root(0), ID)
    leg = Leg(cluster.root(0), cluster.root(1), "USD", 50)
    return ReturnQuery(leg.debtor, ID, paid.height, paid.index, (leg,), leg, True, 0, b"")


def build_lookup(ledger, store=None):
    return returns.ReturnLookup(ledger, LedgerReader(ledger), store, Mock())


async def ask(lookup, query, **changes):
    return RETURN_STATEMENT.decode(
        await lookup.respond(RETURN_QUERY.encode(replace(query, **changes)))
    )


async def test_repeated_query_reads_only_the_new_blocks(cluster, query, monkeypatch):
    monkeypatch.setattr(returns, "PARTICIPANT", Mock(**{"decode.return_value.next_serial": 5_000}))
    lookup = build_lookup(cluster.get_replica(0).ledger)
    assert await ask(lookup, query) == ReturnStatement(0, 0)
    assert (await ask(lookup, query, min_height=1_000)).missing == "blocks"
    cluster.submit_one(0, cluster.pay(2, 0, 5, id=FIRST_ID))  # another bank
    cluster.submit_one(
        0, cluster.pay(1, 1, 20, id=derive_claim_id(query.height, query.index, FIRST_ID))
    )
    with monkeypatch.context() as patch:
        patch.setattr(lookup, "_search_accounts", None)
        assert await ask(lookup, query) == ReturnStatement(0, 20)
    cluster.submit_one(0, cluster.pay(1, 0, 20, id=FIRST_ID))
    assert await ask(lookup, query) == ReturnStatement(20, 0)


async def test_only_the_payee_learns_of_a_later_attempt_also_after_pruning(
    cluster, query, tmp_path
):
    cluster.submit_one(0, cluster.pay(1, 0, 9_000, id=FIRST_ID))  # rejected
    cluster.submit_one(0, cluster.pay(1, 0, 50, id=SECOND_ID))
    cluster.advance_time(560_000)
    foreign = replace(query.leg, creditor=cluster.root(2))
    with closing(IdStore(tmp_path, [InMemoryKey(b"k" * 32, "a test")], b"genesis")) as store:
        rows = MemoryStore(read_stored_rows(cluster))
        prune(rows, cluster.genesis, Archive(tmp_path / "archive"), record_ids=store.record_blocks)
        pruned = Ledger(cluster.genesis, rows)
        for lookup in (build_lookup(cluster.get_replica(0).ledger), build_lookup(pruned, store)):
            assert await ask(lookup, query) == ReturnStatement(50, 0)
            for lie in ({"leg": foreign}, {"leg": foreign, "legs": (foreign,)}, {"index": 9}):
                assert await ask(lookup, query, **lie) == ReturnStatement(missing="payment")
    assert (await ask(build_lookup(pruned), query)).missing == "ids"


async def test_search_takes_a_turn_for_each_group_of_accounts(cluster, query, monkeypatch):
    participant = Mock(**{"decode.return_value.next_serial": 5 * returns.ACCOUNTS_PER_STEP})
    monkeypatch.setattr(returns, "PARTICIPANT", participant)
    monkeypatch.setattr(returns, "end_step", end_step := AsyncMock())
    assert await ask(build_lookup(cluster.get_replica(0).ledger), query) == ReturnStatement(0, 0)
    assert end_step.await_count == 1 + 5
