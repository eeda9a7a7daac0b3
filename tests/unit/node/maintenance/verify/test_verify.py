"""Tests that a healthy ledger passes at every verification depth, and that a changed, missing,
swapped or extra row in any table is reported.
"""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from tallystick.common.errors import OperationalError
from tallystick.contracts import outcomes, state_machine
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.wire.blocks import compute_link
from tallystick.network.wire.ids import Link
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BLOCK_RECORD, BlockRecord
from tallystick.node.core.ledger.ledger import _encode
from tallystick.node.maintenance.verify import findings
from tallystick.node.maintenance.verify.checked_reads import find_highest_height
from tallystick.node.maintenance.verify.findings import (
    EXIT_DAMAGED,
    EXIT_DIVERGED,
    EXIT_OK,
    Depth,
)
from tallystick.node.maintenance.verify.procedure import verify
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.replica_network import ReplicaNetwork
from tests.unit.node.maintenance.sample_ledgers import (
    DERIVED_TABLES,
    build_populated_cluster,
    flip_byte,
    read_stored_rows,
    verify_rows,
)


@pytest.fixture(scope="module")
def cluster() -> ReplicaNetwork:
    return build_populated_cluster()


@pytest.fixture
def rows(cluster: ReplicaNetwork) -> dict[bytes, bytes]:
    return read_stored_rows(cluster)


def make_block_key(height: int) -> bytes:
    return schema.height_key(schema.BLOCK, height)


def read_block_record(rows: dict[bytes, bytes], height: int) -> BlockRecord:
    return BLOCK_RECORD.decode(rows[make_block_key(height)])


@pytest.mark.parametrize("level", list(Depth))
def test_healthy_ledger_verifies_at_every_depth(
    cluster: ReplicaNetwork, rows: dict[bytes, bytes], level: Depth
) -> None:
    progress_calls: list[tuple[str, int, int]] = []
    report = verify(
        MemoryStore(rows),
        cluster.genesis,
        level,
        lambda *args: progress_calls.append(args),
        check_vote=cluster.keys.verify,
    )
    assert report.findings == ()
    assert report.exit_code == EXIT_OK
    assert (report.height, report.link) == (7, cluster.get_replica(0).ledger.link)
    assert report.rows == len(rows)
    assert report.blocks == (0 if level is Depth.RECORDS else 7)
    if level >= Depth.MERKLE:
        assert report.state_root == cluster.get_replica(0).ledger.state.root
        assert report.transactions == 6
    assert progress_calls[0][0] == "records"
    assert progress_calls[-1][0] == {1: "records", 2: "headers", 3: "state", 4: "execute"}[level]


def test_ledger_has_row_in_every_derived_table(rows: dict[bytes, bytes]) -> None:
    """Otherwise the tests below would have nothing to corrupt."""
    assert {key[:1] for key in rows} >= set(DERIVED_TABLES)


def test_ledger_without_blocks_verifies() -> None:
    empty_cluster = ReplicaNetwork(running=(0,))
    empty_cluster.run_until_idle()
    report = verify_rows(empty_cluster, read_stored_rows(empty_cluster), Depth.EXECUTE)
    assert (report.height, report.exit_code) == (0, EXIT_OK)


@pytest.mark.parametrize("table", [*DERIVED_TABLES, schema.FINAL], ids=lambda table: table.decode())
def test_every_changed_byte_is_reported_with_its_row(
    cluster: ReplicaNetwork, rows: dict[bytes, bytes], table: bytes
) -> None:
    """Change each byte in the value of one row of the table."""
    key = max(key for key in rows if key.startswith(table))
    value = rows[key]
    for offset in range(len(value)):
        report = verify_rows(cluster, {**rows, key: flip_byte(value, offset, 0x10)}, Depth.EXECUTE)
        assert report.exit_code != EXIT_OK, offset
        assert key in {finding.key for finding in report.findings}, offset


@pytest.mark.parametrize("table", DERIVED_TABLES, ids=lambda table: table.decode())
def test_missing_extra_and_swapped_rows_are_reported(
    cluster: ReplicaNetwork, rows: dict[bytes, bytes], table: bytes
) -> None:
    keys = sorted(key for key in rows if key.startswith(table))
    for key in keys:
        report = verify_rows(
            cluster, {row_key: rows[row_key] for row_key in rows if row_key != key}, Depth.EXECUTE
        )
        assert key in {finding.key for finding in report.findings}, key
    extra_key = table + (
        b"\xff" * (len(keys[0]) - 1) if table != schema.BLOCK else bytes(7) + b"\x09"
    )
    report = verify_rows(cluster, {**rows, extra_key: rows[keys[0]]}, Depth.EXECUTE)
    assert extra_key in {finding.key for finding in report.findings}
    if len(keys) > 1:
        first_key, last_key = keys[0], keys[-1]
        report = verify_rows(
            cluster, {**rows, first_key: rows[last_key], last_key: rows[first_key]}, Depth.EXECUTE
        )
        assert {first_key, last_key} <= {finding.key for finding in report.findings}


def test_row_of_unknown_table_is_reported(
    cluster: ReplicaNetwork, rows: dict[bytes, bytes]
) -> None:
    report = verify_rows(cluster, {**rows, b"Zebra": b"1"}, Depth.RECORDS)
    assert [finding.describe() for finding in report.findings] == [
        "unknown 5a65627261: belongs to a table unknown to this release"
    ]


def test_damaged_consensus_records_are_reported(
    cluster: ReplicaNetwork, rows: dict[bytes, bytes]
) -> None:
    for key in (schema.GUARD, schema.ENGINE):
        report = verify_rows(cluster, {**rows, key: rows[key][:-1]}, Depth.RECORDS)
        assert [finding.key for finding in report.findings] == [key]
    pending_key = schema.PENDING + bytes(32)
    report = verify_rows(cluster, {**rows, pending_key: b"garbage"}, Depth.RECORDS)
    assert [finding.describe() for finding in report.findings] == [
        f"pending {pending_key.hex()}: is not a block"
    ]
    batch_key = schema.BATCH + bytes(32)
    report = verify_rows(cluster, {**rows, batch_key: _encode([b"transaction"])}, Depth.RECORDS)
    assert "do not match the digest in its key" in report.findings[0].describe()


# -- damage that only the certificates reveal --


def replace_block_record(
    rows: dict[bytes, bytes], height: int, record: BlockRecord
) -> dict[bytes, bytes]:
    """Replace the block at `height` and update its hash row to match, so that only the certificates
    reveal the change.
    """
    link = compute_link(record.header, record.result)
    changed_rows = {**rows, make_block_key(height): _encode(record)}
    changed_rows[schema.height_key(schema.LINK, height)] = link
    return changed_rows


def change_time(record: BlockRecord) -> BlockRecord:
    return replace(record, header=replace(record.header, time_ms=record.header.time_ms + 1))


def change_result(record: BlockRecord) -> BlockRecord:
    return replace(record, result=replace(record.result, state_root=bytes(32)))


def drop_votes(record: BlockRecord) -> BlockRecord:
    certificate = record.certificate
    return replace(record, certificate=replace(certificate, votes=certificate.votes[:2]))


def forge_vote(record: BlockRecord) -> BlockRecord:
    votes = record.certificate.votes
    forged = replace(votes[0], signature=flip_byte(votes[0].signature, 9))
    return replace(record, certificate=replace(record.certificate, votes=(forged, *votes[1:])))


def use_prepare_phase(record: BlockRecord) -> BlockRecord:
    return replace(record, certificate=replace(record.certificate, phase=1))


def use_unknown_epoch(record: BlockRecord) -> BlockRecord:
    return replace(record, certificate=replace(record.certificate, epoch=7))


@pytest.mark.parametrize(
    ("change", "what"),
    [
        (change_time, "its certificate is for another block"),
        (change_result, "its certificate is for another block"),
        (drop_votes, "fewer votes than a quorum"),
        (forge_vote, "is not genuine"),
        (use_prepare_phase, "prepare votes instead of commit votes"),
        (use_unknown_epoch, "its certificate is for the wrong epoch, 7"),
    ],
)
def test_block_without_valid_certificate_is_reported(
    cluster: ReplicaNetwork,
    rows: dict[bytes, bytes],
    change: Callable[[BlockRecord], BlockRecord],
    what: str,
) -> None:
    changed_rows = replace_block_record(rows, 4, change(read_block_record(rows, 4)))
    report = verify_rows(cluster, changed_rows, Depth.HEADERS)
    assert any(
        what in finding.message and finding.height == 4 and finding.table == "blocks"
        for finding in report.findings
    ), report.findings
    assert report.exit_code == EXIT_DAMAGED


def test_damaged_block_gives_exactly_one_finding(
    cluster: ReplicaNetwork, rows: dict[bytes, bytes]
) -> None:
    report = verify_rows(cluster, {**rows, make_block_key(3): b"\xc0"}, Depth.MERKLE)
    assert [(finding.table, finding.height) for finding in report.findings] == [("blocks", 3)]


def test_certified_block_with_different_result_is_reported_as_divergence(
    cluster: ReplicaNetwork, rows: dict[bytes, bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Simulate a release that changed the behavior of transfers."""
    contracts = state_machine._CONTRACTS_BY_LEVEL[NEWEST]
    kind = next(kind for kind in contracts if kind.__name__ == "Transfer")
    monkeypatch.setitem(contracts, kind, lambda *_: outcomes.NOT_PERMITTED)
    report = verify_rows(cluster, rows, Depth.EXECUTE)
    assert report.exit_code == EXIT_DIVERGED
    [finding] = report.findings
    assert finding.height == 3
    assert "re-execution differs from transaction 0 on" in finding.message


def test_findings_over_limit_are_only_counted(
    cluster: ReplicaNetwork, rows: dict[bytes, bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(findings, "FINDINGS_MAX", 3)
    unknown_rows = {b"Z%d" % number: b"" for number in range(9)}
    report = verify_rows(cluster, {**rows, **unknown_rows}, Depth.RECORDS)
    assert (len(report.findings), report.omitted_count) == (3, 6)


def test_certificate_of_later_block_is_accepted_only_when_valid(
    cluster: ReplicaNetwork, rows: dict[bytes, bytes]
) -> None:
    later_certificate = read_block_record(rows, 5).certificate
    covered_rows = replace_block_record(
        rows, 4, replace(read_block_record(rows, 4), certificate=later_certificate)
    )
    assert verify_rows(cluster, covered_rows, Depth.MERKLE).exit_code == EXIT_OK
    invalid_certificate = replace(later_certificate, view=later_certificate.view + 1)
    invalid_rows = replace_block_record(
        rows, 4, replace(read_block_record(rows, 4), certificate=invalid_certificate)
    )
    report = verify_rows(cluster, invalid_rows, Depth.HEADERS)
    [finding] = report.findings
    assert finding.height == 4
    assert "its certificate is invalid" in finding.message
    future_certificate = replace(later_certificate, height=99, link=Link(bytes(32)))
    report = verify_rows(
        cluster,
        replace_block_record(
            rows, 7, replace(read_block_record(rows, 7), certificate=future_certificate)
        ),
        Depth.HEADERS,
    )
    assert "above the last final block" in report.findings[0].message


def test_block_verifies_with_alternative_certificate_of_its_child(
    cluster: ReplicaNetwork, rows: dict[bytes, bytes]
) -> None:
    """Some blocks came from a validator that voted on them, and the rest from one that caught
    up.
    """
    mixed_rows = rows
    for height in (4, 5):
        child_certificate = read_block_record(rows, height + 1).certificate
        mixed_rows = replace_block_record(
            mixed_rows,
            height,
            replace(read_block_record(rows, height), certificate=child_certificate),
        )
    assert verify_rows(cluster, mixed_rows, Depth.EXECUTE).findings == ()


class UnreadableStore(MemoryStore):
    """A store with a disk block that fails its checksum. Reading any key in that block raises an
    error, whether or not the row exists.
    """

    def __init__(self, rows: dict[bytes, bytes], *keys: bytes) -> None:
        super().__init__(rows)
        self._unreadable_keys = keys

    def get(self, key: bytes) -> bytes | None:
        if key in self._unreadable_keys:
            raise OperationalError("block checksum mismatch")
        return super().get(key)


def test_damaged_snapshot_marker_is_reported(
    cluster: ReplicaNetwork, rows: dict[bytes, bytes]
) -> None:
    """Verification must report damage instead of raising an error, or the ledger could not be
    repaired.
    """
    out_of_range_rows = {**rows, schema.COMPLETE_FROM: (9).to_bytes(8, "big")}
    for store in (UnreadableStore(rows, schema.COMPLETE_FROM), MemoryStore(out_of_range_rows)):
        report = verify(store, cluster.genesis, Depth.MERKLE, check_vote=cluster.keys.verify)
        assert [finding.key for finding in report.findings] == [schema.COMPLETE_FROM]
    next_height_rows = {**rows, schema.COMPLETE_FROM: (8).to_bytes(8, "big")}
    assert verify_rows(cluster, next_height_rows, Depth.MERKLE).findings == ()


def test_checksum_failure_on_absent_row_is_not_counted_as_a_block(rows: dict[bytes, bytes]) -> None:
    """Otherwise a repair would request a block that never existed."""
    link_key, absent_block_key = (
        schema.height_key(table, 8) for table in (schema.LINK, schema.BLOCK)
    )
    assert (
        find_highest_height(UnreadableStore(rows, link_key), 7)
        == find_highest_height(UnreadableStore(rows, absent_block_key), 7)
        == 7
    )
    last_keys = [schema.height_key(table, 7) for table in (schema.LINK, schema.BLOCK)]
    assert find_highest_height(UnreadableStore(rows, *last_keys), 6) == 7, (
        "both rows of the last block are damaged"
    )


def test_last_block_search_ends_when_every_read_fails(
    cluster: ReplicaNetwork, rows: dict[bytes, bytes]
) -> None:
    """The search for the last block must terminate even if every read fails."""

    class DeadStore(MemoryStore):
        def get(self, key: bytes) -> bytes | None:
            raise OperationalError("input/output error")

    assert find_highest_height(DeadStore(rows), 7) == 7
    assert verify(
        DeadStore(rows), cluster.genesis, Depth.MERKLE, check_vote=cluster.keys.verify
    ).findings
