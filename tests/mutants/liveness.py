"""Liveness mutants, which wait forever for matching messages, a lock, or a height that no node
has.
"""

import pytest
from msgspec.structs import replace

from tallystick.consensus import engine_api
from tallystick.consensus.pbft import normal_case, read_index, state, view_change
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.ids import Height, Link, NodeId
from tallystick.node.core.messages import BelowSnapshot, Blocks
from tallystick.node.core.sync.catch_up import CatchUp
from tests.mutants.killers import make_scenario_killer, make_test_killer
from tests.mutants.planted import MUTANTS, mutant
from tests.unit.consensus.pbft import test_read_index, test_view_change
from tests.unit.node.core.sync import test_catch_up


@mutant(
    make_scenario_killer("pbft/short_view_must_not_hide_tip"),
    make_test_killer(test_view_change.test_chain_tip_is_highest_certified_block_within_view),
)
def new_view_waits_for_equal_view_changes(patch: pytest.MonkeyPatch) -> None:
    """Open a view only when q view changes carry the same certificate, which never happens if one
    validator is ahead (P2; indy-plenum 1506).
    """

    def open_(pbft_state: state.PbftState, now_ms: int) -> None:
        links = [
            change.certificate and change.certificate.link
            for change in pbft_state.view_changes.values()
        ]
        if max(map(links.count, links), default=0) >= pbft_state.quorum:
            original(pbft_state, now_ms)

    original = view_change._maybe_start_new_view
    patch.setattr(view_change, "_maybe_start_new_view", open_)


@mutant(make_test_killer(test_view_change.test_later_view_outranks_greater_height))
def lock_is_never_released(patch: pytest.MonkeyPatch) -> None:
    """Lock a validator on a prepared block permanently, regardless of later views (P5; IBFT, arXiv
    1901.07160).
    """
    locked: dict[tuple[NodeId, Height], Link] = {}

    def on_prepared(pbft_state: state.PbftState, certificate: Certificate) -> None:
        locked.setdefault((pbft_state.setup.node_id, certificate.height), certificate.link)
        original_on_prepared(pbft_state, certificate)

    def on_validated(pbft_state: state.PbftState, event: engine_api.BlockValidated) -> None:
        height = pbft_state.blocks[event.link].height
        if locked.get((pbft_state.setup.node_id, height), event.link) != event.link:
            event = replace(event, verdict=engine_api.ValidationResult.REFUSE)
        original_on_validated(pbft_state, event)

    original_on_prepared, original_on_validated = normal_case._on_prepared, normal_case.on_validated
    patch.setattr(normal_case, "_on_prepared", on_prepared)
    patch.setattr(normal_case, "on_validated", on_validated)


@mutant(make_test_killer(test_read_index.test_byzantine_reply_cannot_lower_or_inflate_index))
def reads_wait_for_equal_answers(patch: pytest.MonkeyPatch) -> None:
    """Require q validators to report the same height, so that one Byzantine validator or a payment
    in flight blocks all reads (P6; arXiv 2107.11144).
    """

    def confirm(pbft_state: state.PbftState, round_: int) -> None:
        heights = list(pbft_state.reads[round_].values())
        if max(map(heights.count, heights)) >= pbft_state.quorum:
            original(pbft_state, round_)

    original = read_index._complete_if_quorum
    patch.setattr(read_index, "_complete_if_quorum", confirm)


@mutant(make_test_killer(test_read_index.test_prepared_certificate_raises_index_without_finalizing))
def reads_believe_f_plus_1_equal_answers(patch: pytest.MonkeyPatch) -> None:
    """Complete a read after f+1 matching responses, which may all come from lagging validators
    (P6).
    """

    def confirm(pbft_state: state.PbftState, round_: int) -> None:
        heights = list(pbft_state.reads[round_].values())
        for height in heights:
            if heights.count(height) > pbft_state.max_faulty:
                pbft_state.effects.append(engine_api.ReadIndexResult(round_, height))
                pbft_state.reads = {}
                return

    patch.setattr(read_index, "_complete_if_quorum", confirm)


@mutant(
    make_test_killer(
        test_catch_up.test_invalid_response_is_ignored_and_next_peer_is_asked,
        test_catch_up.height_claim_without_blocks,
        fixture=test_catch_up.cluster,
    )
)
def claimed_heights_are_waited_for(patch: pytest.MonkeyPatch) -> None:
    """Trust a peer's claim of a height that no node has, and reject all responses below it (P9;
    CVE-2025-24371).
    """
    claimed = [0]

    def on_blocks(self: CatchUp, response: Blocks | BelowSnapshot) -> tuple[bytes, ...] | None:
        if isinstance(response, Blocks):
            claimed[0] = max(claimed[0], response.final_height)
            if response.height + len(response.blocks) <= claimed[0]:
                response = Blocks(response.height, response.final_height, (), None)
        return original(self, response)

    original = CatchUp.on_blocks
    patch.setattr(CatchUp, "on_blocks", on_blocks)


LIVENESS = {each.name for each in MUTANTS if each.apply.__module__ == __name__}
"""The names of this module's mutants."""
