"""A test network in which some validators run an older release that does not support protocol
levels.
"""

from collections.abc import Iterable

from msgspec.structs import replace as changed

from tallystick.consensus.pbft import messages as pbft
from tallystick.consensus.raft import messages as raft
from tallystick.contracts.protocol_levels import LEVEL_KEY, LEVELS, level_digest, level_in
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.genesis import Genesis, Parameters
from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import RaiseLevel, Ready
from tallystick.network.wire.transactions.codec import body_id
from tallystick.network.wire.vote_signing import Phase, ready_message
from tallystick.node.core.effects import CheckBodies, Outgoing
from tallystick.node.core.events import BadBody, BodiesChecked, BodyVerdict
from tallystick.node.core.ledger import schema
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.lab import STEADY, Box, Lab

BUSY: Parameters = changed(STEADY, idle_block_ms=1_000, view_timeout_ms=1_000)
"""Parameters that produce idle blocks, as in a real network."""


class Levels(Lab):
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
        self.old = set(old)

        def governed(genesis: Genesis) -> Genesis:
            return changed(genesis, governor=ParticipantId(0), engine=engine)

        super().__init__(members, parameters, change=governed)
        self.pass_time(5_000 if engine == "raft" else 0)
        self.token = self.submit(0, self.issue())
        self.pass_time(2_000)

    def start(self, node: int) -> None:
        record = self.box(node).store.get(schema.RECORD + MEMBERS_KEY)
        if node in self.old and record is not None and MEMBERSHIP.decode(record).format != 1:
            raise OperationalError("the stored ledger is damaged: Invalid enum value 2")
        super().start(node)

    def _check(self, box: Box, check: CheckBodies) -> None:
        if box.node not in self.old:
            return super()._check(box, check)
        verdicts = tuple([self._of_old(raw) for raw in check.bodies])
        return self.post(box, BodiesChecked(check.token, verdicts))

    def _of_old(self, raw: bytes) -> BodyVerdict:
        """Check a transaction as release 0.1.0 would. The second byte is the transaction type."""
        if raw[1] > 6:
            return BadBody(body_id(raw), RejectReason.MALFORMED, "unknown kind")
        return self.bodies.check(raw)

    # -- protocol upgrades --

    def raises(self, *ready: int, valid_for_ms: int = 600_000, level: int = 2) -> bytes:
        """Build an upgrade to protocol level `level` with readiness statements from `ready`, or
        from all validators by default.
        """
        meaning, until_ms = level_digest(LEVELS[level]), self.now_ms + 600_000
        said = ready_message(self.purse.chain, 0, level, meaning, until_ms)
        words = tuple(
            Ready(NodeId(each), until_ms, self.keys.sign_for_the_ledger(each, said))
            for each in ready or sorted(self.boxes)
        )
        own = {"level": level, "meaning": meaning, "ready": words}
        own["valid_until_ms"] = self.now_ms + valid_for_ms
        return self.sign(RaiseLevel(**(self._common(0) | own)), 0)  # type: ignore[arg-type]

    def level(self, node: int) -> int:
        return level_in(self.core(node).ledger.state.record(LEVEL_KEY)).number

    def answered(self, token: int, for_ms: int = 60_000) -> int | None:
        """Return the time in ms until the submission is final, or None if it takes longer than
        `for_ms`.
        """
        began_ms = self.now_ms
        while self.now_ms < began_ms + for_ms:
            if token in self.told and self.told[token][0].state == "final":
                return self.now_ms - began_ms
            self.pass_time(100)
        return None

    def garbage(self, node: int) -> int:
        """Return the number of peer messages that `node` rejected as malformed."""
        return len(self.box(node).notes("peer-garbage"))


class GoneBack(Levels):
    """A test network in which all validators are downgraded after they prepare an upgrade block but
    before any of them learns that it is committed.
    """

    forgets = False
    """If True, the older release deletes data that it cannot decode, as 0.1.0 and 0.2.0 do."""
    _under_way = False

    def go_back(self, raw: bytes) -> None:
        """Submit the upgrade, then run the older release on all validators for ten seconds."""
        self._under_way = True
        self.submit(1, raw)
        self.pass_time(300)
        self._restart(range(4))
        self._under_way = False
        self.pass_time(10_000)

    def upgrade(self) -> None:
        self._restart(())

    def _restart(self, old: Iterable[int]) -> None:
        self.old = set(old)
        for node in self.boxes:
            self.crash(node)
            box = self.box(node)
            if self.forgets and node in self.old:
                rows = box.store.snapshot().items()
                box.store = MemoryStore({key: row for key, row in rows if key[:1] != schema.BATCH})
        for node in sorted(self.boxes):
            self.start(node)

    def _release(self, box: Box, outgoing: Outgoing) -> None:
        frame = getattr(outgoing, "frame", b"")
        if not (self._under_way and frame[:1] == bytes([Channel.CONSENSUS]) and self._is_last(frame[1:])):  # fmt: skip
            super()._release(box, outgoing)

    def _is_last(self, message: bytes) -> bool:
        """Return True if the message belongs to the last consensus phase of a block."""
        if self.genesis.engine == "raft":
            return not isinstance(raft.MESSAGE.decode(message), raft.AppendEntries)
        said = pbft.MESSAGE.decode(message)
        return isinstance(said, pbft.Vote) and said.phase == Phase.COMMIT
