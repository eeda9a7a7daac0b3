"""Makes a running validator fill blocks and treat probes as release 0.4.0 does."""

from dataclasses import replace

from tallystick.node.core.mempool.block_selection import select_round_robin
from tallystick.node.core.round_trip import RoundTripMeter


class SilentMeter(RoundTripMeter):
    def send_probe(self, *_):
        pass

    def on_message(self, *_):
        return False


class TurnTakingPool:
    """Banks take turns whatever their transactions cost, and junk is one more bank."""

    def __init__(self, pool):
        self.pool, self.turns, self.fitted_count = pool, {}, 0
        self.select_attached = pool.select_attached

    def select_for_block(self, count, work):
        queues = self.pool._build_bank_queues()
        if self.fitted_count:
            count = min(count, max(2 * self.fitted_count, len(queues)))
        banks = sorted(queues, key=lambda bank: self.turns.get(bank, 0))
        bodies = {bank: iter([each.body for each in queues[bank]]) for bank in banks}
        selected = select_round_robin(bodies, None, count, work)
        self.pool.mark_proposed([body.body_id for body in selected])
        return selected

    def requeue_left_out(self, included, left_out, _work):
        self.pool.requeue_left_out([], left_out)
        turn = max(self.turns.values(), default=0) + 1
        self.turns |= {self.pool.look_up_bank(body): turn for body in included}
        self.turns, self.fitted_count = (self.turns, len(included)) if left_out else ({}, 0)


def downgrade(core):
    core.round_trips = core.leader_monitor._round_trips = SilentMeter(core.peers)
    core.leader_monitor._start_round = lambda *_: None
    core.block_builder = replace(core.block_builder, pool=TurnTakingPool(core.pool))
