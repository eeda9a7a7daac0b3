"""A validator in a scenario, with its engine and a small ledger of executed blocks. It uses the
same fake disk as the Raft unit tests.
"""

from dataclasses import dataclass, field

from tallystick.consensus.engine_api import Block, Engine, ValidateBlock, WorkWaiting
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.ids import Link, NodeId
from tests.unit.consensus.pbft.cluster import GENESIS
from tests.unit.consensus.raft.fake_replica import Disk, Step


@dataclass(slots=True)
class Member:
    node: NodeId
    engine: Engine
    disk: Disk
    final: list[Block]
    certificate: Certificate | None = None
    held: dict[Link, Block] = field(default_factory=dict)
    executed: set[Link] = field(default_factory=set)
    deferred_validations: list[ValidateBlock] = field(default_factory=list)
    catch_up_target: Certificate | None = None
    steps: list[Step] = field(default_factory=list)
    alerts: list[str] = field(default_factory=list)
    judged: list[ValidateBlock] = field(default_factory=list)
    pending_count: int = 0
    up: bool = True
    slow: bool = False

    @property
    def link(self) -> Link:
        return self.final[-1].link if self.final else GENESIS

    @property
    def waiting(self) -> WorkWaiting:
        """Return the pending work, counting each non-final block as one pending transaction."""
        height = len(self.final)
        open_blocks = sum(block.height > height for block in self.held.values())
        return WorkWaiting(self.pending_count, self.pending_count + open_blocks, self.pending_count)

    def try_execute(self, link: Link) -> bool:
        """Execute a stored block and its ancestors, if all of them are available."""
        if link == self.link or link in self.executed:
            return True
        block = self.held.get(link)
        if block is None or block.height <= len(self.final):
            return False
        if not self.try_execute(block.parent_link):
            return False
        self.executed.add(link)
        return True
