"""A model of one credit and one withdrawal, in which the reserve's own functions decide.

Two processes each choose a step and take it any time later, or crash. A survey may miss any of the
RTGS's messages and the ledger's latest outcomes, which covers every lost, late or repeated message
and every restored store. The RTGS may drop or refuse a payout, and remembers no earlier copy.

With blocks, a block and its lift can come at any time, also between a decision and its step.
Officers seize only an unredeemed withdrawal, after every signed `Redeem` has expired.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product
from types import ModuleType
from typing import NamedTuple

from tallystick.services.reserve import decisions
from tallystick.services.reserve.decisions import Hold, Redemption, Step, Use

BOOLEANS = (False, True)
REDEMPTIONS = {Step.REDEEM_FOR_PAYOUT, Step.REDEEM_FOR_REFUND}


class Process(NamedTuple):
    step: Step = Step.WAIT
    holds_nonce: bool = False


class State(NamedTuple):
    """Every amount is 1. The withdrawn unit was issued and backed before the model starts."""

    credit: Use = Use.UNUSED
    redemption: Redemption = Redemption.NONE
    ending: Use = Use.UNUSED
    orders: int = 0
    """The camt.050 messages on their way."""
    payouts: int = 0
    is_refused: bool = False
    is_day_closed: bool = False
    is_credit_returned: bool = False
    processes: tuple[Process, ...] = (Process(), Process())
    hold: Hold = Hold.NONE
    has_ignored_hold: bool = False

    @property
    def supply(self) -> int:
        issued = [self.credit, self.ending].count(Use.SETTLED)
        return 1 + issued - (self.redemption is not Redemption.NONE)

    @property
    def is_finished(self) -> bool:
        return Use.UNUSED not in (self.credit, self.ending)


@dataclass
class ReserveModel:
    surplus: int
    """A large surplus disables the backing check. A negative one is a shortfall."""
    is_registered: bool
    has_blocks: bool = False
    """Whether the withdrawal can be blocked. If so, the credit is already issued."""
    rules: ModuleType = decisions

    def initial_state(self) -> State:
        return State(Use.SETTLED) if self.has_blocks else State()

    def canonicalize(self, state: State) -> State:
        processes = sorted(state.processes, key=lambda process: (process.step.value, process[1]))
        return state._replace(processes=tuple(processes))

    def find_violation(self, state: State) -> str:
        backing = 2 + self.surplus - state.payouts - state.is_credit_returned
        has_moved_money = state.credit is Use.SETTLED or state.redemption is not Redemption.NONE
        is_seized = state.hold is Hold.SEIZED
        violations = {
            "the supply exceeds the backing": self.surplus >= 0 and state.supply > backing,
            "paid twice": state.payouts
            + state.orders * (not state.is_day_closed)
            + (state.ending is Use.SETTLED)
            > 1,
            "marked as paid without a payout": state.ending is Use.MARKED
            and not (state.payouts or is_seized),
            "redeemed despite a block": state.has_ignored_hold,
            "seized another bank's money": is_seized and state.redemption is not Redemption.NONE,
            "paid an unregistered party": not self.is_registered
            and (state.orders or state.credit is Use.SETTLED),
            "acted during a shortfall": self.surplus < 0
            and has_moved_money
            and state.credit is not Use.MARKED,
        }
        return next((name for name, is_violated in violations.items() if is_violated), "")

    def iter_transitions(self, state: State) -> Iterator[tuple[str, State]]:
        yield from iter_rtgs_events(state)
        if self.has_blocks and state.redemption is Redemption.NONE:
            yield from iter_block_events(state)
        is_held = state.hold is not Hold.NONE
        for process, other in (state.processes, state.processes[::-1]):
            yield "crash", state._replace(processes=(Process(), other))
            if process.step is Step.WAIT:
                for step in set(self._iter_steps(state, process)) - {Step.FINISH}:
                    chosen = process._replace(step=step)
                    after = state._replace(has_ignored_hold=is_held and step in REDEMPTIONS)
                    yield f"choose {step.name}", after._replace(processes=(chosen, other))
            else:
                idle = process._replace(step=Step.WAIT)
                yield "rejected", state._replace(processes=(idle, other))
                after, holds_nonce = take_step(state, process)
                idle = Process(Step.WAIT, holds_nonce)
                yield process.step.name, after._replace(processes=(idle, other))

    def _iter_steps(self, state: State, process: Process) -> Iterator[Step]:
        """Yield the step that follows from each possible survey."""
        rules = self.rules
        withdrawals = self._iter_withdrawal_facts(state, process)
        for withdrawal, use in product(withdrawals, {Use.UNUSED, state.credit}):
            entry = rules.EntryFacts(1, use, self.is_registered, is_resolved=withdrawal.is_resolved)
            backing = 2 + self.surplus - withdrawal.is_debited
            position = rules.compute_position(backing, state.supply, [entry], [withdrawal])
            yield rules.decide_entry(entry, is_stopped=not position.is_sound)
            yield rules.decide_withdrawal(withdrawal, is_stopped=not position.is_sound)

    def _iter_withdrawal_facts(self, state: State, process: Process):
        unused = Use.UNUSED
        ledgers = {
            (Redemption.NONE, unused),
            (state.redemption, unused),
            (state.redemption, state.ending),
        }
        is_paid = state.payouts > 0
        reports = {(False, False), (is_paid, False), (is_paid, state.is_day_closed)}
        for ledger, (is_debited, is_reconciled), is_refused, is_resolved in product(
            ledgers, reports, {False, state.is_refused}, BOOLEANS
        ):
            yield self.rules.WithdrawalFacts(
                1,
                *ledger,
                holds_nonce=process.holds_nonce,
                is_registered=self.is_registered,
                is_rtgs_open=not state.is_day_closed,
                is_debited=is_debited,
                is_refused=is_refused,
                is_day_reconciled=is_reconciled,
                is_resolved=is_resolved,
                hold=state.hold,
            )


def iter_block_events(state: State) -> Iterator[tuple[str, State]]:
    if state.hold is Hold.NONE:
        yield "block", state._replace(hold=Hold.BLOCKED)
    if state.hold is Hold.BLOCKED:
        yield "lift", state._replace(hold=Hold.NONE)
        if not any(process.step in REDEMPTIONS for process in state.processes):
            yield "seize", state._replace(hold=Hold.SEIZED)


def iter_rtgs_events(state: State) -> Iterator[tuple[str, State]]:
    yield "close the day", state._replace(is_day_closed=True)
    if state.credit is Use.MARKED:
        yield "return the credit", state._replace(is_credit_returned=True)
    if state.orders:
        taken = state._replace(orders=state.orders - 1)
        yield "drop", taken
        yield "refuse", taken._replace(is_refused=True)
        if not state.is_day_closed:
            yield "pay", taken._replace(payouts=state.payouts + 1)


def take_step(state: State, process: Process) -> tuple[State, bool]:
    """Return the state after a step, and whether its process then holds the settled nonce."""
    if process.step is Step.SEND_PAYOUT:
        return state._replace(orders=state.orders + 1), False
    is_decided = state.redemption is not Redemption.NONE or state.ending is not Use.UNUSED
    if is_decided and process.step in (*REDEMPTIONS, Step.MARK_SEIZED):  # they share one id
        return state, process.holds_nonce
    field, value = {
        Step.ISSUE: ("credit", Use.SETTLED),
        Step.DISMISS: ("credit", Use.MARKED),
        Step.REDEEM_FOR_PAYOUT: ("redemption", Redemption.FOR_PAYOUT),
        Step.REDEEM_FOR_REFUND: ("redemption", Redemption.FOR_REFUND),
        Step.REFUND: ("ending", Use.SETTLED),
        Step.MARK_PAID: ("ending", Use.MARKED),
        Step.MARK_SEIZED: ("ending", Use.MARKED),
    }[process.step]
    if getattr(state, field) not in (Use.UNUSED, Redemption.NONE):  # the id is taken
        return state, process.holds_nonce
    return state._replace(**{field: value}), process.holds_nonce or value is Redemption.FOR_PAYOUT
