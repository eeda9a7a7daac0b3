"""Makes validators leave a view alone, as one can after a restart."""

from unittest.mock import patch

from tallystick.consensus.pbft import complaints


def patch_lone_leavers(nodes):
    """Return a context in which these validators leave a view as soon as they complain about it."""
    tally = complaints.tally_complaints

    def leave_alone(state):
        own_id = state.setup.node_id
        return state.view if own_id in nodes and own_id in state.complaints else tally(state)

    return patch.object(complaints, "tally_complaints", leave_alone)
