"""Plays a day of payments at several liquidity levels, with gross settlement and with netting.

A bank's lower bound is its net outflow over the day, and its upper bound is the opening balance
with which none of its payments waits. A level gives every bank the same share of the range between
its bounds. Time advances in steps, and a delay is a whole number of steps.
"""

import signal
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from multiprocessing import Pool
from typing import Final

from tallystick.cli.liquidity.ledger import (
    BLOCK_PAYMENTS_MAX,
    SimulatedLedger,
    number_of,
    reasons_in,
)
from tallystick.cli.liquidity.payment_day import PaymentDay
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import invariant
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Priority

LEVELS_PERCENT: Final = (0, 10, 25, 50, 100)
STEP_S: Final = 60

_PARALLEL_PAYMENTS_MIN: Final = 1_000
_WAITING: Final = (RejectReason.INSUFFICIENT_FUNDS.number, RejectReason.BEHIND_IN_QUEUE.number)
_QUIET_STEPS_MAX: Final = 20
"""The passes without progress after which the simulation skips to the next payment. A pass over a
long queue considers only a part of it, so one is not enough.
"""


@dataclass(frozen=True, slots=True)
class Measures:
    """The result of one run, for one bank's outgoing payments or for all payments."""

    provided_minor: int
    """The opening balances."""
    used_minor: int
    """The sum of each bank's largest net debit position at the end of a step."""
    value_minor: int
    settled_minor: int
    unsettled_payments: int
    delay_s: float
    """The mean delay, weighted by value. An unsettled payment counts until the end of the day."""


@dataclass(frozen=True, slots=True)
class LevelResult:
    """Both runs at one liquidity level."""

    percent: int
    gross: Measures
    netting: Measures


def liquidity_bounds(day: PaymentDay) -> tuple[list[int], list[int]]:
    """Return each bank's lower and upper bound, in minor units."""
    debit, upper = [0] * len(day.banks), [0] * len(day.banks)
    for each in day.payments:
        debit[each.payer] += each.amount_minor
        debit[each.payee] -= each.amount_minor
        upper[each.payer] = max(upper[each.payer], debit[each.payer])
    return [max(0, each) for each in debit], upper


def simulate(
    day: PaymentDay,
    levels: Sequence[int] = LEVELS_PERCENT,
    step_s: int = STEP_S,
    bank: int | None = None,
    workers: int = 1,
) -> Iterator[LevelResult]:
    """Yield the result of each level. With `bank`, the measures cover only that bank.

    The levels are independent, so up to `workers` processes play them at the same time.
    """
    play = partial(_play_level, day, step_s, bank)
    if min(workers, len(levels)) == 1 or len(day.payments) < _PARALLEL_PAYMENTS_MIN:
        yield from map(play, levels)
        return
    # Only the parent handles Ctrl-C. Leaving the block terminates the workers.
    with Pool(min(workers, len(levels)), signal.signal, (signal.SIGINT, signal.SIG_IGN)) as pool:
        yield from pool.imap(play, levels)


def _play_level(day: PaymentDay, step_s: int, bank: int | None, percent: int) -> LevelResult:
    ranges = zip(*liquidity_bounds(day), strict=True)
    opening = [lower + (upper - lower) * percent // 100 for lower, upper in ranges]
    gross, netting = _GrossRun(day, opening, step_s), _NettingRun(day, opening, step_s)
    return LevelResult(percent, gross.play(bank), netting.play(bank))


class _Run(ABC):
    """One day on a new ledger. Payments are named by their position in the day."""

    def __init__(self, day: PaymentDay, opening_minor: Sequence[int], step_s: int) -> None:
        self.payments, self.ledger = day.payments, SimulatedLedger(opening_minor)
        self.step_ms = step_s * 1_000
        self._opening, self._lowest = opening_minor, list(opening_minor)
        self.banks = range(len(opening_minor))
        self.settled_in: dict[int, int] = {}
        """The step in which each payment settled."""

    @abstractmethod
    def advance(self, step: int, arrivals: Sequence[int]) -> bool:
        """Play one step, and return whether another could settle more without new payments."""

    def play(self, bank: int | None) -> Measures:
        begin_ms = self.payments[0].time_ms
        due = [(each.time_ms - begin_ms) // self.step_ms + 1 for each in self.payments]
        step, is_busy = 0, False
        for next_step, arrivals in groupby(range(len(due)), due.__getitem__):
            while is_busy and (step := step + 1) < next_step:
                is_busy = self._step(step, ())
            step, is_busy = next_step, self._step(next_step, list(arrivals))
        for _ in range(_QUIET_STEPS_MAX + len(due) // BLOCK_PAYMENTS_MAX):  # the close
            if is_busy:
                is_busy = self._step(step := step + 1, ())
        return self._measures(due, bank)

    def _step(self, step: int, arrivals: Sequence[int]) -> bool:
        is_busy = self.advance(step, arrivals)
        self._lowest = list(map(min, self._lowest, map(self.ledger.balance_minor, self.banks)))
        return is_busy

    def _measures(self, due: Sequence[int], bank: int | None) -> Measures:
        banks = self.banks if bank is None else [bank]
        own = {
            at: it.amount_minor for at, it in enumerate(self.payments) if bank in (None, it.payer)
        }
        value_minor, settled = sum(own.values()), own.keys() & self.settled_in.keys()
        waited = sum(
            each * (self.settled_in.get(at, due[-1]) - due[at]) for at, each in own.items()
        )
        return Measures(
            provided_minor=sum(self._opening[each] for each in banks),
            used_minor=sum(self._opening[each] - self._lowest[each] for each in banks),
            value_minor=value_minor,
            settled_minor=sum(own[at] for at in settled),
            unsettled_payments=len(own) - len(settled),
            delay_s=waited * self.step_ms / 1_000 / max(1, value_minor),
        )


class _GrossRun(_Run):
    """Plain gross settlement: each bank holds its payments back, and sends each once it is funded.

    The banks follow the order rules of the ledger's queue, so the runs differ only in netting.
    """

    def __init__(self, day: PaymentDay, opening_minor: Sequence[int], step_s: int) -> None:
        super().__init__(day, opening_minor, step_s)
        self._funds = list(opening_minor)
        self._lanes: list[list[list[int]]] = [[[] for _ in Priority] for _ in self.banks]
        self._amounts = [each.amount_minor for each in day.payments]

    def advance(self, step: int, arrivals: Sequence[int]) -> bool:
        sent: list[int] = []
        credited: dict[int, None] = {}
        for at in arrivals:
            _, payer, payee, amount_minor, priority = self.payments[at]
            lanes = self._lanes[payer]
            if amount_minor <= self._funds[payer] and not any(
                lanes[max(priority, Priority.HIGH) :]
            ):
                self._send(at, sent)
                credited[payee] = None
            else:
                lanes[priority].append(at)
        while credited:
            del credited[bank := next(iter(credited))]
            before = len(sent)
            self._release(bank, sent)
            credited |= dict.fromkeys(self.payments[at].payee for at in sent[before:])
        for begin in range(0, len(sent), BLOCK_PAYMENTS_MAX):
            part = sent[begin : begin + BLOCK_PAYMENTS_MAX]
            transfers = [self.ledger.transfer(at, self.payments[at]) for at in part]
            reasons = reasons_in(self.ledger.execute(transfers, step * self.step_ms))
            invariant(not any(reasons), "the ledger rejected a funded payment")
        self.settled_in |= dict.fromkeys(sent, step)
        return False

    def _release(self, bank: int, sent: list[int]) -> None:
        normal, high, urgent = self._lanes[bank]
        for lane in (urgent, high):
            while lane:
                if self._amounts[lane[0]] > self._funds[bank]:
                    return
                self._send(lane.pop(0), sent)
        kept = []
        for at in normal:
            if self._amounts[at] <= self._funds[bank]:
                self._send(at, sent)
            else:
                kept.append(at)
        normal[:] = kept

    def _send(self, at: int, sent: list[int]) -> None:
        payment = self.payments[at]
        self._funds[payment.payer] -= payment.amount_minor
        self._funds[payment.payee] += payment.amount_minor
        sent.append(at)


class _NettingRun(_Run):
    """Banks send every payment immediately, and the ledger queues and nets them.

    A bank whose queue is full holds further payments back until there is room.
    """

    def __init__(self, day: PaymentDay, opening_minor: Sequence[int], step_s: int) -> None:
        super().__init__(day, opening_minor, step_s)
        self._unsent: deque[int] = deque()
        self._queued = [0] * len(opening_minor)
        self._quiet_steps = 0

    def advance(self, step: int, arrivals: Sequence[int]) -> bool:
        settled_before, has_passed = len(self.settled_in), False
        self._unsent.extend(arrivals)
        part = self._next_block()
        while True:
            instructions = [self.ledger.instruction(at, self.payments[at]) for at in part]
            results = self.ledger.execute(instructions, step * self.step_ms)
            has_passed |= any(result.passes for result in results)
            for at, reason in zip(part, reasons_in(results), strict=True):
                invariant(not reason or reason in _WAITING, "a payment was rejected", reason=reason)
                if not reason:
                    self._settle(at, step)
            for ended in (ended for result in results for ended in result.ended):
                invariant(ended.status == Status.SETTLED, "a queued payment ended without settling")
                self._settle(number_of(ended.transaction), step)
            if not (part := self._next_block()):
                break
        has_progressed = bool(arrivals) or len(self.settled_in) > settled_before
        self._quiet_steps = 0 if has_progressed else self._quiet_steps + 1
        may_settle = has_progressed or (has_passed and self._quiet_steps < _QUIET_STEPS_MAX)
        return may_settle and any(self._queued)

    def _next_block(self) -> list[int]:
        """Take the next payments for which the payer's queue has room."""
        part: list[int] = []
        held: list[int] = []
        while self._unsent and len(part) < BLOCK_PAYMENTS_MAX:
            payer = self.payments[at := self._unsent.popleft()].payer
            has_room = self._queued[payer] < bounds.QUEUE_PAYMENTS_MAX
            self._queued[payer] += has_room
            (part if has_room else held).append(at)
        self._unsent.extendleft(reversed(held))
        return part

    def _settle(self, at: int, step: int) -> None:
        self.settled_in[at] = step
        self._queued[self.payments[at].payer] -= 1
