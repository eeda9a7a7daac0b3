"""Tests that every row in the table of well-known bugs has mutants, and that a named test kills
them.
"""

import pytest

from tallystick.common.errors import InvariantError
from tests.mutants import engines, evidence, planted
from tests.mutants.catalog import MUTANTS
from tests.mutants.killers import make_scenario_killer

DETECTION_ERRORS = (AssertionError, InvariantError)


KNOWN_BUGS: dict[str, tuple[str, ...]] = {
    "R1": ("second_change_overwrites_first", "old_acknowledgement_counts_for_the_last_block"),
    "R2": ("quorum_of_the_union",),
    "R3": ("commits_old_terms_by_counting",),
    "R4": ("hint_taken_for_match",),
    "R5": ("eager_truncation",),
    "R6": ("acknowledges_past_the_append", "commit_index_past_the_append"),
    "R7": ("removed_validator_keeps_voting", "silence_is_not_asked_about"),
    "R8": ("leader_of_a_lower_term_is_ignored",),
    "R9": ("no_trial_and_no_loyalty", "leader_without_a_quorum_goes_on"),
    "R10": (
        "raft_vote_not_durable",
        "promises_of_raft_leave_at_once",
        "promise_released_before_durability",
    ),
    "R11": ("directories_are_not_synced", "log_is_written_before_its_ledger"),
    "R12": ("retired_ids_come_back", "database_is_not_checked_against_guard"),
    "R13": ("an_earlier_snapshot_follows_a_later_one",),
    "R14": ("read_confirmed_by_nobody",),
    "R15": ("countersigned_at_append",),
    "P1": ("time_test_on_carried_over_blocks",),
    "P2": ("new_view_waits_for_equal_view_changes",),
    "P3": ("prepared_request_lost_in_a_view_change",),
    "P4": ("commit_after_prepares",),
    "P5": ("lock_is_never_released", "prepared_request_lost_in_a_view_change"),
    "P6": ("reads_wait_for_equal_answers", "reads_believe_f_plus_1_equal_answers"),
    "P7": ("guard_not_consulted",),
    "P8": ("members_further_ahead_do_not_count",),
    "P9": ("claimed_heights_are_waited_for",),
    "P10": ("disk_that_lies",),
    "P11": (
        "votes_of_two_views_convict",
        "statements_of_two_epochs_convict",
        "evidence_is_kept_unchecked",
    ),
    "P12": ("votes_of_two_views_add_up",),
    "P13": ("prepare_for_a_child_of_another_parent",),
    "P14": ("tip_by_view_alone",),
    "P15": ("votes_before_it_executes",),
    "P16": ("guard_refuses_whatever_is_lower",),
    "P17": ("starts_without_asking_its_peers",),
    "P18": ("epoch_change_inside_the_pipeline",),
    "P19": ("votes_before_it_executes", "far_deadlines_are_taken_in"),
    "P20": ("state_decides_whether_a_block_is_valid", "state_decides_which_bodies_are_taken"),
    "P21": ("window_is_hashed_in_one_block", "blocks_are_not_counted"),
    "P22": ("quorum_of_2f_plus_1",),
    "P23": ("prepare_for_a_child_of_another_parent",),
    "P24": ("view_change_omits_the_commit_certificate",),
    "P25": ("poisoned_tip_does_not_stop",),
    "P26": ("lateness_by_the_absolute_view",),
    "P27": ("spare_votes_in_its_old_epoch",),
    "P28": (
        "censoring_leader_stays",
        "term_starts_with_new_view_message",
        "final_blocks_reset_the_wait",
    ),
    "L1": ("ids_are_global",),
    "L2": ("exactly_once_off",),
    "L3": ("window_entries_are_pruned",),
    "L4": ("high_s_signature_is_accepted",),
    "L5": ("more_signatures_than_needed",),
    "L6": ("daily_total_overflows",),
    "L7": ("wrong_key_consumes_id",),
    "L8": ("used_ids_are_pruned",),
    "L9": ("window_is_hashed_in_one_block",),
    "L10": ("promise_released_before_durability",),
    "L11": ("interim_verifies_like_final", "wallet_ends_with_an_interim_receipt"),
    "S1": ("failed_sync_is_retried",),
    "S2": ("lost_database_is_recreated",),
    "S3": ("corruption_is_treated_as_torn_write",),
}

ROWS = [
    *(f"R{row}" for row in range(1, 16)),
    *(f"P{row}" for row in range(1, 29)),
    *(f"L{row}" for row in range(1, 12)),
    *(f"S{row}" for row in range(1, 4)),
]


def test_every_known_bug_has_mutant() -> None:
    assert list(KNOWN_BUGS) == ROWS
    mutant_names = {mutant.name for mutant in MUTANTS}
    assert all(KNOWN_BUGS.values())
    assert {name for row in KNOWN_BUGS.values() for name in row} <= mutant_names
    assert mutant_names >= engines.MODULE_MUTANTS | evidence.EVIDENCE


SCENARIO_KILLERS = {
    "votes_of_two_views_add_up": "pbft/votes_of_two_views_never_add",
    "prepared_request_lost_in_a_view_change": "pbft/leader_dies_alone_with_commit",
    "tip_by_view_alone": "pbft/short_view_must_not_hide_tip",
    "tip_by_height_first": "pbft/later_view_outranks_height",
    "guard_refuses_whatever_is_lower": "pbft/commit_after_next_prepare",
    "guard_not_consulted": "pbft/restart_between_two_votes",
    "quorum_of_2f_plus_1": "pbft/five_members",
    "prepare_for_a_child_of_another_parent": "pbft/child_of_another_parent",
    "view_change_omits_the_commit_certificate": "pbft/committed_but_unprepared",
    "time_test_on_carried_over_blocks": "pbft/late_by_fetching",
    "censoring_leader_stays": "pbft/full_but_unfair",
}
"""Mutants that a unit test kills, and that their golden scenario must also kill."""


@pytest.mark.parametrize("name", SCENARIO_KILLERS)
def test_golden_scenario_detects_its_mutant(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    [mutant] = [candidate for candidate in planted.MUTANTS if candidate.name == name]
    mutant.apply(monkeypatch)
    with pytest.raises(DETECTION_ERRORS):
        make_scenario_killer(SCENARIO_KILLERS[name])()
