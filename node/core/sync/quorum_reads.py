"""Linearizable reads: holds readers until a quorum has confirmed that this node is up to date.

Readers share read index rounds. A reader that arrives during a round waits for the next one,
because only a round that started after its request is valid for it. An unanswered round is retried.
A reader is released once the certified ledger reaches its round's read index. A result is valid
only within its epoch, so the round is repeated after a validator set change.

The engines in `consensus` compute the read index, and `node.runtime.event_loop` enforces the
reader's timeout.
"""

from tallystick.network.wire.ids import Height

RETRY_MS = 200
"""How long to wait for a round before starting another, in case a message was lost or the leader
failed. Late responses still count.
"""

ROUND_BITS = 20
"""Round numbers start at the startup time shifted left by this many bits, so that a restarted node
never reuses one.
"""


class QuorumReads:
    """The readers that are waiting for a quorum read on one replica."""

    def __init__(self, now_ms: int) -> None:
        self._initial_round = self._round = now_ms << ROUND_BITS
        """Round numbers up to this one belong to an earlier process."""
        self._requested_ms: int | None = None
        """When the latest round started, or None once it has been answered."""
        self._epoch: int = 0
        self._waiting: dict[int, int] = {}
        """For each reader's token, the first round that is valid for it."""
        self._confirmed: tuple[int, Height] = (-1, Height(0))
        """The latest answered round and its read index."""

    def register_read(self, token: int) -> None:
        """Register a linearizable read. It waits for the next time that a quorum confirms how far
        this node must catch up.
        """
        self._waiting[token] = self._round + 1

    @property
    def has_waiting_readers(self) -> bool:
        return bool(self._waiting)

    def remove_reader(self, token: int) -> None:
        """Remove a reader that has stopped waiting."""
        self._waiting.pop(token, None)

    def start_round_if_due(self, now_ms: int, epoch: int) -> int | None:
        """Return the sequence number of a new read index request if one should be sent to the
        consensus engine now. Otherwise return None.
        """
        if epoch != self._epoch:
            self._epoch, self._requested_ms = epoch, None
            self._waiting = dict.fromkeys(self._waiting, self._round + 1)
        if not self._needs_read_index:
            return None
        if self._requested_ms is not None and now_ms < self._requested_ms + RETRY_MS:
            return None
        self._round, self._requested_ms = self._round + 1, now_ms
        return self._round

    def on_read_index(self, round_: int, index: Height) -> None:
        """Record the consensus engine's response to a read index request: the block height that the
        ledger must reach before the waiting reads may proceed.

        The response need not be for the latest round. Rounds that this process did not start are
        ignored. They belong to an earlier process, possibly from before a clock change, and say
        nothing about blocks finalized since.
        """
        if not self._initial_round < round_ <= self._round:
            return
        confirmed_round, _ = self._confirmed
        if round_ > confirmed_round:
            self._confirmed = (round_, index)
        if round_ >= self._round:
            self._requested_ms = None

    def pop_ready_readers(self, height: int) -> list[int]:
        """Remove and return the waiting reads that may now proceed, because the ledger has reached
        the block height that a quorum confirmed for them.
        """
        round_, index = self._confirmed
        if height < index:
            return []
        ready_tokens = [
            token for token, first_round in self._waiting.items() if first_round <= round_
        ]
        for token in ready_tokens:
            del self._waiting[token]
        return ready_tokens

    @property
    def deadline_ms(self) -> int | None:
        """The time at which the unanswered read index request must be retried, or None if no read
        is waiting for one.
        """
        return (
            self._requested_ms + RETRY_MS
            if self._needs_read_index and self._requested_ms is not None
            else None
        )

    @property
    def _needs_read_index(self) -> bool:
        return any(first_round > self._confirmed[0] for first_round in self._waiting.values())
