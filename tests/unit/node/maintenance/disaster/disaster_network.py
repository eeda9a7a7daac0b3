"""A network of in-process replicas that can lose disks and run the recovery steps."""

from collections import deque
from collections.abc import Callable, Iterable

from msgspec.structs import replace

from tallystick.consensus.accountability.rollback_detection import SignedStatementsReply
from tallystick.consensus.pbft import messages as pbft
from tallystick.consensus.raft import messages as raft
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.genesis import EngineName
from tallystick.network.wire.vote_signing import Phase
from tallystick.node.core.effects import Outgoing, SendAfterSync, SendNow
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.maintenance.backup_segments import BACKED_UP
from tallystick.node.maintenance.disaster.apply import ApplyResult, apply_plan
from tallystick.node.maintenance.disaster.freeze import freeze_validator
from tallystick.node.maintenance.disaster.plan import Plan, build_plan
from tallystick.node.maintenance.disaster.report import SignedReport
from tallystick.node.storage.memory_store import MemoryGuard, MemoryStore
from tests.sim.crypto import CachingBodyChecker, Signer, TransactionSigner
from tests.unit.node.core.epoch_network import EpochNetwork
from tests.unit.node.core.replica_network import FakeNode

ENGINES = ("pbft", "raft")
Disk = tuple[dict[bytes, bytes], bytes | None]
"""A copy of a node's database and guard file."""


class DisasterNetwork(EpochNetwork):
    """Validators 0 to 3, with a funded bank 0. The spare and the new node are stopped."""

    def __init__(
        self, engine: EngineName, running: Iterable[int] = range(4), real_keys: bool = False
    ) -> None:
        self.uninformed: set[int] = set()
        """Nodes that receive nothing from which they could learn that a block is final."""
        self.unanswered: set[int] = set()
        """Nodes that receive no reply to their rollback check."""
        super().__init__(running=(), real_keys=real_keys)
        self.genesis = replace(self.genesis, engine=engine)
        self.purse = TransactionSigner(self.genesis)
        self.bodies = CachingBodyChecker(BodyChecker(self.genesis))
        self.queue = deque()
        self.start_all(running)
        self.settle(self.issue())

    def start_all(self, nodes: Iterable[int]) -> None:
        for node in nodes:
            self.get_node(node).halted = None
            self.start(node)
        self.run_until_idle()

    def wait_until(self, condition: Callable[[], object]) -> None:
        for _ in range(300):
            if condition():
                return
            self.advance_time(100)
        raise AssertionError(f"no progress: {self.heights()}, {self.list_halts()}")

    def settle(self, transaction: bytes, node: int = 0) -> None:
        """Submit a transaction, and wait until it is final on that node."""
        token = self.submit(node, transaction)
        self.wait_until(lambda: token in self.replies)
        assert self.replies[token][0].state == "final", self.replies[token]

    def list_halts(self) -> dict[int, str]:
        return {node.node: node.halted for node in self.nodes.values() if node.halted}

    def stop_all(self) -> None:
        for node in self.nodes.values():
            if node.replica is not None:
                self.crash(node.node)
        self.uninformed.clear()

    def copy_disk(self, node: int) -> Disk:
        return self.get_node(node).store.snapshot(), self.get_node(node).guard.read()

    def replace_disk(self, node: int, disk: Disk) -> None:
        test_node = self.get_node(node)
        test_node.store, test_node.guard = MemoryStore(disk[0]), MemoryGuard(disk[1])

    def back_up(self, node: int) -> Disk:
        """Return what a machine has after restoring a backup of `node` and creating a guard."""
        rows = self.get_node(node).store.snapshot()
        return {key: row for key, row in rows.items() if key.startswith(BACKED_UP)}, None

    def freeze(self, node: int, generation: int | None = None, **options: bool) -> SignedReport:
        test_node = self.get_node(node)
        signer = Signer(test_node.node, self.keys)
        return freeze_validator(
            self.genesis, test_node.store, test_node.guard, signer, generation, **options
        )

    def plan(self, *reports: SignedReport) -> Plan:
        return build_plan(self.genesis, reports, self.keys.verify)

    def apply(self, plan: Plan, node: int) -> ApplyResult:
        test_node = self.get_node(node)
        return apply_plan(plan, test_node.store, test_node.guard, test_node.node)

    def recover(self, survivors: tuple[int, ...] = (0, 1), lost: tuple[int, ...] = (2, 3)) -> Plan:
        """Stop the network, replace the lost disks with a backup, and apply a plan everywhere."""
        self.stop_all()
        plan = self.plan(*map(self.freeze, survivors))
        for node in lost:
            self.replace_disk(node, self.back_up(survivors[0]))
        for node in survivors + lost:
            self.apply(plan, node)
        return plan

    def _dispatch(self, test_node: FakeNode, outgoing: Outgoing) -> None:
        if isinstance(outgoing, SendAfterSync | SendNow) and self._is_withheld_reply(outgoing):
            return
        cut = self.cut
        if isinstance(outgoing, SendAfterSync | SendNow) and self._reveals_finality(outgoing.frame):
            self.cut = cut | {(test_node.node, node) for node in self.uninformed}
        super()._dispatch(test_node, outgoing)
        self.cut = cut

    def _is_withheld_reply(self, outgoing: SendAfterSync | SendNow) -> bool:
        if outgoing.to not in self.unanswered or outgoing.frame[0] != Channel.CONSENSUS:
            return False
        codec = raft.MESSAGE if self.genesis.engine == "raft" else pbft.MESSAGE
        return isinstance(codec.decode(outgoing.frame[1:]), SignedStatementsReply)

    def _reveals_finality(self, frame: bytes) -> bool:
        if frame[0] != Channel.CONSENSUS:
            return frame[0] == Channel.CATCH_UP
        if self.genesis.engine == "raft":
            return isinstance(raft.MESSAGE.decode(frame[1:]), raft.Countersignature | raft.Decided)
        message = pbft.MESSAGE.decode(frame[1:])
        is_commit = isinstance(message, pbft.Vote) and message.phase is Phase.COMMIT
        return is_commit or isinstance(message, pbft.Decided)
