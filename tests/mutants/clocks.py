"""Mutants that wrongly trust a clock, a response or a Unicode table."""

from unittest.mock import patch as patched

import pytest

from tallystick.consensus.raft import replication, state
from tallystick.consensus.raft.messages import AppendAck
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.ids import Height, NodeId
from tallystick.network.wire.transactions import field_checks
from tallystick.node.core import block_time
from tallystick.node.core.events import BodyVerdict
from tallystick.node.core.ledger import certified_state
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.core.sync import block_outlines
from tallystick.node.core.sync.quorum_reads import QuorumReads
from tallystick.node.runtime import clock
from tallystick.node.runtime.clock import WallClock
from tests.mutants.killers import play, seed
from tests.mutants.planted import MUTANTS, mutant
from tests.sim.crypto import Bodies
from tests.sim.hosts import Host
from tests.sim.kernel import Kernel
from tests.unit.consensus.raft import test_repaired
from tests.unit.node.core import test_clocks
from tests.unit.node.core.ledger import test_closed_windows
from tests.unit.node.core.sync import test_quorum_reads, test_refuted_serving
from tests.unit.node.runtime import test_clock


@mutant(play(test_clock.test_time_outs_do_not_notice_that_the_machines_clock_is_set))
def time_outs_follow_the_time_of_day(patch: pytest.MonkeyPatch) -> None:
    """Base timeouts on the wall clock, so that a clock step fires all of them or delays them by the
    size of the step.
    """
    steady_ms = WallClock.steady_ms
    patch.setattr(WallClock, "steady_ms", lambda self: steady_ms(self) + self.ahead_ms)


@mutant(play(test_clock.test_one_wrong_reading_never_counts))
def a_wrong_reading_counts_at_once(patch: pytest.MonkeyPatch) -> None:
    """Accept a single wrong reading from a time server, which then enters block time
    permanently.
    """
    patch.setattr(clock, "HOLD_MS", 0)


@mutant(
    play(test_clocks.test_after_all_clocks_were_ahead_and_are_put_right_payments_settle_at_once)
)
def block_time_waits_for_the_clocks(patch: pytest.MonkeyPatch) -> None:
    """Stop voting after fast clocks are corrected, for as long as the clocks had been ahead."""

    def believable_from(
        self: block_time.TimeOfDay, time_ms: int, _parent: int, _final: int, parameters: Parameters
    ) -> int:
        return block_time.acceptable_at(time_ms, parameters) - self.ahead_ms

    patch.setattr(block_time.TimeOfDay, "believable_from", believable_from)


@mutant(play(test_quorum_reads.test_an_answer_to_a_question_of_an_earlier_life_serves_nobody, -2_000))  # fmt: skip
def any_later_answer_serves_a_reader(patch: pytest.MonkeyPatch) -> None:
    """Accept any later round for a quorum read. After a restart with an earlier clock, a delayed
    response to the previous process is served as fresh.
    """

    def known(self: QuorumReads, round_: int, index: Height) -> None:
        self._known = max(self._known, (round_, index))

    patch.setattr(QuorumReads, "known", known)


@mutant(play(test_refuted_serving.test_an_answers_frame_is_counted_whole_whatever_the_blocks_hold))
def an_answer_is_counted_without_its_lengths(patch: pytest.MonkeyPatch) -> None:
    """Omit length prefixes from a response's size, so that a request for many small outcomes
    exceeds the frame limit and halts the node.
    """
    patch.setattr(block_outlines, "PART_BYTES", 0)


@mutant(play(test_repaired.test_a_follower_that_lacks_compacted_entries_is_asked_once_a_heartbeat))
def an_acknowledgement_is_answered_at_once(patch: pytest.MonkeyPatch) -> None:
    """Answer every acknowledgement immediately, so that a leader and a follower that lacks
    compacted entries exchange empty appends in a tight loop.
    """

    def on_append_ack(at: state.RaftState, sender: NodeId, acked: AppendAck, now_ms: int) -> None:
        honest(at, sender, acked, now_ms)
        if sender in at.progress:
            at.progress[sender].probing = at.progress[sender].paused = False

    honest = replication.on_append_ack
    patch.setattr(replication, "on_append_ack", on_append_ack)


@mutant(play(test_repaired.test_it_gives_no_vote_to_a_log_without_the_blocks_that_it_lacks_itself))
def a_repaired_member_votes_at_once(patch: pytest.MonkeyPatch) -> None:
    """Let a repaired validator vote while its ledger is behind what it acknowledged, which can
    elect a leader that lacks a final block.
    """
    patch.setattr(state.RaftState, "may_vote", property(lambda at: at.asking is None))


@mutant(play(test_closed_windows.test_a_closed_window_leaves_memory_and_is_still_found))
def closed_windows_stay_in_memory(patch: pytest.MonkeyPatch) -> None:
    """Keep closed expiry windows in memory, which leaks one record per minute."""
    patch.setattr(certified_state, "window_keys_before", lambda *_: [])


@mutant(seed(13_000_000))
def one_member_has_another_table_of_characters(patch: pytest.MonkeyPatch) -> None:
    """Make validator 1 validate names with another Python release's Unicode tables, so that it
    disagrees with the others.
    """
    others: dict[int, Bodies] = {}

    def checked(self: Kernel, host: Host, raw: bytes) -> BodyVerdict:
        if host.node != 1:
            return honest(self, host, raw)
        with patched.object(field_checks, "is_name", lambda name: name.isascii()):
            return others.setdefault(id(self), Bodies(BodyChecker(self.genesis))).check(raw)

    honest = Kernel.checked
    patch.setattr(Kernel, "checked", checked)


CLOCKS = {each.name for each in MUTANTS if each.plant.__module__ == __name__}
"""The names of this module's mutants."""
