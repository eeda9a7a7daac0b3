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
from tests.mutants.killers import play, scenario
from tests.mutants.planted import MUTANTS, mutant
from tests.unit.consensus.pbft import test_read_index, test_view_change
from tests.unit.node.core.sync import test_catch_up


@mutant(
    scenario("pbft/short_view_must_not_hide_tip"),
    play(test_view_change.test_of_one_view_the_tip_is_the_highest),
)
def new_view_waits_for_equal_view_changes(patch: pytest.MonkeyPatch) -> None:
    """Open a view only when q view changes carry the same certificate, which never happens if one
    validator is ahead (P2; indy-plenum 1506).
    """

    def open_(at: state.PbftState, now_ms: int) -> None:
        shown = [each.certificate and each.certificate.link for each in at.changes.values()]
        if max(map(shown.count, shown), default=0) >= at.quorum:
            honest(at, now_ms)

    honest = view_change._open
    patch.setattr(view_change, "_open", open_)


@mutant(play(test_view_change.test_a_later_view_outranks_a_greater_height))
def lock_is_never_released(patch: pytest.MonkeyPatch) -> None:
    """Lock a validator on a prepared block permanently, regardless of later views (P5; IBFT, arXiv
    1901.07160).
    """
    locked: dict[tuple[NodeId, Height], Link] = {}

    def on_prepared(at: state.PbftState, certificate: Certificate) -> None:
        locked.setdefault((at.setup.me, certificate.height), certificate.link)
        honest(at, certificate)

    def on_validated(at: state.PbftState, judged: engine_api.BlockValidated) -> None:
        height = at.blocks[judged.link].height
        if locked.get((at.setup.me, height), judged.link) != judged.link:
            judged = replace(judged, verdict=engine_api.ValidationResult.REFUSE)
        honestly_judged(at, judged)

    honest, honestly_judged = normal_case._on_prepared, normal_case.on_validated
    patch.setattr(normal_case, "_on_prepared", on_prepared)
    patch.setattr(normal_case, "on_validated", on_validated)


@mutant(play(test_read_index.test_a_liar_can_neither_hide_what_is_final_nor_pretend_a_height))
def reads_wait_for_equal_answers(patch: pytest.MonkeyPatch) -> None:
    """Require q validators to report the same height, so that one Byzantine validator or a payment
    in flight blocks all reads (P6; arXiv 2107.11144).
    """

    def confirm(at: state.PbftState, round_: int) -> None:
        heights = list(at.reads[round_].values())
        if max(map(heights.count, heights)) >= at.quorum:
            honest(at, round_)

    honest = read_index._confirm
    patch.setattr(read_index, "_confirm", confirm)


@mutant(play(test_read_index.test_a_prepared_certificate_is_waited_for_and_makes_nothing_final))
def reads_believe_f_plus_1_equal_answers(patch: pytest.MonkeyPatch) -> None:
    """Complete a read after f+1 matching responses, which may all come from lagging validators
    (P6).
    """

    def confirm(at: state.PbftState, round_: int) -> None:
        heights = list(at.reads[round_].values())
        for height in heights:
            if heights.count(height) > at.faults:
                at.out.append(engine_api.IndexKnown(round_, height))
                at.reads = {}
                return

    patch.setattr(read_index, "_confirm", confirm)


@mutant(play(test_catch_up.test_a_hostile_answer_moves_and_stops_nobody, test_catch_up.claims_without_blocks, lab=test_catch_up.lab))  # fmt: skip
def claimed_heights_are_waited_for(patch: pytest.MonkeyPatch) -> None:
    """Trust a peer's claim of a height that no node has, and reject all responses below it (P9;
    CVE-2025-24371).
    """
    claimed = [0]

    def on_blocks(self: CatchUp, answer: Blocks | BelowSnapshot) -> tuple[bytes, ...] | None:
        if isinstance(answer, Blocks):
            claimed[0] = max(claimed[0], answer.final_height)
            if answer.height + len(answer.blocks) <= claimed[0]:
                answer = Blocks(answer.height, answer.final_height, (), None)
        return honest(self, answer)

    honest = CatchUp.on_blocks
    patch.setattr(CatchUp, "on_blocks", on_blocks)


WAITING = {each.name for each in MUTANTS if each.plant.__module__ == __name__}
"""The names of this module's mutants."""
