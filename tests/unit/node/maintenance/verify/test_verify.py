"""Tests that a healthy ledger passes at every verification depth, and that a changed, missing,
swapped or extra row in any table is reported.
"""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from tallystick.contracts import outcomes, state_machine
from tallystick.network.wire.blocks import link_of
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.ids import Link
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BLOCK_RECORD, BlockRecord
from tallystick.node.core.ledger.ledger import _encode
from tallystick.node.maintenance.verify import findings
from tallystick.node.maintenance.verify.checked_reads import highest
from tallystick.node.maintenance.verify.findings import (
    EXIT_DAMAGED,
    EXIT_DIVERGED,
    EXIT_SOUND,
    Depth,
)
from tallystick.node.maintenance.verify.procedure import verify
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.lab import Lab
from tests.unit.node.maintenance.stage import DERIVED, grown, looked, stored, with_byte


@pytest.fixture(scope="module")
def lab() -> Lab:
    return grown()


@pytest.fixture
def rows(lab: Lab) -> dict[bytes, bytes]:
    return stored(lab)


def block_key(height: int) -> bytes:
    return schema.at_height(schema.BLOCK, height)


def record_at(rows: dict[bytes, bytes], height: int) -> BlockRecord:
    return BLOCK_RECORD.decode(rows[block_key(height)])


@pytest.mark.parametrize("level", list(Depth))
def test_a_sound_ledger_is_sound_at_every_level(
    lab: Lab, rows: dict[bytes, bytes], level: Depth
) -> None:
    said: list[tuple[str, int, int]] = []
    report = verify(
        MemoryStore(rows),
        lab.genesis,
        level,
        lambda *words: said.append(words),
        check_vote=lab.keys.verify,
    )
    assert report.findings == ()
    assert report.exit_code == EXIT_SOUND
    assert (report.height, report.link) == (7, lab.core(0).ledger.link)
    assert report.rows == len(rows)
    assert report.blocks == (0 if level is Depth.RECORDS else 7)
    if level >= Depth.MERKLE:
        assert report.state_root == lab.core(0).ledger.state.root
        assert report.transactions == 6
    assert said[0][0] == "records"
    assert said[-1][0] == {1: "records", 2: "headers", 3: "state", 4: "execute"}[level]


def test_the_ledger_holds_a_row_of_every_derived_table(rows: dict[bytes, bytes]) -> None:
    """Otherwise the tests below would have nothing to corrupt."""
    assert {key[:1] for key in rows} >= set(DERIVED)


def test_a_ledger_without_blocks_is_sound() -> None:
    fresh = Lab(running=(0,))
    fresh.settle()
    report = looked(fresh, stored(fresh), Depth.EXECUTE)
    assert (report.height, report.exit_code) == (0, EXIT_SOUND)


@pytest.mark.parametrize("table", [*DERIVED, schema.FINAL], ids=lambda table: table.decode())
def test_every_changed_byte_of_a_row_is_found_and_the_row_named(
    lab: Lab, rows: dict[bytes, bytes], table: bytes
) -> None:
    """Change each byte in the value of one row of the table."""
    key = max(key for key in rows if key.startswith(table))
    value = rows[key]
    for at in range(len(value)):
        report = looked(lab, {**rows, key: with_byte(value, at, 0x10)}, Depth.EXECUTE)
        assert report.exit_code != EXIT_SOUND, at
        assert key in {finding.key for finding in report.findings}, at


@pytest.mark.parametrize("table", DERIVED, ids=lambda table: table.decode())
def test_a_missing_row_a_surplus_row_and_two_swapped_rows_are_named(
    lab: Lab, rows: dict[bytes, bytes], table: bytes
) -> None:
    keys = sorted(key for key in rows if key.startswith(table))
    for key in keys:
        report = looked(lab, {name: rows[name] for name in rows if name != key}, Depth.EXECUTE)
        assert key in {finding.key for finding in report.findings}, key
    surplus = table + (
        b"\xff" * (len(keys[0]) - 1) if table != schema.BLOCK else bytes(7) + b"\x09"
    )
    report = looked(lab, {**rows, surplus: rows[keys[0]]}, Depth.EXECUTE)
    assert surplus in {finding.key for finding in report.findings}
    if len(keys) > 1:
        one, two = keys[0], keys[-1]
        report = looked(lab, {**rows, one: rows[two], two: rows[one]}, Depth.EXECUTE)
        assert {one, two} <= {finding.key for finding in report.findings}


def test_a_row_of_no_table_is_named(lab: Lab, rows: dict[bytes, bytes]) -> None:
    report = looked(lab, {**rows, b"Zebra": b"1"}, Depth.RECORDS)
    assert [finding.sentence() for finding in report.findings] == [
        "unknown 5a65627261: belongs to a table unknown to this release"
    ]


def test_a_damaged_promise_is_named(lab: Lab, rows: dict[bytes, bytes]) -> None:
    for key in (schema.GUARD, schema.ENGINE):
        report = looked(lab, {**rows, key: rows[key][:-1]}, Depth.RECORDS)
        assert [finding.key for finding in report.findings] == [key]
    pending = schema.PENDING + bytes(32)
    report = looked(lab, {**rows, pending: b"garbage"}, Depth.RECORDS)
    assert [finding.sentence() for finding in report.findings] == [
        f"pending {pending.hex()}: is not a block"
    ]
    batch = schema.BATCH + bytes(32)
    report = looked(lab, {**rows, batch: _encode([b"transaction"])}, Depth.RECORDS)
    assert "do not match the digest in its key" in report.findings[0].sentence()


# -- damage that only the certificates reveal --


def with_record(rows: dict[bytes, bytes], height: int, record: BlockRecord) -> dict[bytes, bytes]:
    """Replace the block at `height` and update its hash row to match, so that only the certificates
    reveal the change.
    """
    link = link_of(record.header, record.result)
    changed = {**rows, block_key(height): _encode(record)}
    changed[schema.at_height(schema.LINK, height)] = link
    return changed


def other_time(record: BlockRecord) -> BlockRecord:
    return replace(record, header=replace(record.header, time_ms=record.header.time_ms + 1))


def other_result(record: BlockRecord) -> BlockRecord:
    return replace(record, result=replace(record.result, state_root=bytes(32)))


def fewer_votes(record: BlockRecord) -> BlockRecord:
    certificate = record.certificate
    return replace(record, certificate=replace(certificate, votes=certificate.votes[:2]))


def forged_vote(record: BlockRecord) -> BlockRecord:
    votes = record.certificate.votes
    bad = replace(votes[0], signature=with_byte(votes[0].signature, 9))
    return replace(record, certificate=replace(record.certificate, votes=(bad, *votes[1:])))


def prepares(record: BlockRecord) -> BlockRecord:
    return replace(record, certificate=replace(record.certificate, phase=1))


def unknown_epoch(record: BlockRecord) -> BlockRecord:
    return replace(record, certificate=replace(record.certificate, epoch=7))


@pytest.mark.parametrize(
    ("change", "what"),
    [
        (other_time, "its certificate is for another block"),
        (other_result, "its certificate is for another block"),
        (fewer_votes, "fewer votes than a quorum"),
        (forged_vote, "is not genuine"),
        (prepares, "prepare votes instead of commit votes"),
        (unknown_epoch, "its certificate is for the wrong epoch, 7"),
    ],
)
def test_a_block_that_no_quorum_certified_is_told_from_one_that_it_did(
    lab: Lab,
    rows: dict[bytes, bytes],
    change: Callable[[BlockRecord], BlockRecord],
    what: str,
) -> None:
    changed = with_record(rows, 4, change(record_at(rows, 4)))
    report = looked(lab, changed, Depth.HEADERS)
    assert any(
        what in finding.what and finding.height == 4 and finding.table == "blocks"
        for finding in report.findings
    ), report.findings
    assert report.exit_code == EXIT_DAMAGED


def test_one_damaged_block_gives_one_finding_and_not_one_for_each_of_its_children(
    lab: Lab, rows: dict[bytes, bytes]
) -> None:
    report = looked(lab, {**rows, block_key(3): b"\xc0"}, Depth.MERKLE)
    assert [(finding.table, finding.height) for finding in report.findings] == [("blocks", 3)]


def test_a_block_that_is_certified_and_executes_differently_here_is_a_divergence(
    lab: Lab, rows: dict[bytes, bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Simulate a release that changed the behavior of transfers."""
    contracts = state_machine._EXECUTED_BY[1]
    kind = next(kind for kind in contracts if kind.__name__ == "Transfer")
    monkeypatch.setitem(contracts, kind, lambda *_: outcomes.NOT_PERMITTED)
    report = looked(lab, rows, Depth.EXECUTE)
    assert report.exit_code == EXIT_DIVERGED
    [finding] = report.findings
    assert finding.height == 3
    assert "re-execution differs from transaction 0 on" in finding.what


def test_findings_are_bounded_and_the_rest_is_counted(
    lab: Lab, rows: dict[bytes, bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(findings, "FINDINGS_MAX", 3)
    strange = {b"Z%d" % number: b"" for number in range(9)}
    report = looked(lab, {**rows, **strange}, Depth.RECORDS)
    assert (len(report.findings), report.left_out) == (3, 6)


def test_blocks_that_one_later_certificate_covers_are_sound_and_a_wrong_one_is_named(
    lab: Lab, rows: dict[bytes, bytes]
) -> None:
    above = record_at(rows, 5).certificate
    covered = with_record(rows, 4, replace(record_at(rows, 4), certificate=above))
    assert looked(lab, covered, Depth.MERKLE).exit_code == EXIT_SOUND
    other = replace(above, view=above.view + 1)
    wrong = with_record(rows, 4, replace(record_at(rows, 4), certificate=other))
    report = looked(lab, wrong, Depth.HEADERS)
    [finding] = report.findings
    assert finding.height == 4
    assert "its certificate is invalid" in finding.what
    beyond = replace(above, height=99, link=Link(bytes(32)))
    report = looked(
        lab, with_record(rows, 7, replace(record_at(rows, 7), certificate=beyond)), Depth.HEADERS
    )
    assert "above the last final block" in report.findings[0].what


def test_a_block_may_bear_its_childs_certificate_where_the_child_bears_another(
    lab: Lab, rows: dict[bytes, bytes]
) -> None:
    """Some blocks came from a validator that voted on them, and the rest from one that caught
    up.
    """
    mixed = rows
    for height in (4, 5):
        above = record_at(rows, height + 1).certificate
        mixed = with_record(mixed, height, replace(record_at(rows, height), certificate=above))
    assert looked(lab, mixed, Depth.EXECUTE).findings == ()


class Unreadable(MemoryStore):
    """A store with a disk block that fails its checksum. Reading any key in that block raises an
    error, whether or not the row exists.
    """

    def __init__(self, rows: dict[bytes, bytes], *keys: bytes) -> None:
        super().__init__(rows)
        self._keys = keys

    def get(self, key: bytes) -> bytes | None:
        if key in self._keys:
            raise OperationalError("block checksum mismatch")
        return super().get(key)


def test_where_whole_blocks_begin_may_be_what_is_damaged(
    lab: Lab, rows: dict[bytes, bytes]
) -> None:
    """Verification must report damage instead of raising an error, or the ledger could not be
    repaired.
    """
    far = {**rows, schema.WHOLE_FROM: (9).to_bytes(8, "big")}
    for store in (Unreadable(rows, schema.WHOLE_FROM), MemoryStore(far)):
        report = verify(store, lab.genesis, Depth.MERKLE, check_vote=lab.keys.verify)
        assert [each.key for each in report.findings] == [schema.WHOLE_FROM]
    next_one = {**rows, schema.WHOLE_FROM: (8).to_bytes(8, "big")}
    assert looked(lab, next_one, Depth.MERKLE).findings == ()


def test_a_checksum_that_fails_where_nothing_stood_makes_no_block(rows: dict[bytes, bytes]) -> None:
    """Otherwise a repair would request a block that never existed."""
    link, block = (schema.at_height(table, 8) for table in (schema.LINK, schema.BLOCK))
    assert highest(Unreadable(rows, link), 7) == highest(Unreadable(rows, block), 7) == 7
    last = [schema.at_height(table, 7) for table in (schema.LINK, schema.BLOCK)]
    assert highest(Unreadable(rows, *last), 6) == 7, "both rows of the last block are damaged"


def test_a_disk_that_gives_nothing_at_all_has_no_block_above_and_the_look_ends(
    lab: Lab, rows: dict[bytes, bytes]
) -> None:
    """The search for the last block must terminate even if every read fails."""

    class Dead(MemoryStore):
        def get(self, key: bytes) -> bytes | None:
            raise OperationalError("input/output error")

    assert highest(Dead(rows), 7) == 7
    assert verify(Dead(rows), lab.genesis, Depth.MERKLE, check_vote=lab.keys.verify).findings
