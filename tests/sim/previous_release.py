"""Makes validators change views as release 0.5.0 does."""

from contextlib import contextmanager
from unittest.mock import patch

from msgspec.structs import replace

from tallystick.consensus.pbft import complaints
from tallystick.node.core.events import PeerUp

EXTRA_WAIT_MS = 6_000
"""That release lets a payment wait at least this much longer."""


@contextmanager
def run_previous_release(world, nodes):
    """These validators exchange no complaints, and leave a view as soon as they want it to end."""
    tally, on_delayed = complaints.tally_complaints, complaints.on_transaction_delayed
    step = world.step

    def leave_alone(state):
        if state.setup.node_id not in nodes:
            return tally(state)
        is_over = state.complaints.keys() & {state.setup.node_id, state.leader}
        return state.view if is_over else None

    def wait_longer(state, delay, now_ms):
        on_delayed(state, delay, now_ms - EXTRA_WAIT_MS if state.setup.node_id in nodes else now_ms)

    def negotiate(host, event):
        if isinstance(event, PeerUp) and (host.node in nodes or event.peer in nodes):
            event = replace(event, is_legacy=True)
        step(host, event)

    rules = {"tally_complaints": leave_alone, "on_transaction_delayed": wait_longer}
    with patch.multiple(complaints, **rules), patch.object(world, "step", negotiate):
        yield
