"""Invariants of a PBFT engine's state, as documented on its fields. `Table` checks them after every
event.
"""

from tallystick.consensus.pbft.state import PbftState


def find_violations(state: PbftState) -> list[str]:
    """Return a description of each violated invariant, or an empty list if all hold."""
    view, final, high = state.view, state.final_certificate, state.high_certificate
    tip, head, last = state.tip, state.head, state.last_prepared
    proposals, prepares = state.proposals, state.own_prepares
    invariants = {
        "the final certificate is of the final height": final is None
        or final.height == state.final_height,
        "no certificate is above the highest": all(
            certificate is None or (high is not None and certificate.rank <= high.rank)
            for certificate in (final, tip)
        ),
        "the tip is of an earlier view": tip is None or tip.view < view,
        "no view change of ours is ahead": state.own_view_change is None
        or state.own_view_change.view <= view,
        "an open view has its NEW-VIEW message": not state.active
        or view == 0
        or (state.new_view is not None and state.new_view.view == view),
        "only later view changes are kept in an open view": not state.active
        or all(change.view > view for change in state.view_changes.values()),
        "no proposal is final or above the head": all(
            height >= state.final_height for height in proposals
        )
        and (head is None or max(proposals, default=0) <= head[0]),
        "we prepare what was proposed": prepares.items() <= proposals.items()
        and state.prepared_heights <= proposals.keys(),
        "the last prepare is the highest": not prepares
        or (last is not None and last[0] == max(prepares)),
        "the head is not below our last prepare": None in (last, head) or last[0] <= head[0],
        "only a leader makes blocks": state.building_on is None or state.is_leader,
        "a proposal is judged": state.validating_hash is None
        or state.validating_hash in proposals.values(),
    }
    return [name for name, satisfied in invariants.items() if not satisfied]
