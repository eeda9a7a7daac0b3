"""The mempool: a size-limited pool of pending transactions. It shares block space fairly between
banks and never proposes the same transaction twice.

Duplicates are identified by digest. Every validator has every pending transaction, so any of them
can lead. Blocks are filled round-robin across banks, so a bank that submits a large volume cannot
delay another bank's payment for long. `node.core.mempool.admission` validates transactions, and
`node.core.mempool.client_waiters` tracks the clients that wait for them.
"""

from collections.abc import Callable, Collection, Container, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from itertools import islice

from msgspec import Struct

from tallystick.contracts.execution_cost import work_of
from tallystick.contracts.protocol_levels import LEVELS
from tallystick.contracts.state_machine import kinds_of
from tallystick.network.wire.bounds import TIME_MS_MAX
from tallystick.network.wire.ids import BodyId, NodeId
from tallystick.network.wire.transactions import RaiseLevel
from tallystick.node.core.events import CheckedBody

OWN_WAITING_MAX = 1_500
"""Maximum number of non-final transactions from this node's own clients, including those being
verified. Four nodes together hold about one second of the network's peak throughput; a higher limit
would only add latency.
"""

BANK_WAITING_MAX = OWN_WAITING_MAX * 4 // 5
"""The same limit for a single bank, set lower so that capacity always remains for other banks."""

BANK_IS_FULL = (
    f"This bank has reached the limit of {BANK_WAITING_MAX} pending transactions on this node. "
    "Submit the rest after some have been ordered."
)
"""The error message for a transaction that exceeds `BANK_WAITING_MAX`."""

ROOM_MIN = OWN_WAITING_MAX // 8
"""With less free capacity than this, the node reports that it is full. Parsing a large request is
not worth it for the few transactions that would fit.
"""

PEER_WAITING_MAX = 2 * OWN_WAITING_MAX
"""Maximum number of pending transactions from one other validator. An honest validator stays below
half of this.
"""

GONE_REMEMBERED = 65_536
"""Maximum number of recently finalized body ids to remember; at least half as many are kept. Copies
of these transactions keep arriving for a few seconds.
"""

UNKNOWN_BANK = -1
"""Placeholder bank id for transactions from unknown accounts, or not signed by their account's
keys.
"""

BANK_NOT_LOOKED_UP = -2
"""Placeholder bank id for transactions whose bank has not been looked up yet. Only leaders need
that lookup often.
"""


class PendingTransaction(Struct, gc=False):
    """A pending transaction in the mempool."""

    body: CheckedBody
    bank: int
    entry: NodeId
    """The validator that received it from a client, as far as we know. It counts against that
    validator's limit.
    """
    batch: bytes
    """Digest of the stored batch that contains it."""
    number: int = 0
    """Sequence number in order of arrival."""


@dataclass(slots=True)
class Mempool:
    """The pending transactions by body id, in order of arrival. Methods operate on many
    transactions at a time to reduce call overhead.
    """

    own: NodeId
    bank_of: Callable[[CheckedBody], int] = lambda _: UNKNOWN_BANK
    """Returns the bank of a transaction according to the certified state."""
    kinds: AbstractSet[type] = kinds_of(LEVELS[1])
    """The transaction types that blocks may contain at the certified protocol level."""
    apart: dict[BodyId, PendingTransaction] = field(default_factory=dict)
    """Transactions that are kept out of the queues: protocol upgrades (see `raises`), and types
    that the current level does not support yet.
    """
    proposed: set[BodyId] = field(default_factory=set)
    """The transactions in `apart` that are in a proposal on the current chain."""
    arrived: int = 0
    """Total number of transactions received. The leader uses it to measure load."""
    _all: dict[BodyId, PendingTransaction] = field(default_factory=dict)
    _free: dict[BodyId, PendingTransaction] = field(default_factory=dict)
    """Transactions that can be ordered and are not in a proposal on the current chain."""
    _early: dict[BodyId, PendingTransaction] = field(default_factory=dict)
    """Transactions that cannot be ordered yet, because their deadline is too far ahead of block
    time.
    """
    _by_entry: dict[NodeId, int] = field(default_factory=dict)
    _own_by_bank: dict[int, int] = field(default_factory=dict)
    _keys: set[bytes] = field(default_factory=set)
    """The account ‖ id of every pending transaction. There may be fewer keys than transactions,
    because one digest can be pending in several encodings, signed twice or with the wrong keys.
    """
    _gone: set[BodyId] = field(default_factory=set)
    """Body ids of the most recently removed transactions."""
    _gone_before: set[BodyId] = field(default_factory=set)
    """The previous generation of `_gone`."""
    _next_expiry_ms: int = 0
    """A lower bound on the deadlines of all pending transactions."""
    _turns: dict[int, int] = field(default_factory=dict)
    """While blocks run out of budget, the order in which banks were last served."""
    _fitted: int = 0
    """The number of transactions in this node's last block if it ran out of budget, else 0."""

    def __len__(self) -> int:
        return len(self._all)

    def __contains__(self, body_id: object) -> bool:
        return body_id in self._all

    def waiting(self, body_ids: Iterable[BodyId]) -> set[BodyId]:
        """Return the subset of `body_ids` that are pending."""
        return self._all.keys() & body_ids

    def known(self, body_ids: Collection[BodyId]) -> set[BodyId]:
        """Return the subset of `body_ids` that are pending or were removed in the last few seconds.
        These need no second verification.
        """
        gone = self._gone.intersection(body_ids), self._gone_before.intersection(body_ids)
        return self.waiting(body_ids).union(*gone)

    def waits(self, key: bytes) -> bool:
        """Return whether the mempool contains a transaction with this idempotency key (the account
        followed by the transaction's id).
        """
        return key in self._keys

    @property
    def ready(self) -> int:
        """Number of pending transactions that are eligible for the next block and have not been
        proposed yet.
        """
        return len(self._free)

    @property
    def owed(self) -> int:
        """Number of transactions that can be ordered now, whether or not they have been
        proposed.
        """
        return len(self._all) - len(self._early) - len(self.apart)

    @property
    def raises(self) -> list[PendingTransaction]:
        """The pending protocol upgrades, in order of arrival."""
        return [each for each in self.apart.values() if type(each.body.transaction) is RaiseLevel]

    def get(self, body_id: BodyId) -> PendingTransaction | None:
        return self._all.get(body_id)

    def checked(self, body_id: BodyId) -> CheckedBody | None:
        """Return the pending transaction with this body id, or None."""
        waiting = self._all.get(body_id)
        return waiting.body if waiting is not None else None

    def bodies(self, body_ids: Iterable[BodyId]) -> list[CheckedBody]:
        """Return the pending transactions among `body_ids`, in the given order."""
        waiting = self._all
        return [waiting[body_id].body for body_id in body_ids if body_id in waiting]

    def room_of(self, entry: NodeId) -> int:
        """Return how many more transactions the mempool will accept from the given validator before
        that validator's quota is full.
        """
        bound = OWN_WAITING_MAX if entry == self.own else PEER_WAITING_MAX
        return max(0, bound - self._by_entry.get(entry, 0))

    def room_of_bank(self, bank: int) -> int:
        """Return how many more pending transactions this node accepts from the clients of
        `bank`.
        """
        return max(0, BANK_WAITING_MAX - self._own_by_bank.get(bank, 0))

    def add(self, *arrivals: PendingTransaction, ripe_ms: int = TIME_MS_MAX) -> Collection[BodyId]:
        """Add transactions that arrived through one validator, and return the ids of those that
        were not already pending.

        A transaction whose deadline is later than `ripe_ms` is not ordered until `ripen` releases
        it.
        """
        fresh = {each.body.body_id: each for each in arrivals}
        for body_id in self.waiting(fresh):
            del fresh[body_id]
        if not fresh:
            return ()
        news = fresh.values()
        for number, each in enumerate(news, self.arrived + 1):
            each.number = number
        self.arrived += len(news)
        self._all.update(fresh)
        self._free.update(fresh)
        self._keys.update([each.body.key for each in news])
        deadlines = [each.body.transaction.valid_until_ms for each in news]
        self._next_expiry_ms = min(self._next_expiry_ms, *deadlines)
        if max(deadlines) > ripe_ms:
            for body_id, each in fresh.items():
                if each.body.transaction.valid_until_ms > ripe_ms:
                    self._early[body_id] = self._free.pop(body_id)
        if not self.kinds >= {type(each.body.transaction) for each in news}:
            self._set_apart(fresh)
        entry = arrivals[0].entry
        self._by_entry[entry] = self._by_entry.get(entry, 0) + len(news)
        if entry == self.own:
            for bank in map(self.bank, news):
                self._own_by_bank[bank] = self._own_by_bank.get(bank, 0) + 1
        return fresh.keys()

    def _set_apart(self, fresh: Mapping[BodyId, PendingTransaction]) -> None:
        for body_id, each in fresh.items():
            if type(each.body.transaction) not in self.kinds:
                self.apart[body_id] = each
                self._free.pop(body_id, None)
                self._early.pop(body_id, None)

    def raised(self, kinds: AbstractSet[type]) -> None:
        """After a protocol upgrade, make pending transactions of the newly supported types eligible
        for blocks. They are treated as having just arrived.
        """
        self.kinds = kinds
        for body_id in [
            i for i, each in self.apart.items() if type(each.body.transaction) in kinds
        ]:
            del self.apart[body_id]
            self._arrive_again(body_id)

    def bank(self, waiting: PendingTransaction) -> int:
        """Return the bank under which a pending transaction is queued, looking it up if
        necessary.
        """
        if waiting.bank == BANK_NOT_LOOKED_UP:
            waiting.bank = self.bank_of(waiting.body)
        return waiting.bank

    def of_accounts(self, accounts: Container[bytes]) -> list[PendingTransaction]:
        """Return the pending transactions of these accounts."""
        return [each for each in self._all.values() if each.body.transaction.account in accounts]

    def file(self, waiting: PendingTransaction, bank: int) -> None:
        """Move a pending transaction to another bank's queue, keeping its place in the order of
        arrival.
        """
        if waiting.entry == self.own:
            self._own_by_bank[waiting.bank] -= 1
            self._own_by_bank[bank] = self._own_by_bank.get(bank, 0) + 1
        waiting.bank = bank

    def assign(self, body_ids: Iterable[BodyId], batch: bytes) -> list[bytes]:
        """Assign transactions to a stored batch. Return the previous batch digest of each
        transaction that had one.
        """
        moved = [self._all[body_id] for body_id in body_ids]
        before = [each.batch for each in moved if each.batch]
        for each in moved:
            each.batch = batch
        return before

    def take(self, transactions_max: int, work_max: int) -> list[CheckedBody]:
        """Select transactions for the next block, round-robin across banks and oldest first.

        The bank with the oldest transaction goes first. Transactions without a known bank go last,
        so that a copy of a payment signed with the wrong keys cannot displace the original.
        Selected transactions stay in the mempool until `remove`, and can be selected again after
        `put_back`.
        """
        taken: list[CheckedBody] = []
        digests: set[bytes] = set()
        work = 0
        queues = {bank: iter(queue) for bank, queue in self._queues().items()}
        if self._fitted:
            queues = dict(sorted(queues.items(), key=lambda entry: self._turns.get(entry[0], 0)))
            transactions_max = min(transactions_max, max(2 * self._fitted, len(queues)))
        share = 1  # one per bank first, so that expensive transactions cannot crowd out a bank
        while queues and len(taken) < transactions_max:
            work_share = max(1, (work_max - work) // len(queues))
            for bank in list(queues):
                served, work_before = 0, work
                for served, waiting in enumerate(islice(queues[bank], share), start=1):  # noqa: B007  # read below
                    body = waiting.body
                    cost = work_of(body.transaction)
                    if len(taken) == transactions_max or (taken and work + cost > work_max):
                        return self._claimed(taken)
                    if body.digest not in digests:
                        digests.add(body.digest)
                        taken.append(body)
                        work += cost
                    if work - work_before >= work_share:
                        break  # leave capacity for the other banks
                else:
                    if served < share:
                        del queues[bank]
            share = max(1, (transactions_max - len(taken)) // max(1, len(queues)))
        return self._claimed(taken)

    def end_block(self, included: Sequence[CheckedBody], left_out: Sequence[CheckedBody]) -> None:
        """Take back the selected transactions that a new block's budget did not cover.

        The next block then starts with the banks that have waited longest for a turn. Otherwise a
        bank whose transactions each use a whole budget would go first for as long as its are the
        oldest.
        """
        self._fitted = len(included) if left_out else 0
        if not left_out:
            self._turns.clear()
            return
        turn = max(self._turns.values(), default=0) + 1
        self._turns |= {self.bank(self._all[body.body_id]): turn for body in included}
        free = self._free.keys() | {body.body_id for body in left_out}
        self._free = {body_id: waiting for body_id, waiting in self._all.items() if body_id in free}

    def _queues(self) -> dict[int, list[PendingTransaction]]:
        """Return each bank's unproposed transactions, oldest first. Banks are ordered by their
        oldest transaction, with `UNKNOWN_BANK` last.
        """
        queues: dict[int, list[PendingTransaction]] = {}
        for each in self._free.values():
            queues.setdefault(self.bank(each), []).append(each)
        if UNKNOWN_BANK in queues:
            queues[UNKNOWN_BANK] = queues.pop(UNKNOWN_BANK)
        return queues

    def heads(self) -> dict[int, tuple[BodyId, int]]:
        """Return the id and arrival number of each bank's oldest unproposed transaction."""
        oldest = {bank: queue[0] for bank, queue in self._queues().items()}
        return {bank: (each.body.body_id, each.number) for bank, each in oldest.items()}

    @property
    def oldest_number(self) -> int:
        """The arrival number of the oldest pending transaction, or the next number to be assigned
        if the mempool is empty.
        """
        first = next(iter(self._all.values()), None)
        return self.arrived + 1 if first is None else first.number

    def oldest(self, arrived_before: int, count: int) -> tuple[list[bytes], int]:
        """Return up to `count` of the oldest raw transactions whose arrival number is at most
        `arrived_before`.

        Also return the arrival number up to which the result includes every orderable transaction.
        Transactions that cannot be ordered yet come last.
        """
        early = self._early
        aside = self._aside
        due = (each for each in self._all.values() if each.body.body_id not in aside)
        oldest = [each for each in islice(due, count) if each.number <= arrived_before]
        up_to = oldest[-1].number if oldest and len(oldest) == count else arrived_before
        remaining = count - len(oldest)
        late = islice(early.values(), remaining)
        oldest.extend([each for each in late if each.number <= arrived_before])
        return [each.body.raw for each in oldest], up_to

    def claim(self, body_ids: Collection[BodyId]) -> None:
        """Mark transactions as included in a proposal, so that they are not proposed again."""
        for waiting in (self._free, self._early):
            for body_id in waiting.keys() & body_ids:
                del waiting[body_id]
        if self.apart:
            self.proposed |= self.apart.keys() & body_ids

    def ripen(self, until_ms: int) -> None:
        """Make transactions eligible for blocks once their deadlines are no longer too far in the
        future.

        This applies to deadlines up to `until_ms`. The transactions count as newly arrived, because
        no leader could have included them earlier.
        """
        for body_id in [each for each in self._early if self._deadline_ms(each) <= until_ms]:
            del self._early[body_id]
            self._arrive_again(body_id)

    def _arrive_again(self, body_id: BodyId) -> None:
        self.arrived += 1
        waiting = self._all[body_id] = self._free[body_id] = self._all.pop(body_id)
        waiting.number = self.arrived

    @property
    def _aside(self) -> Container[BodyId]:
        """The pending transactions that are excluded from normal block building, because their
        deadlines are too far in the future, or because they perform or depend on a protocol
        upgrade.
        """
        return self._early.keys() | self.apart.keys() if self.apart else self._early

    def put_back(self) -> None:
        """Make all orderable transactions available for proposal again, after proposals were
        discarded.
        """
        aside = self._aside
        self._free = {each: found for each, found in self._all.items() if each not in aside}
        self.proposed.clear()

    def rivals(self, taken: Mapping[bytes, bytes]) -> dict[bytes, list[BodyId]]:
        """Return the pending transactions that duplicate a transaction that is already final,
        grouped by transaction digest.

        `taken` maps each idempotency key (account and id) to the digest of the transaction that
        used it.
        """
        found: dict[bytes, list[BodyId]] = {}
        if not self._keys.isdisjoint(taken):
            for body_id, waiting in self._all.items():
                if taken.get(waiting.body.key) == waiting.body.digest:
                    found.setdefault(waiting.body.digest, []).append(body_id)
        return found

    def remove(self, body_ids: Collection[BodyId]) -> list[PendingTransaction]:
        """Remove transactions that are final or can never become final, and return those that were
        pending.
        """
        if len(self._gone) + len(body_ids) > GONE_REMEMBERED // 2:
            self._gone_before, self._gone = self._gone, set()
        self._gone.update(body_ids)
        keys_differ = len(self._keys) == len(self._all)
        waiting = self._all
        removed = list(map(waiting.pop, [each for each in body_ids if each in waiting]))
        if not removed:
            return removed
        self.claim(body_ids)
        if self.apart:
            self.proposed.difference_update(body_ids)
            for body_id in self.apart.keys() & body_ids:
                del self.apart[body_id]
        if keys_differ:
            self._keys.difference_update([each.body.key for each in removed])
        else:
            self._keys = {each.body.key for each in waiting.values()}
        by_entry, own = self._by_entry, self.own
        for each in removed:
            by_entry[each.entry] -= 1
            if each.entry == own:
                self._own_by_bank[each.bank] -= 1
        return removed

    def expired(self, time_ms: int) -> list[BodyId]:
        """Return the transactions whose deadline is before the block time `time_ms`, which can
        never be ordered.

        The result is exact to the millisecond. Validators replace a leader that does not propose
        pending transactions, so the mempool must not contain any that no leader can propose.
        """
        if time_ms <= self._next_expiry_ms:
            return []
        deadlines = {body_id: self._deadline_ms(body_id) for body_id in self._all}
        self._next_expiry_ms = min(
            (until_ms for until_ms in deadlines.values() if until_ms >= time_ms),
            default=TIME_MS_MAX,
        )
        return [body_id for body_id, until_ms in deadlines.items() if until_ms < time_ms]

    def _deadline_ms(self, body_id: BodyId) -> int:
        return self._all[body_id].body.transaction.valid_until_ms

    def _claimed(self, taken: list[CheckedBody]) -> list[CheckedBody]:
        self.claim([body.body_id for body in taken])
        return taken
