"""Adds screening, officers and the refund rule to `gateway_spec`.

One creditor is listed. The ledger stops its payments until the hit is cleared, and screening stores
its result at any time, however late. Officers decide every open hit, and may later `release` a
confirmed one or `seize` its funds. A row whose answer is BLCK is suspended.
"""

from collections.abc import Iterator

from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.services.iso.status import refunds
from tallystick.services.iso.status.refunds import Screening
from tests.spec.gateway_spec import (
    GatewayModel,
    Order,
    Row,
    Scenario,
    State,
    Task,
    Transaction,
    World,
    derive_ids,
)

LISTED = "Isenkrau"
BLOCKED, EXPIRED = Verdict("BLCK"), Verdict("RJCT", "AB03")


def read_screening(world: World, order: Order) -> Screening:
    is_screened = order in world.screened
    if order.creditor != LISTED:
        return Screening(is_screened)
    return Screening(is_screened, world.hit == "open", world.hit == "confirmed", world.is_seized)


class RefundModel(GatewayModel):
    """Also checks that each RJCT allows a refund, and that BLCK lasts only while it must."""

    def __init__(self, scenario: Scenario, is_instant: bool) -> None:
        super().__init__(scenario)
        self.is_instant = is_instant

    def find_violation(self, state: State) -> str:
        is_released = "cleared" in state.decisions and not state.world.is_seized
        paid_attempts = {(derive_ids(order).own, order.day) for order in state.paid}
        for order, status in state.reports:
            if status in ("RJCT", "BLCK") and (derive_ids(order).own, order.day) in paid_attempts:
                return "paid id has failed"
            if status == "RJCT" and order.creditor == LISTED and not is_released:
                return "blocked funds refunded"
            if status == "BLCK" and not (self.is_instant or "confirmed" in state.decisions):
                return "BLCK before the decision"
            if status == "PDNG" and self.is_instant:
                return "failed instant payment is pending"
        return super().find_violation(state)

    def may_suspend(self, world: World, order: Order) -> bool:
        """The transaction that suspends a message reads its hits again."""
        return read_screening(world, order).is_stopped

    def wake_messages(self, world: World) -> World:
        for row in (row for row in world.rows if row.answer == BLOCKED):
            world = world.update_row(row, answer=None)
        return world

    def _can_settle_with_customer(self, world: World, row: Row) -> bool:
        if row.answer == BLOCKED:
            return row.order.creditor == LISTED and (world.hit == "confirmed" or world.is_seized)
        return super()._can_settle_with_customer(world, row)

    def _list_tasks(self, world: World, is_impeded: bool) -> set[Task]:
        tasks = super()._list_tasks(world, is_impeded)
        return {self._apply_refund_rule(world, task) for task in tasks} - {None}

    def _apply_refund_rule(self, world: World, task: Task) -> Task | None:
        """The answer AM05 stands for an admi.002, and any other rejection for a refund."""
        if task.action != "answer" or not refunds.implies_refund(task.argument):
            return task
        screening = read_screening(world, task.order)
        verdict = refunds.decide_refund(task.argument, screening, self.is_instant)
        if verdict.status == "PDNG" and not self.is_instant:
            return None
        return task._replace(argument=Verdict(verdict.status))

    def _carry_out(self, state: State, task: Task) -> State:
        successor = super()._carry_out(state, task)
        if task.argument == BLOCKED and not self.may_suspend(state.world, task.order):
            return successor._replace(world=state.world)
        return successor

    def _submit(self, state: State, transaction: Transaction) -> State:
        is_listed = transaction.order and transaction.order.creditor == LISTED
        if is_listed and not transaction.status and state.world.hit != "cleared":
            transaction = transaction._replace(status=EXPIRED)
        return super()._submit(state, transaction)

    def _iter_outside_events(self, state: State) -> Iterator[tuple[object, State]]:
        yield from super()._iter_outside_events(state)
        world = state.world
        for order in {row.order for row in world.rows if row.id} - world.screened:
            hit = world.hit or ("open" if order.creditor == LISTED else "")
            screened = world._replace(screened=world.screened | {order}, hit=hit)
            yield ("screen", order), state._replace(world=screened)
        if world.hit == "open":
            yield "clear", self._decide_hit(state, "cleared")
            if "cleared" not in state.decisions:
                yield "confirm", self._decide_hit(state, "confirmed")

    def _decide_hit(self, state: State, decision: str) -> State:
        world = self.wake_messages(state.world._replace(hit=decision))
        return state._replace(world=world, decisions=state.decisions | {decision})

    def _inject(self, state: State, fault: str) -> Iterator[State]:
        if fault == "restore":
            for restored in state, *super()._inject(state, fault):
                for hit in _list_restored_hits(restored.world):
                    world = restored.world._replace(screened=frozenset(), hit=hit)
                    yield restored._replace(world=world)
        elif fault not in ("release", "seize"):
            yield from super()._inject(state, fault)
        elif state.world.hit == "confirmed" and fault == "release":
            yield self._decide_hit(state, "cleared")
        elif state.world.hit == "confirmed":
            yield state._replace(world=state.world._replace(is_seized=True))


def _list_restored_hits(world: World) -> set[str]:
    """A restore reopens a cleared hit. A backup with a suspended message also has its hit."""
    hits = {"open", world.hit} - {"cleared"} if world.hit else set()
    return hits if any(row.answer == BLOCKED for row in world.rows) else hits | {""}
