"""Tests for serving full blocks to history consumers, both before pruning and after an archive is
restored.
"""

from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from tallystick.network.proofs.block_range import BLOCK_RUN, BlockRun, GivenRun
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.sync import block_ranges
from tallystick.node.core.sync.block_ranges import run_from
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.pruner import prune
from tallystick.node.maintenance.prune.unarchive import restore_blocks
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.lab import STEADY, Lab
from tests.unit.node.maintenance.stage import grown, stored


@pytest.fixture(scope="module")
def lab() -> Lab:
    """Return a network with payments followed by enough idle time that the first blocks can be
    pruned.
    """
    lab = grown(replace(STEADY, max_validity_ms=70_000))
    lab.pass_time(560_000)
    return lab


def run_at(ledger: Ledger, first: int) -> BlockRun:
    given = msgspec.msgpack.decode(run_from(ledger, first), type=GivenRun)
    assert given.height == ledger.height
    return BLOCK_RUN.decode(bytes(given.run))


def test_a_run_ends_with_a_certificate_of_its_own_at_its_bound_in_blocks_or_bytes(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    ledger = lab.core(0).ledger
    monkeypatch.setattr(block_ranges, "RUN_BLOCKS", 5)
    run = run_at(ledger, 2)
    assert [block.header.height for block in run.blocks] == [2, 3, 4, 5, 6]
    assert run.certificate.height == run.blocks[-1].header.height
    monkeypatch.setattr(block_ranges, "RUN_BYTES", 1)
    assert len(run_at(ledger, 2).blocks) == 1


def test_above_the_last_block_there_is_nothing_yet(lab: Lab) -> None:
    ledger = lab.core(0).ledger
    given = msgspec.msgpack.decode(run_from(ledger, ledger.height + 1), type=GivenRun)
    assert (given.height, bytes(given.run)) == (ledger.height, msgspec.msgpack.encode(None))


def test_blocks_that_were_pruned_are_refused_until_their_archive_is_put_back(
    lab: Lab, tmp_path: Path
) -> None:
    store, archive = MemoryStore(stored(lab)), Archive(tmp_path)
    first = prune(store, lab.genesis, archive).first
    with pytest.raises(Refused) as refused:
        run_from(Ledger(lab.genesis, store), first - 1)
    assert refused.value.reason is RejectReason.BELOW_SNAPSHOT
    assert refused.value.facts == {"whole_from": first}
    assert run_at(Ledger(lab.genesis, store), first).blocks[0].header.height == first
    restore_blocks(store, lab.genesis, archive, check_vote=lab.keys.verify)
    assert run_at(Ledger(lab.genesis, store), 1) == run_at(lab.core(0).ledger, 1)
