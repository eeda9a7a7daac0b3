"""Decides which of a validator's forwarded transactions are worth a signature check.

Normally all are, and none is decoded here. Once a validator has wasted checks or filled its quota,
each of its transactions is first compared with the ledger. The validator is not banned or paused,
because an honest one also relays the junk that a malicious one gave it.

Work is measured in bytes, which bound both signatures (about 100 bytes each) and storage.
"""

from collections import Counter
from collections.abc import Container, Iterable
from typing import Final

from tallystick.network.peer_rate_limits import MEGABYTE, Rate
from tallystick.network.wire.ids import BodyId, NodeId
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.core.mempool.copy_limit import find_surplus_copies
from tallystick.node.core.mempool.peer_quota import Allowances
from tallystick.node.core.mempool.pool import UNKNOWN_BANK, Mempool

WASTED_BYTES: Final = Rate(64 * 1024, 512 * 1024)
"""Verified transactions that proved useless: at most 600 signatures per second, 3% of a core."""

DOUBTFUL_BYTES: Final = Rate(16 * 1024, 32 * 1024)
"""Filtered transactions that still pass although no account authorizes them, or the protocol level
lacks their type. The sender's ledger may be ahead of ours, and its client is owed a receipt.
"""

DISCARDED_BYTES: Final = Rate(2 * MEGABYTE, 8 * MEGABYTE)
"""Transactions that are decoded only to be dropped: twice what an honest validator resends."""

DISCARD_CHARGE_BYTES_MIN: Final = 256
"""The minimum size charged for one of those, about that of a transfer."""

RESERVE_MAX: Final = 1_024
"""Pending transactions accepted from a validator beyond its quota."""

BANK_RESERVE_MAX: Final = RESERVE_MAX // 8
"""One bank's share of that reserve, so that the bank that filled the quota shuts out no other."""


class ForwardFilter:
    """Each validator's allowances for useless transactions, and its reserve in the mempool."""

    def __init__(self, ledger: Ledger, pool: Mempool, checking_ids: Container[BodyId]) -> None:
        self._ledger, self._pool, self._checking_ids = ledger, pool, checking_ids
        self._checker = BodyChecker(ledger.genesis)
        self._wasted = Allowances(WASTED_BYTES)
        self._doubtful = Allowances(DOUBTFUL_BYTES)
        self._discarded = Allowances(DISCARDED_BYTES)
        self._reserves: dict[NodeId, dict[BodyId, int]] = {}
        """The bank of each transaction that entered a validator's reserve."""

    def record_waste(self, sender: NodeId, bodies: Iterable[CheckedBody], now_ms: int) -> None:
        """Charge a validator for verified transactions that could not use their ids."""
        self._wasted.charge(sender, sum(len(body.raw) for body in bodies), now_ms)

    def select(
        self, sender: NodeId, bodies: dict[BodyId, bytes], capacity: int, until_ms: int, now_ms: int
    ) -> dict[BodyId, bytes]:
        """Return the transactions to verify. `capacity` is what remains of the sender's quota, and
        `until_ms` is the latest acceptable deadline.
        """
        if not bodies or (len(bodies) <= capacity and self._wasted.has_credit(sender, now_ms)):
            return bodies
        if not self._discarded.has_credit(sender, now_ms):
            return {}
        reserve = self._reserves[sender] = {
            body_id: bank
            for body_id, bank in self._reserves.get(sender, {}).items()
            if body_id in self._pool or body_id in self._checking_ids
        }
        reserved_by_bank = Counter(reserve.values())
        selected: dict[BodyId, bytes] = {}
        decoded_bodies = self._checker.decode_unverified(bodies)
        surplus_ids = find_surplus_copies(self._ledger, self._pool, decoded_bodies, ())
        for body in decoded_bodies:
            if body.body_id in surplus_ids:
                continue
            if (bank := self._screen_transaction(sender, body, until_ms, now_ms)) is None:
                continue
            if len(selected) >= capacity:
                if len(reserve) >= RESERVE_MAX or reserved_by_bank[bank] >= BANK_RESERVE_MAX:
                    continue
                reserve[body.body_id] = bank
                reserved_by_bank[bank] += 1
            selected[body.body_id] = body.raw
        discarded_ids = bodies.keys() - selected.keys()
        size = sum(max(len(bodies[key]), DISCARD_CHARGE_BYTES_MIN) for key in discarded_ids)
        # Counting the reserve is work too, which a flood of tiny frames must pay for.
        self._discarded.charge(sender, size + 2 * len(reserve), now_ms)
        return selected

    def _screen_transaction(
        self, sender: NodeId, body: CheckedBody, until_ms: int, now_ms: int
    ) -> int | None:
        """Return the bank whose keys an unverified transaction names, or None to drop it."""
        state = self._ledger.state
        if (
            not self._ledger.time_ms <= body.transaction.valid_until_ms <= until_ms
            or state.was_rejected_without_id(body.body_id)
            or state.ids.find_digest(body.key) == body.digest
        ):
            return None
        bank = self._pool.look_up_bank(body)
        if bank == UNKNOWN_BANK or type(body.transaction) not in self._pool.supported_types:
            return bank if self._doubtful.take((sender, bank), len(body.raw), now_ms) else None
        return bank
