"""A no-op consensus engine for a node outside the validator set: a removed validator, or a new or
replacement validator that has not been activated yet.

It signs and orders nothing. The replica follows certified blocks like an observer, and switches to
a real engine as soon as a block opens an epoch that includes this node.
"""

from tallystick.consensus import engine_api
from tallystick.consensus.stall_status import Phase, WaitStatus
from tallystick.network.wire.ids import Height, View

NEVER_MS = 2**62


class NonVoterEngine:
    """A `consensus.engine_api.Engine` for non-voters, which accepts all events and returns no
    effects.
    """

    __slots__ = ("_height", "_members", "_setup", "_since_ms", "_view")

    def __init__(
        self, setup: engine_api.Setup, restored: engine_api.RestoredState, now_ms: int
    ) -> None:
        self._since_ms = now_ms + setup.timing.idle_block_ms
        """When the next block is due. The node is not considered stalled while blocks keep
        arriving.
        """
        self._members = sorted(setup.vote_keys)
        self._setup = setup
        self._height = restored.final_height
        self._view = View(0)

    def handle(self, event: engine_api.Event, now_ms: int) -> list[engine_api.Effect]:
        """Track the final blocks that the replica fetches, and ignore all other events."""
        if isinstance(event, engine_api.CaughtUp):
            self._height, self._view = event.certificate.height, event.certificate.view
            self._since_ms = now_ms + self._setup.timing.idle_block_ms
        return []

    @property
    def deadline_ms(self) -> int:
        return NEVER_MS

    def collect_peer_statements(self) -> bytes | None:
        return None

    def status(self) -> engine_api.EngineStatus:
        leader = self._members[self._view % len(self._members)]
        description = f"an epoch whose validator set includes member {self._setup.node_id}"
        height = Height(self._height + 1)
        waiting = WaitStatus(Phase.PEOPLE, (), 0, self._since_ms, height, description)
        return engine_api.EngineStatus(self._view, False, leader, self._height, 0, waiting, None)
