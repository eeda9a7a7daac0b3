"""Mutants for equivocation evidence and censorship detection. They accuse an honest validator, or
break the censorship bound.

They are registered in `planted`, and its rules apply.
"""

from collections.abc import Callable, Mapping
from typing import Any

import pytest
from msgspec.structs import replace

from tallystick.consensus.accountability import equivocation_evidence as weighing
from tallystick.consensus.pbft import equivocation, normal_case
from tallystick.network.proofs import equivocation as evidence
from tallystick.network.proofs import equivocation_file, verifier
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import Epoch, View
from tallystick.network.wire.vote_signing import Phase
from tallystick.node.core.proposals import censorship_detection
from tests.mutants.killers import play
from tests.mutants.planted import MUTANTS, mutant
from tests.unit.consensus.accountability import test_equivocation_evidence
from tests.unit.network.proofs import test_equivocation, test_equivocation_file
from tests.unit.node.core.proposals import test_censorship_detection

# -- evidence --------------------------------------------------------------------------------------


def _of_any(patch: pytest.MonkeyPatch, places: Callable[[Any], list[Any]]) -> None:
    """Patch evidence verification to accept each signature at any of these positions, instead of
    only the claimed one.
    """

    def check_evidence(found: Any, chain: int, lane: int, key: bytes, genuine: Any) -> None:
        def anywhere(key: bytes, _: bytes, signature: bytes) -> bool:
            said = found.first if signature == found.first.signature else found.second
            return any(
                genuine(key, evidence.signed_bytes(place, said), signature)
                for place in places(found)
            )

        honest(found, chain, lane, key, anywhere)

    honest = evidence.check_evidence
    for module in (evidence, weighing):
        patch.setattr(module, "check_evidence", check_evidence)


@mutant(
    play(test_equivocation_evidence.test_votes_of_two_views_or_two_phases_convict_nobody),
    play(test_equivocation_file.test_no_two_statements_of_an_honest_member_convict_it_whatever_place_is_claimed),
)  # fmt: skip
def votes_of_two_views_convict(patch: pytest.MonkeyPatch) -> None:
    """Treat a vote for another block in a later view as a double vote, which accuses every
    validator after a view change (P11).
    """
    _of_any(patch, lambda found: [replace(found, view=View(view)) for view in range(3)])
    honest = normal_case.on_vote

    def on_vote(at: Any, sender: Any, vote: Any) -> None:
        for (_, height, phase), ballots in list(at.ballots.items()):
            earlier = ballots.get(sender)
            if (height, phase) == (vote.height, Phase(vote.phase)) and earlier is not None:
                equivocation.report_double_vote(at, sender, earlier, vote)
        honest(at, sender, vote)

    patch.setattr(normal_case, "on_vote", on_vote)


@mutant(play(test_equivocation_file.test_no_two_statements_of_an_honest_member_convict_it_whatever_place_is_claimed))  # fmt: skip
def statements_of_two_epochs_convict(patch: pytest.MonkeyPatch) -> None:
    """Compare statements across epochs. Views restart in each epoch, so an honest validator appears
    to have left view 1 twice.
    """
    _of_any(patch, lambda found: [replace(found, epoch=Epoch(epoch)) for epoch in range(2)])


@mutant(play(test_equivocation_file.test_no_two_statements_of_an_honest_member_convict_it_whatever_place_is_claimed))  # fmt: skip
def prepare_and_commit_exclude_each_other(patch: pytest.MonkeyPatch) -> None:
    """Ignore the statement's kind, which accuses a validator that PREPAREs one block and COMMITs
    another in a later view.
    """
    _of_any(patch, lambda found: [replace(found, kind=kind) for kind in evidence.Kind])


@mutant(
    play(test_equivocation_file.test_the_chain_of_another_epoch_convicts_nobody, 1, 0),
    play(test_equivocation_file.test_the_chain_of_another_epoch_convicts_nobody, 0, 2),
)
def any_epochs_members_will_do(patch: pytest.MonkeyPatch) -> None:
    """Skip the check that the validator set belongs to the evidence's epoch, which confuses past
    and present holders of a node id.
    """
    honest = evidence.verify_evidence

    def verify_evidence(found: Any, members: Any, *rest: Any) -> None:
        keys, engine = members.vote_keys, members.engine
        honest(found, MemberSet(found.epoch, keys, engine), *rest)

    patch.setattr(equivocation_file, "verify_evidence", verify_evidence)


@mutant(play(test_equivocation_file.test_a_chain_that_no_quorum_signed_convicts_nobody))
def members_chain_taken_on_faith(patch: pytest.MonkeyPatch) -> None:
    """Follow validator set changes without verifying their certificates, so that an attacker can
    put their own key under an honest id.
    """
    patch.setattr(verifier.Verifier, "_signed", lambda *_: "")


@mutant(
    play(
        test_equivocation_evidence.test_a_forged_second_vote_convicts_nobody_and_is_held_against_its_sender
    ),
    play(
        test_equivocation_evidence.test_a_second_proposal_that_the_leader_did_not_sign_convicts_nobody
    ),
)
def evidence_is_kept_unchecked(patch: pytest.MonkeyPatch) -> None:
    """Accept any two differing statements as evidence, so that one forged message convicts a
    validator (P11).
    """
    patch.setattr(weighing, "check_evidence", lambda *_: None)


def _file_unchecked(patch: pytest.MonkeyPatch, which: int) -> None:
    honest = evidence.check_evidence

    def check_evidence(found: Any, chain: int, lane: int, key: bytes, genuine: Any) -> None:
        unchecked = (found.first, found.second)[which]

        def lenient(key: bytes, message: bytes, signature: bytes) -> bool:
            return signature == unchecked.signature or bool(genuine(key, message, signature))

        honest(found, chain, lane, key, lenient)

    patch.setattr(evidence, "check_evidence", check_evidence)


@mutant(
    play(test_equivocation.test_no_changed_byte_convicts, test_equivocation.COMMITS),
    play(test_equivocation_file.test_no_two_statements_of_an_honest_member_convict_it_whatever_place_is_claimed),
)  # fmt: skip
def first_signature_is_not_checked(patch: pytest.MonkeyPatch) -> None:
    """Skip the first signature check, so that one forged and one genuine vote pass as evidence."""
    _file_unchecked(patch, 0)


@mutant(play(test_equivocation.test_no_changed_byte_convicts, test_equivocation.CHANGES))
def second_signature_is_not_checked(patch: pytest.MonkeyPatch) -> None:
    """Skip the second signature check, so that one genuine and one forged vote pass as evidence."""
    _file_unchecked(patch, 1)


@mutant(play(test_equivocation.test_what_was_not_signed_convicts_nobody, {"second": test_equivocation.COMMITS.first}))  # fmt: skip
def one_statement_twice_convicts(patch: pytest.MonkeyPatch) -> None:
    """Skip the check that the two statements differ, which accuses any validator whose vote is seen
    twice.
    """
    honest = evidence.check_evidence

    def check_evidence(found: Any, *rest: Any) -> None:
        try:
            honest(found, *rest)
        except Refused as refused:
            if "are identical" not in refused.detail:
                raise

    patch.setattr(evidence, "check_evidence", check_evidence)


# -- the censorship bound --------------------------------------------------------------------------

Count = Callable[[censorship_detection.Fairness, Mapping[int, int]], int | None]


def _counting(patch: pytest.MonkeyPatch, wrap: Callable[[Count, Any, Any], int | None]) -> None:
    honest: Any = censorship_detection.Fairness.count
    patch.setattr(
        censorship_detection.Fairness, "count", lambda at, served: wrap(honest, at, served)
    )


@mutant(
    play(test_censorship_detection.test_service_pays_what_is_owed_and_the_next_in_line_begins_anew)
)
def service_pays_nothing(patch: pytest.MonkeyPatch) -> None:
    """Never reset a bank's count of unfair blocks, so that an honest leader is replaced after 16 in
    total (P28).
    """

    def count(honest: Count, at: Any, served: Any) -> int | None:
        before = {bank: tracked.unfair for bank, tracked in at._banks.items()}
        said = honest(at, served)
        for bank, tracked in at._banks.items():
            if tracked.unfair < before.get(bank, 0):
                tracked.unfair = before[bank]
        return said

    _counting(patch, count)


@mutant(play(test_censorship_detection.test_another_view_begins_with_a_clean_sheet))
def next_leader_inherits_the_count(patch: pytest.MonkeyPatch) -> None:
    """Keep the count of unfair blocks across views, so that a censor's successor is replaced
    immediately (P28).
    """

    def view_entered(at: censorship_detection.Fairness) -> None:
        at._marks = ()

    patch.setattr(censorship_detection.Fairness, "view_entered", view_entered)


@mutant(
    play(test_censorship_detection.test_so_many_blocks_without_the_bank_and_no_fewer),
    play(
        test_censorship_detection.test_a_leader_that_never_serves_one_bank_is_left_and_the_next_one_serves_it
    ),
)
def payments_of_the_leaders_own_bank_are_service(patch: pytest.MonkeyPatch) -> None:
    """Count any non-empty block as fair to all banks, so that a censor stays leader by including
    its own payments (P28).
    """

    def count(honest: Count, at: Any, served: Any) -> int | None:
        return honest(at, dict.fromkeys(at.pool.heads(), 0) if served else served)

    _counting(patch, count)


@mutant(play(test_censorship_detection.test_a_bank_that_is_served_with_what_came_before_waits_on_and_with_what_came_later_is_passed_over))  # fmt: skip
def later_payments_of_the_bank_are_service(patch: pytest.MonkeyPatch) -> None:
    """Count a bank's later payments as service, so that its oldest payment can wait forever
    (P28).
    """
    _counting(patch, lambda honest, at, served: honest(at, dict.fromkeys(served, 0)))


@mutant(play(test_censorship_detection.test_a_deadline_that_passes_does_not_pay_what_is_owed))
def lapsed_payments_are_service(patch: pytest.MonkeyPatch) -> None:
    """Reset the count when a payment expires, so that a censor only has to wait for the deadline
    (P28).
    """

    def count(honest: Count, at: Any, served: Any) -> int | None:
        for bank, (oldest, _) in at.pool.heads().items():
            if bank in at._banks and at._banks[bank].oldest != oldest:
                del at._banks[bank]
        return honest(at, served)

    _counting(patch, count)


@mutant(play(test_censorship_detection.test_so_many_blocks_without_the_bank_and_no_fewer))
def left_one_block_too_late(patch: pytest.MonkeyPatch) -> None:
    """Replace a censoring leader after 17 unfair blocks instead of 16 (P28)."""
    patch.setattr(
        censorship_detection, "UNFAIR_BLOCKS_MAX", censorship_detection.UNFAIR_BLOCKS_MAX + 1
    )


@mutant(play(test_censorship_detection.test_so_many_blocks_without_the_bank_and_no_fewer))
def left_one_block_too_early(patch: pytest.MonkeyPatch) -> None:
    """Replace a leader after 15 unfair blocks instead of 16, which can count blocks already in
    flight when it learned of the payment (P28).
    """
    patch.setattr(
        censorship_detection, "UNFAIR_BLOCKS_MAX", censorship_detection.UNFAIR_BLOCKS_MAX - 1
    )


ACCUSERS = {each.name for each in MUTANTS if each.plant.__module__ == __name__}
"""The names of this module's mutants."""
