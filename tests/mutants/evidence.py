"""Mutants for equivocation evidence, which accuse an honest validator.

They are registered in `planted`, and its rules apply.
"""

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from tallystick.consensus.accountability import equivocation_evidence as weighing
from tallystick.consensus.pbft import equivocation, normal_case
from tallystick.network.proofs import equivocation as evidence
from tallystick.network.proofs import equivocation_file, trust
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import Epoch, View
from tallystick.network.wire.vote_signing import Phase
from tests.mutants.killers import make_test_killer
from tests.mutants.planted import MUTANTS, mutant
from tests.unit.consensus.accountability import test_equivocation_evidence
from tests.unit.network.proofs import test_equivocation, test_equivocation_file

# -- evidence --------------------------------------------------------------------------------------


def _accept_signatures_at(
    patch: pytest.MonkeyPatch, get_variants: Callable[[Any], list[Any]]
) -> None:
    """Patch evidence verification to accept each signature at any of these positions, instead of
    only the claimed one.
    """

    def check_evidence(claim: Any, chain: int, lane: int, key: bytes, verify: Any) -> None:
        def verify_at_any_position(key: bytes, _: bytes, signature: bytes) -> bool:
            statement = claim.first if signature == claim.first.signature else claim.second
            return any(
                verify(key, evidence.encode_evidence_statement(variant, statement), signature)
                for variant in get_variants(claim)
            )

        original(claim, chain, lane, key, verify_at_any_position)

    original = evidence.check_evidence
    for module in (evidence, weighing):
        patch.setattr(module, "check_evidence", check_evidence)


@mutant(
    make_test_killer(
        test_equivocation_evidence.test_votes_in_different_views_or_phases_are_not_evidence
    ),
    make_test_killer(test_equivocation_file.test_honest_statements_never_form_valid_evidence),
)
def votes_of_two_views_convict(patch: pytest.MonkeyPatch) -> None:
    """Treat a vote for another block in a later view as a double vote, which accuses every
    validator after a view change (P11).
    """
    _accept_signatures_at(
        patch, lambda claim: [replace(claim, view=View(view)) for view in range(3)]
    )
    original = normal_case.on_vote

    def on_vote(state: Any, sender: Any, vote: Any) -> None:
        for (_, height, phase), ballots in list(state.ballots.items()):
            earlier = ballots.get(sender)
            if (height, phase) == (vote.height, Phase(vote.phase)) and earlier is not None:
                equivocation.report_double_vote(state, sender, earlier, vote)
        original(state, sender, vote)

    patch.setattr(normal_case, "on_vote", on_vote)


@mutant(make_test_killer(test_equivocation_file.test_honest_statements_never_form_valid_evidence))
def statements_of_two_epochs_convict(patch: pytest.MonkeyPatch) -> None:
    """Compare statements across epochs. Views restart in each epoch, so an honest validator appears
    to have left view 1 twice.
    """
    _accept_signatures_at(
        patch, lambda claim: [replace(claim, epoch=Epoch(epoch)) for epoch in range(2)]
    )


@mutant(make_test_killer(test_equivocation_file.test_honest_statements_never_form_valid_evidence))
def evidence_ignores_statement_kind(patch: pytest.MonkeyPatch) -> None:
    """Ignore the statement's kind, which accuses a validator that PREPAREs one block and COMMITs
    another in a later view.
    """
    _accept_signatures_at(
        patch, lambda claim: [replace(claim, kind=kind) for kind in evidence.Kind]
    )


@mutant(
    make_test_killer(test_equivocation_file.test_evidence_requires_chain_of_its_own_epoch, 1, 0),
    make_test_killer(test_equivocation_file.test_evidence_requires_chain_of_its_own_epoch, 0, 2),
)
def evidence_epoch_is_not_checked(patch: pytest.MonkeyPatch) -> None:
    """Skip the check that the validator set belongs to the evidence's epoch, which confuses past
    and present holders of a node id.
    """
    original = evidence.verify_evidence

    def verify_evidence(claim: Any, members: Any, *rest: Any) -> None:
        keys, engine = members.vote_keys, members.engine
        original(claim, MemberSet(claim.epoch, keys, engine), *rest)

    patch.setattr(equivocation_file, "verify_evidence", verify_evidence)


@mutant(make_test_killer(test_equivocation_file.test_forged_epoch_chain_cannot_frame_validator))
def validator_set_changes_are_not_verified(patch: pytest.MonkeyPatch) -> None:
    """Follow validator set changes without verifying their certificates, so that an attacker can
    put their own key under an honest id.
    """
    patch.setattr(trust.Trust, "check_quorum_signatures", lambda *_: "")


@mutant(
    make_test_killer(
        test_equivocation_evidence.test_forged_second_vote_is_logged_but_produces_no_evidence
    ),
    make_test_killer(test_equivocation_evidence.test_forged_second_proposal_is_not_evidence),
)
def evidence_is_kept_unchecked(patch: pytest.MonkeyPatch) -> None:
    """Accept any two differing statements as evidence, so that one forged message convicts a
    validator (P11).
    """
    patch.setattr(weighing, "check_evidence", lambda *_: None)


def _skip_signature_check(patch: pytest.MonkeyPatch, index: int) -> None:
    original = evidence.check_evidence

    def check_evidence(claim: Any, chain: int, lane: int, key: bytes, verify: Any) -> None:
        unchecked = (claim.first, claim.second)[index]

        def verify_leniently(key: bytes, message: bytes, signature: bytes) -> bool:
            return signature == unchecked.signature or bool(verify(key, message, signature))

        original(claim, chain, lane, key, verify_leniently)

    patch.setattr(evidence, "check_evidence", check_evidence)


@mutant(
    make_test_killer(
        test_equivocation.test_evidence_with_any_changed_byte_fails, test_equivocation.COMMITS
    ),
    make_test_killer(test_equivocation_file.test_honest_statements_never_form_valid_evidence),
)
def first_signature_is_not_checked(patch: pytest.MonkeyPatch) -> None:
    """Skip the first signature check, so that one forged and one genuine vote pass as evidence."""
    _skip_signature_check(patch, 0)


@mutant(
    make_test_killer(
        test_equivocation.test_evidence_with_any_changed_byte_fails, test_equivocation.CHANGES
    )
)
def second_signature_is_not_checked(patch: pytest.MonkeyPatch) -> None:
    """Skip the second signature check, so that one genuine and one forged vote pass as evidence."""
    _skip_signature_check(patch, 1)


@mutant(
    make_test_killer(
        test_equivocation.test_evidence_with_changed_field_fails,
        {"second": test_equivocation.COMMITS.first},
    )
)
def identical_statements_count_as_evidence(patch: pytest.MonkeyPatch) -> None:
    """Skip the check that the two statements differ, which accuses any validator whose vote is seen
    twice.
    """
    original = evidence.check_evidence

    def check_evidence(claim: Any, *rest: Any) -> None:
        try:
            original(claim, *rest)
        except Refused as refusal:
            if "are identical" not in refusal.detail:
                raise

    patch.setattr(evidence, "check_evidence", check_evidence)


EVIDENCE = {each.name for each in MUTANTS if each.apply.__module__ == __name__}
"""The names of this module's mutants."""
