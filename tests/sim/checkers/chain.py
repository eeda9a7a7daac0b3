"""Checks the ledger against a simple model that shares no code with the contracts (I2, I4, I6, I7,
I8).

- Agreement: all honest nodes have the same block hash and state root at each height.
- Durability: durable data survives a restart.
- Conservation: the total of money equals what was issued, and each balance follows from the settled
  payments.
- Exactly once: a digest is consumed once by its owner, a transaction body is consumed once, and an
  (account, id) pair settles once while it is reserved.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from tallystick.common.errors import require_present
from tallystick.network.proofs.control_records import (
    BLOCKED_AMOUNT_RECORD,
    BLOCKED_TOTALS,
    BLOCKED_TOTALS_RECORD,
    CONTROLS_RECORD,
    CUSTOMER,
    Restriction,
    blocked_amount_key,
    controls_key,
)
from tallystick.network.proofs.queue_records import QUEUED_ASSETS_KEY
from tallystick.network.proofs.receipts import OUTCOME, Cause, Outcome, Outcome2, Status
from tallystick.network.wire.bounds import TIME_MS_MAX
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.ids import BodyId
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.network.wire.transactions import Instruction, Payment, Transaction
from tallystick.network.wire.transactions.codec import body_id, decode
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.core.ledger.ledger import Ledger
from tests.sim.checkers import Violation, require
from tests.sim.checkers.controls import ControlsChecker
from tests.sim.checkers.epochs import EpochChecker
from tests.sim.checkers.guards import GuardChecker
from tests.sim.checkers.legs import list_affected_balances, list_movements
from tests.sim.checkers.queues import QueueChecker
from tests.sim.checkers.scores import ScoreChecker

BODY_ONLY = frozenset({"UNKNOWN_ACCOUNT", "WRONG_KEYS", "ID_TAKEN"})


class OnOutcome(Protocol):
    def __call__(self, height: int, transaction: Transaction, outcome: Outcome, /) -> None: ...


class IdUse(NamedTuple):
    """One use of an idempotency key."""

    digest: bytes
    height: int
    time_ms: int


@dataclass(slots=True)
class BalanceModel:
    """A model of the balances, computed from the outcomes since genesis."""

    balances: dict[tuple[bytes, str], int] = field(default_factory=dict)
    issued: dict[str, int] = field(default_factory=dict)
    reserved_ms: int = 0
    """How long a used id stays reserved."""
    id_uses: dict[bytes, list[IdUse]] = field(default_factory=dict)
    """Maps account ‖ id to its uses, oldest first. It can be reused once its reservation ends."""
    bodies: dict[bytes, tuple[int, int]] = field(default_factory=dict)
    """Maps each body id to its (height, index)."""
    places: dict[bytes, tuple[int, int]] = field(default_factory=dict)
    """Maps each digest consumed by its owner to its (height, index)."""
    waiting: dict[bytes, Payment | Instruction] = field(default_factory=dict)
    """Pending payments, by digest."""
    queued: set[bytes] = field(default_factory=set)
    """The digests of the pending payments that are queued, and so have reserved nothing."""
    pending_ids: dict[bytes, int] = field(default_factory=dict)
    """Maps account ‖ id of each instruction that was pending to the last time it is in use."""
    ended: dict[bytes, tuple[int, int]] = field(default_factory=dict)
    """Maps the digest of each formerly held payment to the position of its final outcome."""
    refused: dict[bytes, int] = field(default_factory=dict)
    """The deadlines of transactions that did not use an id, by body id."""

    def apply(self, transaction: Transaction, raw: bytes, outcome: Outcome, time_ms: int) -> None:
        position, body = (outcome.height, outcome.index), body_id(raw)
        require(
            outcome.body_id == body and outcome.id == transaction.id,
            "I8",
            f"the outcome at {position} is another's",
        )
        require(body not in self.bodies, "I8", f"a body was ordered twice, at {position}")
        self.bodies[body] = position
        key = transaction.account + transaction.id
        reason = BY_NUMBER[outcome.reason].code if outcome.reason else ""
        if reason in BODY_ONLY:
            require(
                outcome.status == Status.REJECTED, "I8", f"{reason} did not reject, at {position}"
            )
            self.refused[body] = transaction.valid_until_ms
            return
        is_id_free = self.id_holder(key, outcome.height, time_ms) is None
        require(is_id_free, "I8", f"an (account, id) was taken twice, at {position}")
        require(
            outcome.digest not in self.places, "I8", f"a digest was consumed twice, at {position}"
        )
        self.id_uses.setdefault(key, []).append(IdUse(outcome.digest, outcome.height, time_ms))
        self.places[outcome.digest] = position
        in_use = time_ms <= self.pending_ids.get(key, -1)
        require(not in_use, "I8", f"the id of a pending instruction was used again, at {position}")
        if outcome.status == Status.SETTLED:
            self._apply_movements(transaction)
        elif not outcome.final:
            if not isinstance(transaction, Payment | Instruction):
                raise Violation("I8", f"what is no payment waits, at {position}")
            self.waiting[outcome.digest] = transaction
            if isinstance(transaction, Instruction):
                self.pending_ids[key] = TIME_MS_MAX
            if outcome.status == Status.QUEUED:
                self.queued.add(outcome.digest)
            else:
                for movement in list_movements(transaction):
                    self._adjust_balance(movement.debtor, movement.asset, -movement.amount_minor)

    def id_holder(self, key: bytes, height: int, time_ms: int) -> bytes | None:
        """Return the digest for which account ‖ id is reserved at this height and block time."""
        uses = [use for use in self.id_uses.get(key, ()) if use.height <= height]
        return uses[-1].digest if uses and time_ms <= uses[-1].time_ms + self.reserved_ms else None

    def apply_final_outcome(
        self, outcome: Outcome, time_ms: int, has_late_results: bool
    ) -> Payment | Instruction:
        """Apply the final outcome of a pending payment: pay or return its reserved funds."""
        position = outcome.height, outcome.index
        is_pending = outcome.digest in self.waiting
        require(is_pending and outcome.final, "I8", f"what does not wait ended, at {position}")
        payment = self.waiting.pop(outcome.digest)
        if isinstance(payment, Instruction):
            is_expired = payment.settle_by_ms < time_ms
            self.pending_ids[payment.account + payment.id] = time_ms + self.reserved_ms
        else:
            may_end_at_once = has_late_results and outcome.cause == Cause.RELEASED
            require(
                may_end_at_once or self.places[outcome.digest][0] < outcome.height,
                "I8",
                f"it ended in its own block, at {position}",
            )
            is_expired = payment.valid_until_ms < time_ms
        day_closed = outcome.cause == Cause.DAY_CLOSED
        require(
            day_closed or is_expired == (outcome.cause == Cause.LAPSED),
            "I8",
            f"it ended too late or too soon, at {position}",
        )
        self.ended[outcome.digest] = position
        if outcome.digest in self.queued and isinstance(payment, Instruction):
            self._settle_queued(payment, outcome, time_ms)
            return payment
        for movement in list_movements(payment):
            paid_minor = movement.amount_minor if outcome.status == Status.SETTLED else 0
            if isinstance(outcome, Outcome2) and outcome.cause == Cause.POSTED:
                (paid_minor,) = outcome.moved_minor
                require(
                    paid_minor <= movement.amount_minor,
                    "I7",
                    f"too much was captured, at {position}",
                )
            self._adjust_balance(movement.creditor, movement.asset, paid_minor)
            self._adjust_balance(
                movement.debtor, movement.asset, movement.amount_minor - paid_minor
            )
        return payment

    def _settle_queued(self, payment: Instruction, outcome: Outcome, time_ms: int) -> None:
        """Move a netted payment's funds. Balances are checked after the whole pass."""
        self.queued.remove(outcome.digest)
        if outcome.status == Status.SETTLED:
            require(
                payment.earliest_ms <= time_ms, "I8", "a payment settled before its earliest time"
            )
            for debtor, creditor, asset_code, amount in list_movements(payment):
                for account_id, change in ((debtor, -amount), (creditor, amount)):
                    self.balances[account_id, asset_code] = (
                        self.balances.get((account_id, asset_code), 0) + change
                    )

    def iter_funded_accounts(self) -> Iterator[bytes]:
        """Yield each account that has available or reserved funds, at least once."""
        yield from (account for (account, _), amount in self.balances.items() if amount)
        for digest, payment in self.waiting.items():
            if digest not in self.queued:
                yield payment.account

    def find_ordering_height(self, height: int, index: int) -> int | None:
        """Return the height that ordered the held payment which ended at this position, or None if
        none ended there.
        """
        digests = (digest for digest, position in self.ended.items() if position == (height, index))
        return next((self.places[digest][0] for digest in digests), None)

    def _adjust_balance(self, account: bytes, asset_code: str, amount_minor: int) -> None:
        balance = self.balances.get((account, asset_code), 0) + amount_minor
        require(balance >= 0, "I7", "a balance is below zero")
        self.balances[account, asset_code] = balance

    def _apply_movements(self, transaction: Transaction) -> None:
        for debtor, creditor, asset_code, amount in list_movements(transaction):
            for account_id, change in ((debtor, -amount), (creditor, amount)):
                if account_id:
                    balance = self.balances.get((account_id, asset_code), 0) + change
                    require(balance >= 0, "I7", "an unfunded payment settled")
                    self.balances[account_id, asset_code] = balance
                else:
                    self.issued[asset_code] = self.issued.get(asset_code, 0) - change


@dataclass(slots=True)
class Chain:
    """The canonical chain, recorded from the first honest node to reach each height."""

    epochs: EpochChecker
    """The validators that may sign a quorum certificate in each epoch."""
    lookup_body: Callable[[BodyId], bytes]
    """Looks up a transaction by body id, for blocks that are first seen without their
    transactions.
    """
    parameters: Parameters
    links: dict[int, bytes] = field(default_factory=dict)
    roots: dict[int, bytes] = field(default_factory=dict)
    times: dict[int, int] = field(default_factory=dict)
    model: BalanceModel = field(default_factory=BalanceModel)
    on_outcome: OnOutcome | None = None
    scores: ScoreChecker | None = None
    """The fraud score checker, if the run has a scoring service."""
    controls: ControlsChecker | None = None
    """The checker of limits, restrictions and deals, if the run has them."""
    queues: QueueChecker | None = None
    """The checker of queues and business days, if the run can have them."""
    checked_heights: dict[str, int] = field(default_factory=dict)
    """The height at which each host was last checked."""
    _touched: dict[int, set[tuple[bytes, str]]] = field(default_factory=dict)

    @property
    def height(self) -> int:
        return max(self.links, default=0)

    def after_step(self, node_name: str, ledger: Ledger) -> bool:
        """Compare a node's new blocks with the canonical chain. Return True if its height
        changed.
        """
        previous_height = self.checked_heights.get(node_name, 0)
        if ledger.height == previous_height:
            return False
        require(
            ledger.height > previous_height,
            "I4",
            f"{node_name} went back from height {previous_height}",
        )
        for height in range(previous_height + 1, ledger.height + 1):
            record = ledger.block(height)
            if record is None:
                raise Violation("I3", f"{node_name} is at {ledger.height} without block {height}")
            self._check_block(node_name, height, record, ledger)
        self.checked_heights[node_name] = ledger.height
        self._check_balances(node_name, ledger, previous_height)
        return True

    def on_restart(self, node_name: str, ledger: Ledger, durable: tuple[int, bytes]) -> None:
        """Check that the blocks that were durable before a crash are still present after the
        restart.
        """
        self._count_with_queues("restart", ledger)
        height, link = durable
        require(
            ledger.height >= height,
            "I3",
            f"{node_name} lost final blocks: {ledger.height} of {height}",
        )
        if height and ledger.height == height:
            require(ledger.link == link, "I3", f"{node_name} came back on another chain")
        self.checked_heights[node_name] = min(ledger.height, self.height)
        self.after_step(node_name, ledger)
        if ledger.height:
            require(
                self.links.get(ledger.height) == ledger.link,
                "I2",
                f"{node_name} came back with a block at {ledger.height} that nobody knows",
            )

    def on_ledger_installed(self, node_name: str, ledger: Ledger) -> None:
        """Check that a ledger that was installed rather than executed locally matches the canonical
        chain and remembers every ordered transaction.
        """
        self.checked_heights[node_name] = min(ledger.height, self.height)
        self.after_step(node_name, ledger)
        self._count_with_queues("join, repair or restore", ledger)
        height, store = ledger.height, ledger.store
        if not height:
            return  # a node repaired without a disk starts from genesis
        require(
            ledger.state.root == self.roots[height],
            "I6",
            f"{node_name} was given another state at {height}",
        )
        for block_height in range(ledger.first, height + 1):
            link = store.get(schema.height_key(schema.LINK, block_height))
            require(
                link == self.links[block_height],
                "I2",
                f"{node_name} was given another block at {block_height}",
            )
        for key, uses in self.model.id_uses.items():
            # The ledger may be behind the model, and may still store a use that has expired.
            stored_holder = ledger.state.ids.find_digest(
                key, ledger.time_ms - self.model.reserved_ms
            )
            holder = self.model.id_holder(key, height, ledger.time_ms)
            require(
                stored_holder == holder,
                "I8",
                f"{node_name} forgot who took an id, or invented it: {stored_holder!r}",
            )
            valid_holders = [None, *(use.digest for use in uses if use.height <= height)]
            require(
                ledger.state.ids.find_digest(key) in valid_holders,
                "I8",
                f"{node_name} invented a use of an id",
            )
        for body, until_ms in self.model.refused.items():
            should_remember = self.model.bodies[body][0] <= height and until_ms >= ledger.time_ms
            require(
                ledger.state.was_rejected_without_id(body) == should_remember,
                "I8",
                f"{node_name} forgot what it may not order again, or invented it",
            )

    def _count_with_queues(self, event: str, ledger: Ledger) -> None:
        if self.queues is not None and ledger.state.record(QUEUED_ASSETS_KEY) is not None:
            self.queues.count_case(f"{event} with queued payments")

    def _check_block(
        self, node_name: str, height: int, record: BlockRecord, ledger: Ledger
    ) -> None:
        parent = record.header.parent_link
        is_tip = ledger.height == height
        link = ledger.link if is_tip else _read_link_from_child(ledger, height)
        canonical_link = self.links.get(height)
        if canonical_link is not None:
            require(
                canonical_link == link, "I2", f"{node_name} has another block at height {height}"
            )
        else:
            require(height == self.height + 1, "I2", f"{node_name} skipped to height {height}")
            if height > 1:
                require(
                    parent == self.links[height - 1],
                    "I2",
                    f"block {height} of {node_name} hangs loose",
                )
            self._check_certificate(node_name, height, record)
            self.links[height] = link
            self.times[height] = record.header.time_ms
            require(
                record.header.time_ms >= self.times.get(height - 1, 0), "I2", "block time went back"
            )
            self._apply_block(height, record)
            self.roots[height] = record.result.state_root
        if is_tip:
            require(
                ledger.state.root == self.roots[height],
                "I6",
                f"{node_name} has another state root at {height}",
            )

    def _check_certificate(self, node_name: str, height: int, record: BlockRecord) -> None:
        certificate = record.certificate
        has_commit = certificate.commits and certificate.height >= height
        require(has_commit, "I2", f"{node_name} has no commit certificate for {height}")
        self.epochs.check_certificate(node_name, height, record)

    def _check_block_limits(self, height: int, transactions: list[Transaction]) -> None:
        """Check a block against the genesis limits (I15).

        A signature costs 10 units of work, and each transaction's state access costs 4. A block
        with one transaction always fits.
        """
        count, limits = len(transactions), self.parameters
        require(
            count <= limits.block_transactions_max,
            "I15",
            f"block {height} has {count} transactions",
        )
        cost = sum(10 * len(transaction.witnesses) + 4 for transaction in transactions)
        require(
            count == 1 or cost <= limits.block_work_max, "I15", f"block {height} costs {cost} units"
        )

    def _apply_block(self, height: int, record: BlockRecord) -> None:
        count = len(record.bodies)
        require(count <= len(record.outcomes), "I8", f"outcomes are missing at {height}")
        if self.controls is not None:
            self.controls.guards.begin_block(self.controls.level, record.header.time_ms)
        is_guarded = self.controls is not None and self.controls.guards.is_guarded
        touched: set[tuple[bytes, str]] = set()
        executed: list[tuple[Transaction, Outcome]] = []
        for stored_body, leaf in zip(record.bodies, record.outcomes[:count], strict=True):
            outcome = OUTCOME.decode(leaf)
            raw = stored_body or self.lookup_body(BodyId(outcome.body_id))
            transaction = decode(raw)
            self.model.apply(transaction, raw, outcome, record.header.time_ms)
            executed.append((transaction, outcome))
            touched.update(list_affected_balances(transaction))
            if self.on_outcome is not None:
                self.on_outcome(height, transaction, outcome)
        ended: list[tuple[Transaction, Outcome]] = []
        for leaf in record.outcomes[count:]:
            outcome = OUTCOME.decode(leaf)
            payment = self.model.apply_final_outcome(outcome, record.header.time_ms, is_guarded)
            ended.append((payment, outcome))
            touched.update(list_affected_balances(payment))
            if self.on_outcome is not None:
                self.on_outcome(height, payment, outcome)
        self._check_block_limits(height, [transaction for transaction, _ in executed])
        removal_races = self.epochs.apply_block(height, record, executed, is_guarded)
        if self.scores is not None:
            self.scores.check_block(record, executed)
        if self.controls is not None:
            require(
                len(ended) <= self.parameters.block_transactions_max,
                "I15",
                f"block {height} ends {len(ended)} payments",
            )
            self.controls.case_counts.update(removal_races)
            self.controls.check_block(executed + ended)
            self.controls.statuses.check_departed(self.model.iter_funded_accounts())
        if self.queues is not None:
            self.queues.check_block(record.header.time_ms, executed + ended, self.model.balances)
        self._touched[height] = touched
        self._check_conservation(height)

    def _check_conservation(self, height: int) -> None:
        totals: dict[str, int] = {}
        for (_, asset_code), amount in self.model.balances.items():
            totals[asset_code] = totals.get(asset_code, 0) + amount
        require(
            min(self.model.balances.values(), default=0) >= 0, "I7", "netting overdrew an account"
        )
        for digest, payment in self.model.waiting.items():
            for movement in () if digest in self.model.queued else list_movements(payment):
                totals[movement.asset] = totals.get(movement.asset, 0) + movement.amount_minor
        issued = {asset_code: amount for asset_code, amount in self.model.issued.items() if amount}
        require(
            {asset_code: amount for asset_code, amount in totals.items() if amount} == issued,
            "I7",
            f"money is not what was issued at height {height}: {totals} of {issued}",
        )

    def _check_balances(self, node_name: str, ledger: Ledger, previous_height: int) -> None:
        """Compare the node's account records with the model, if both are at the same height."""
        if ledger.height != self.height:
            return
        if self.scores is not None:
            self.scores.check_stored_attestations(node_name, ledger)
        if self.controls is not None and previous_height < ledger.height:
            self._check_customer_totals(node_name, ledger, self.controls)
            _check_blocked_funds(node_name, ledger, self.controls.guards)
        for height in range(previous_height + 1, ledger.height + 1):
            for account, asset_code in self._touched[height]:
                content = ledger.account(account)
                balance = 0 if content is None else content.balance(asset_code)
                require(
                    balance == self.model.balances.get((account, asset_code), 0),
                    "I7",
                    f"{node_name} shows another balance than the payments make at {height}",
                )

    def _check_customer_totals(
        self, node_name: str, ledger: Ledger, controls: ControlsChecker
    ) -> None:
        """Compare each customer's running total with the model's available and reserved funds."""
        for row, _ in ledger.store.scan(schema.RECORD + CUSTOMER):
            stored = ledger.state.record(row[len(schema.RECORD) :])
            customer = CONTROLS_RECORD.decode(
                require_present(stored, "a stored customer has no record")
            )
            funds = Counter[str]()
            for (account, asset_code), amount in self.model.balances.items():
                if account in customer.members:
                    funds[asset_code] += amount
            for digest, payment in self.model.waiting.items():
                is_counted = digest not in self.model.queued and digest not in controls.held_earlier
                if is_counted and payment.account in customer.members:
                    for movement in list_movements(payment):
                        funds[movement.asset] += movement.amount_minor
            require(
                dict(customer.holdings) == +funds,
                "I7",
                f"{node_name} has a wrong total for a customer",
            )


def _check_blocked_funds(node_name: str, ledger: Ledger, guards: GuardChecker) -> None:
    """Compare the node's restrictions with the funds that paused payments have returned."""
    expected = *guards.blocks.items(), *guards.attester_blocks.items()
    for account_id in sorted({name for name, blocks in expected if blocks}):
        account = require_present(ledger.account(account_id), "a payer has no account")
        stored = ledger.state.record(controls_key(account_id, account.seed))
        restrictions = () if stored is None else CONTROLS_RECORD.decode(stored).restrictions
        if any(entry.is_total for entry in restrictions):
            blocks = *guards.blocks[account_id], *guards.attester_blocks[account_id]
            references = {reference for reference, _ in blocks}
            restrictions += _read_separate_blocks(ledger, account_id, account.seed, references)
            guards.case_counts["Level 10: separate blocks"] += 1
        guards.check_blocks(node_name, account_id, restrictions)


def _read_separate_blocks(
    ledger: Ledger, account_id: bytes, seed: bytes, references: set[bytes]
) -> tuple[Restriction, ...]:
    totals = require_present(ledger.state.record(BLOCKED_TOTALS + account_id + seed), "no totals")
    salt = BLOCKED_TOTALS_RECORD.decode(totals).salt
    keys = (blocked_amount_key(account_id, salt, reference) for reference in references)
    records = map(BLOCKED_AMOUNT_RECORD.decode, filter(None, map(ledger.state.record, keys)))
    return tuple(entry for record in records for entry in record.restrictions)


def _read_link_from_child(ledger: Ledger, height: int) -> bytes:
    child = ledger.block(height + 1)
    if child is None:
        raise Violation("I3", f"no block {height + 1} below height {ledger.height}")
    return child.header.parent_link
