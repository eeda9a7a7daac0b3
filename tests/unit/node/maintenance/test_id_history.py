"""Validators remember the ids of pruned blocks, and never report an id as unused across a gap."""

from contextlib import closing
from itertools import permutations
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest
from msgspec.structs import replace

from tallystick.common.errors import OperationalError
from tallystick.common.time_units import DAY_MS
from tallystick.network.proofs.cosignatures import Cosignature
from tallystick.network.proofs.id_statements import (
    ID_STATEMENT,
    NO_TERMS,
    RETENTION_DAYS,
    SIGNED_RESPONSE,
    IdQuery,
    IdStatement,
    IdTally,
    IdUse,
    SignedResponse,
    hash_terms,
)
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.bounds import BLOCK_OUTCOMES_MAX
from tallystick.node.core.ledger.block_record import BLOCK_RECORD
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.maintenance.id_history.backfill import find_agreed_range
from tallystick.node.maintenance.id_history.entries import (
    ENTRY,
    BlockEntries,
    EntryKind,
    EntryRange,
)
from tallystick.node.maintenance.id_history.keeper import ENTRY_RANGE, IdKeeper
from tallystick.node.maintenance.id_history.lookup import IdLookup
from tallystick.node.maintenance.id_history.peer_queries import PeerQueries
from tallystick.node.maintenance.id_history.store import (
    IdStore,
    Span,
    open_id_store,
)
from tallystick.node.maintenance.id_history.terms_repair import RETRY_MS_MIN, TermsRepair
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.pruner import prune
from tallystick.node.storage.key_encryption_key import InMemoryKey
from tallystick.node.storage.memory_store import MemoryStore
from tallystick.node.storage.store_factory import encrypt_database, open_store
from tests.unit.node.maintenance.pruning import SHORT_VALIDITY
from tests.unit.node.maintenance.sample_ledgers import build_populated_cluster, read_stored_rows

KEY = InMemoryKey(b"\x07" * 32, "a test")
ACCOUNT, ID = b"a" * 20, b"i" * 32
TERMS = b"t" * 16
SIGNATURE = Cosignature(0, 0, bytes(32), bytes(64), bytes(64))


def build_block(
    height, status=Status.SETTLED, kind=EntryKind.USE, id_=ID, digest=b"1", terms=TERMS
):
    entry = ENTRY.pack(ACCOUNT + id_, digest, 0, kind, status, 0, terms)
    return BlockEntries(height, 1_000 * height, entry)


@pytest.fixture
def store(tmp_path):
    with closing(IdStore(tmp_path, [KEY], b"genesis")) as id_store:
        yield id_store


@pytest.fixture(scope="module")
def replicas():
    network = build_populated_cluster(SHORT_VALIDITY)
    network.advance_time(560_000)
    return network


def prune_ledger(replicas, folder, record_ids=None):
    rows = MemoryStore(read_stored_rows(replicas))
    prune(rows, replicas.genesis, Archive(folder / "archive"), record_ids=record_ids)
    return Ledger(replicas.genesis, rows)


async def look_up(ledger, store, account):
    ids = tuple(number.to_bytes(32, "big") for number in range(20))
    return await IdLookup(ledger, store, Mock()).build_statement(IdQuery(account, ids, b""))


async def backfill(replicas, ledger, store, archive):
    peers = Mock(collect_responses=AsyncMock())
    keeper = IdKeeper(ledger, store, peers, Mock(), lambda: archive, DAY_MS, replicas.keys.verify)
    while await keeper.run_step(store):
        pass


async def test_pruning_keeps_each_outcome_and_ignores_duplicates(replicas, store, tmp_path):
    ledger = prune_ledger(replicas, tmp_path, store.record_blocks)
    statement = await look_up(ledger, store, replicas.root(0))
    assert (statement.from_height, statement.is_complete) == (1, True)
    assert [use.status for _, use in statement.uses] == [Status.SETTLED] * 4
    _, duplicated = statement.uses[-1]
    assert not duplicated.differs_from(replicas.transfer(0, 2, 10))
    assert duplicated.differs_from(replicas.transfer(0, 2, 11))
    ((_, rejected),) = (await look_up(ledger, store, replicas.root(2))).uses
    assert rejected.has_failed


async def test_gap_is_reported_until_the_archive_has_filled_it(replicas, store, tmp_path):
    ledger = prune_ledger(replicas, tmp_path, lambda records: store.record_blocks(records[:2]))
    statement = await look_up(ledger, store, replicas.root(0))
    assert (statement.from_height, statement.is_complete) == (ledger.first, False)
    await backfill(replicas, ledger, store, Archive(tmp_path / "archive"))
    statement = await look_up(ledger, store, replicas.root(0))
    assert (statement.is_complete, len(statement.uses)) == (True, 4)


async def test_archived_block_that_lost_an_outcome_leaves_the_gap(replicas, store, tmp_path):
    ledger = prune_ledger(replicas, tmp_path)
    archive, damaged = Archive(tmp_path / "archive"), Archive(tmp_path / "damaged")
    (file,) = archive.list_files()
    rows = dict(archive.read_rows(file))
    key, record = next(
        (key, record) for key in rows if (record := BLOCK_RECORD.decode(rows[key])).outcomes
    )
    rows[key] = msgspec.msgpack.encode(replace(record, outcomes=()))
    damaged.write_segment(file.first_height, file.last_height, list(rows.items()))
    with pytest.raises(OperationalError, match=f"the ids of block {record.header.height}$"):
        await backfill(replicas, ledger, store, damaged)
    assert not (await look_up(ledger, store, replicas.root(0))).is_complete


async def test_unreadable_store_is_reported_as_incomplete(replicas, store, tmp_path):
    ledger = prune_ledger(replicas, tmp_path, store.record_blocks)
    store.rows.write([{key: None for key, _ in store.rows.scan(b"B")}])
    assert not (await look_up(ledger, store, replicas.root(0))).is_complete


@pytest.mark.parametrize(
    ("age_days", "opened", "is_complete"),
    [(RETENTION_DAYS, b"", False), (RETENTION_DAYS + 1, b"", True), (1, ACCOUNT, True)],
)
async def test_ids_are_complete_for_ten_years_or_since_opening(
    store, age_days, opened, is_complete
):
    store.add_range(EntryRange(5, 9, (build_block(5, kind=EntryKind.OPENING, terms=opened),)))
    ledger = SimpleNamespace(first=10, time_ms=age_days * DAY_MS, rows={})
    assert (await look_up(ledger, store, ACCOUNT)).is_complete == is_complete


def test_latest_use_wins_in_any_order_of_arrival(tmp_path):
    ranges = [
        EntryRange(1, 1, (build_block(1, Status.HELD),)),
        EntryRange(2, 2, (build_block(2, Status.HELD, digest=b"2", terms=b"u" * 16),)),
        EntryRange(
            3,
            4,
            (
                build_block(3, Status.SETTLED, EntryKind.UPDATE, digest=b"2"),
                build_block(4, Status.EXPIRED, EntryKind.UPDATE),
            ),
        ),
    ]
    for number, order in enumerate(permutations(ranges)):
        with closing(IdStore(tmp_path / str(number), [], b"genesis")) as store:
            for entries in (*order, order[0]):
                store.add_range(entries)
            assert store.find_use(ACCOUNT + ID) == IdUse(3, 0, 3_000, Status.SETTLED, 0, b"u" * 16)
            assert store.spans == [Span(1, 4, 1_000)]


def test_expiry_shortens_the_span_and_keeps_a_reused_id(store):
    blocks = (
        build_block(1),
        build_block(2, id_=bytes(32)),
        build_block(4, id_=b"k" * 32),
        build_block(8),
    )
    store.add_range(EntryRange(1, 9, blocks))
    assert [store.expire_entries(6_000) for _ in range(2)] == [True, False]
    assert store.spans == [Span(4, 9, 4_000)]
    assert store.find_use(ACCOUNT + bytes(32)) is None
    assert store.find_use(ACCOUNT + ID).height == 8


@pytest.mark.parametrize("keys", [[KEY], []])
def test_filter_hides_no_id_while_it_loads_and_then_answers_for_new_ids(
    tmp_path, monkeypatch, keys
):
    monkeypatch.setattr("tallystick.node.storage.bloom_filter.KEYS_PER_WRITE_MAX", 2)
    ids = [bytes([number]) * 32 for number in range(100)]
    names = [ACCOUNT + id_ for id_ in ids]
    with closing(IdStore(tmp_path, keys, b"genesis")) as store:
        store.add_range(EntryRange(1, 9, tuple(build_block(n, id_=ids[n]) for n in range(1, 10))))
    with closing(IdStore(tmp_path, keys, b"genesis")) as store:
        store.add_range(EntryRange(10, 10, (build_block(10, id_=ids[10]),)))
        assert store.load_filter_keys()
        while store.load_filter_keys():
            assert list(store.find_uses(names)) == names[1:11]
        store.find_use = Mock(wraps=store.find_use)
        assert list(store.find_uses(names)) == names[1:11]
        assert store.find_use.call_count < 15


def test_largest_block_is_served_whole_in_one_message(store):
    large = replace(build_block(5), entries=build_block(5).entries * BLOCK_OUTCOMES_MAX)
    store.add_range(EntryRange(1, 9, (build_block(2), large, build_block(7))))
    assert store.read_range(1, 9) == EntryRange(6, 9, (build_block(7),))
    assert store.read_range(3, 4) == EntryRange(3, 4, ())
    entries = store.read_range(1, 5)
    assert entries == EntryRange(3, 5, (large,))
    SIGNED_RESPONSE.decode(
        SIGNED_RESPONSE.encode(SignedResponse(ENTRY_RANGE.encode(entries), SIGNATURE))
    )


def test_store_is_encrypted_with_the_ledger_and_bound_to_its_network(tmp_path):
    open_store(tmp_path, []).close()
    with closing(IdStore(tmp_path, [], b"genesis")) as store:
        store.add_range(EntryRange(1, 1, (build_block(1),)))
    assert open_id_store(tmp_path, [KEY], b"genesis") is None
    encrypt_database(tmp_path, KEY)
    assert not any(ID in path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())
    assert open_id_store(tmp_path, [KEY], b"another") is None
    with closing(IdStore(tmp_path, [KEY], b"genesis")) as store:
        assert store.find_use(ACCOUNT + ID).is_settled
        assert store.read_range(1, 1).blocks == (build_block(1),)


def test_backfill_takes_only_what_enough_validators_agree_on():
    full = EntryRange(1, 9, (build_block(2), build_block(7)))
    incomplete = replace(full, blocks=full.blocks[:1])
    joined = EntryRange(5, 9, (build_block(7, terms=NO_TERMS),))
    assert find_agreed_range([full, incomplete], 9, 2) is None
    assert find_agreed_range([full, full], 10, 2) is None
    assert find_agreed_range([incomplete, full, joined], 9, 2) == joined
    assert find_agreed_range([incomplete, joined, full, full], 9, 2) == full


async def test_only_current_validators_get_responses():
    ledger = Mock(chain=1, voters=[Mock(tls_key_hash=b"1")], **{"genesis.lane": 0})
    connections = Mock(message_handlers={}, find_peer=lambda node: Mock(tls_key_hash=b"%d" % node))
    PeerQueries(ledger, connections, lambda _: SIGNATURE).serve_queries(
        "ids", AsyncMock(return_value=b"used")
    )
    handle = connections.message_handlers["ids"]
    assert [bool(await handle(b"query", sender)) for sender in (1, 2, None)] == [True, False, False]


USE = IdUse(3, 0, 5, Status.SETTLED, 0, TERMS)
UNUSED = IdStatement(100, 1, True, ())
USED = replace(UNUSED, uses=((ID, USE),))
FAILED = replace(UNUSED, uses=((ID, replace(USE, status=Status.REJECTED)),))


@pytest.mark.parametrize(
    ("statements", "is_unused", "use"),
    [
        ([(0, UNUSED), (1, UNUSED)], True, None),
        ([(0, UNUSED), (0, UNUSED)], False, None),
        ([(0, UNUSED), (1, replace(UNUSED, is_complete=False))], False, None),
        ([(0, UNUSED), (1, replace(UNUSED, time_ms=99))], False, None),
        ([(0, UNUSED), (1, USED)], False, None),
        ([(0, UNUSED), (1, USED), (2, UNUSED)], True, None),
        ([(0, FAILED), (1, USED)], False, None),
        ([(0, FAILED), (1, USED), (2, USED)], False, USE),
    ],
)
def test_conclusion_needs_two_current_validators(statements, is_unused, use):
    tally = IdTally(IdQuery(ACCOUNT, (ID,), b""), fresh_from_ms=100)
    for signer, statement in statements:
        response = SignedResponse(ID_STATEMENT.encode(statement), replace(SIGNATURE, signer=signer))
        tally.add_response(response, Mock(faults=1))
    finding = tally.build_finding(ID)
    assert (finding.is_unused, finding.use, tally.is_decided) == (
        is_unused,
        use,
        is_unused or bool(use),
    )


@pytest.mark.parametrize("false_terms", [NO_TERMS, b"x" * 16])
def test_tally_stays_open_until_enough_validators_give_the_terms(false_terms):
    tally, decisions = IdTally(IdQuery(ACCOUNT, (ID,), b""), fresh_from_ms=100), []
    for signer, terms in enumerate([TERMS, false_terms, TERMS]):
        payload = ID_STATEMENT.encode(replace(USED, uses=((ID, replace(USE, terms=terms)),)))
        tally.add_response(
            SignedResponse(payload, replace(SIGNATURE, signer=signer)), Mock(faults=1)
        )
        decisions.append(tally.is_decided)
    assert decisions == [False, False, True]
    assert tally.build_finding(ID).use == USE


def connect_keeper(replicas, terms_by_peer):
    """Return a keeper whose peers report one use in block 7, each with its own terms."""

    async def collect_responses(_name, _query, accept, *_):
        for signer, terms in enumerate(terms_by_peer):
            payload = ENTRY_RANGE.encode(EntryRange(7, 7, (build_block(7, terms=terms),)))
            if accept(SignedResponse(payload, replace(SIGNATURE, signer=signer))):
                return

    peers = Mock(collect_responses=collect_responses)
    return IdKeeper(replicas.get_replica(0).ledger, None, peers, Mock(), Mock(), DAY_MS)


async def test_backfill_keeps_asking_while_terms_are_missing(replicas):
    entries = await connect_keeper(replicas, [NO_TERMS, TERMS, TERMS]).fetch_range(7, 7)
    assert entries.blocks == (build_block(7),)


@pytest.mark.parametrize("is_from_earlier_release", [False, True])
async def test_stored_blank_is_repaired_once_two_validators_agree(
    replicas, tmp_path, is_from_earlier_release
):
    intact = build_block(2, id_=bytes(32))
    with closing(IdStore(tmp_path, [KEY], b"genesis")) as store:
        store.add_range(EntryRange(1, 9, (intact, build_block(7, terms=NO_TERMS))))
        if is_from_earlier_release:
            store.rows.write([{b"m/unchecked": None}])
    with closing(IdStore(tmp_path, [KEY], b"genesis")) as store:
        terms_by_peer = [b"x" * 16, TERMS]
        repair = TermsRepair(store, connect_keeper(replicas, terms_by_peer).fetch_range)
        assert [await repair.run_step(now_ms) for now_ms in (0, RETRY_MS_MIN - 1)] == [True, False]
        assert store.find_use(ACCOUNT + ID).lacks_terms
        terms_by_peer.append(TERMS)
        assert await repair.run_step(RETRY_MS_MIN)
    with closing(IdStore(tmp_path, [KEY], b"genesis")) as store:
        assert store.read_range(1, 9).blocks == (intact, build_block(7))
        assert store.unchecked_spans == []


def test_repair_changes_only_missing_terms_of_the_same_outcome(store):
    stored = EntryRange(1, 9, (build_block(2), build_block(7, terms=NO_TERMS)))
    store.add_range(stored)
    store.check_terms(1, 9, [build_block(2, terms=b"x" * 16), build_block(7, digest=b"2")])
    assert (store.read_range(1, 9), store.unchecked_spans) == (stored, [Span(7, 7)])


def test_oldest_unchecked_spans_are_joined_beyond_the_limit(store, monkeypatch):
    monkeypatch.setattr("tallystick.node.maintenance.id_history.store.UNCHECKED_SPANS_MAX", 2)
    for height in (1, 3, 5):
        store.add_range(EntryRange(height, height, (build_block(height, terms=NO_TERMS),)))
    assert store.unchecked_spans == [Span(1, 3), Span(5, 5)]


def test_terms_hash_is_stable(replicas):
    transfer = replace(replicas.transfer(), account=ACCOUNT, creditor=b"b" * 20)
    assert hash_terms(transfer).hex() == "be3a210c213ed3ab43bc2139cb63b8a8"
