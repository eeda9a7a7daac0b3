"""A test network in which some validators run an older release that does not support protocol
levels.
"""

from collections.abc import Iterable

from msgspec.structs import replace as changed

from tallystick.common.errors import OperationalError
from tallystick.consensus.pbft import messages as pbft
from tallystick.consensus.raft import messages as raft
from tallystick.contracts.protocol_levels import LEVEL_KEY, LEVELS, decode_level, level_digest
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.genesis import Genesis, Parameters
from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import RaiseLevel, Ready
from tallystick.network.wire.transactions.codec import body_id
from tallystick.network.wire.vote_signing import Phase, ready_message
from tallystick.node.core.effects import CheckBodies, Outgoing
from tallystick.node.core.events import BodiesChecked, BodyVerdict, InvalidBody
from tallystick.node.core.ledger import schema
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.replica_network import STEADY, FakeNode, ReplicaNetwork

BUSY: Parameters = changed(STEADY, idle_block_ms=1_000, view_timeout_ms=1_000)
"""Parameters that produce idle blocks, as in a real network."""


class UpgradeCluster(ReplicaNetwork):
    """A test network for protocol upgrades, governed by bank 0. Validators in `old` treat an
    upgrade as malformed and refuse to start on an upgraded ledger.
    """

    def __init__(
        self,
        members: int = 4,
        old: Iterable[int] = (),
        engine: str = "pbft",
        parameters: Parameters = BUSY,
    ) -> None:
        self.outdated_nodes = set(old)

        def with_governor(genesis: Genesis) -> Genesis:
            return changed(genesis, governor=ParticipantId(0), engine=engine)

        super().__init__(members, parameters, change=with_governor, level=1)
        self.advance_time(5_000 if engine == "raft" else 0)
        self.token = self.submit(0, self.issue())
        self.advance_time(2_000)

    def start(self, node: int) -> None:
        record = self.get_node(node).store.get(schema.RECORD + MEMBERS_KEY)
        if (
            node in self.outdated_nodes
            and record is not None
            and MEMBERSHIP.decode(record).format != 1
        ):
            raise OperationalError("the stored ledger is damaged: Invalid enum value 2")
        super().start(node)

    def _check_bodies(self, box: FakeNode, check: CheckBodies) -> None:
        if box.node not in self.outdated_nodes:
            return super()._check_bodies(box, check)
        verdicts = tuple([self._check_as_old_release(raw) for raw in check.bodies])
        return self.post(box, BodiesChecked(check.token, verdicts))

    def _check_as_old_release(self, raw: bytes) -> BodyVerdict:
        """Check a transaction as release 0.1.0 would. The second byte is the transaction type."""
        if raw[1] > 6:
            return InvalidBody(body_id(raw), RejectReason.MALFORMED, "unknown kind")
        return self.bodies.check(raw)

    # -- protocol upgrades --

    def build_upgrade(self, *ready: int, valid_for_ms: int = 600_000, level: int = 2) -> bytes:
        """Build an upgrade to protocol level `level` with readiness statements from `ready`, or
        from all validators by default.
        """
        meaning, until_ms = level_digest(LEVELS[level]), self.now_ms + 600_000
        message = ready_message(self.purse.chain, 0, level, meaning, until_ms)
        signatures = tuple(
            Ready(NodeId(node), until_ms, self.keys.sign_with_real_key(node, message))
            for node in ready or sorted(self.nodes)
        )
        fields = {"level": level, "meaning": meaning, "ready": signatures}
        fields["valid_until_ms"] = self.now_ms + valid_for_ms
        return self.sign(RaiseLevel(**(self._common_fields(0) | fields)), 0)  # type: ignore[arg-type]

    def level(self, node: int) -> int:
        return decode_level(self.get_replica(node).ledger.state.record(LEVEL_KEY)).number

    def measure_finality_ms(self, token: int, for_ms: int = 60_000) -> int | None:
        """Return the time in ms until the submission is final, or None if it takes longer than
        `for_ms`.
        """
        started_ms = self.now_ms
        while self.now_ms < started_ms + for_ms:
            if token in self.replies and self.replies[token][0].state == "final":
                return self.now_ms - started_ms
            self.advance_time(100)
        return None

    def count_malformed_messages(self, node: int) -> int:
        """Return the number of peer messages that `node` rejected as malformed."""
        return len(self.get_node(node).find_traces("peer-garbage"))


class DowngradedCluster(UpgradeCluster):
    """A test network in which all validators are downgraded after they prepare an upgrade block but
    before any of them learns that it is committed.
    """

    drops_unknown_data = False
    """If True, the older release deletes data that it cannot decode, as 0.1.0 and 0.2.0 do."""
    _is_dropping_last_phase = False

    def downgrade_during_upgrade(self, raw: bytes) -> None:
        """Submit the upgrade, then run the older release on all validators for ten seconds."""
        self._is_dropping_last_phase = True
        self.submit(1, raw)
        self.advance_time(300)
        self._restart_all(range(4))
        self._is_dropping_last_phase = False
        self.advance_time(10_000)

    def upgrade(self) -> None:
        self._restart_all(())

    def _restart_all(self, old: Iterable[int]) -> None:
        self.outdated_nodes = set(old)
        for node in self.nodes:
            self.crash(node)
            box = self.get_node(node)
            if self.drops_unknown_data and node in self.outdated_nodes:
                rows = box.store.snapshot().items()
                box.store = MemoryStore({key: row for key, row in rows if key[:1] != schema.BATCH})
        for node in sorted(self.nodes):
            self.start(node)

    def _dispatch(self, box: FakeNode, outgoing: Outgoing) -> None:
        frame = getattr(outgoing, "frame", b"")
        if not (
            self._is_dropping_last_phase
            and frame[:1] == bytes([Channel.CONSENSUS])
            and self._is_last_phase(frame[1:])
        ):
            super()._dispatch(box, outgoing)

    def _is_last_phase(self, message: bytes) -> bool:
        """Return True if the message belongs to the last consensus phase of a block."""
        if self.genesis.engine == "raft":
            return not isinstance(raft.MESSAGE.decode(message), raft.AppendEntries)
        decoded = pbft.MESSAGE.decode(message)
        return isinstance(decoded, pbft.Vote) and decoded.phase == Phase.COMMIT
