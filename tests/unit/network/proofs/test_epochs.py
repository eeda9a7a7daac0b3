"""Tests for the chain of validator sets in a receipt, in which each epoch is certified by the
previous one.
"""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.receipts import BlockProof, EpochStep
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import NO_CHANGE, Result
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.membership import (
    EpochMembers,
    find_member_count_error,
)
from tests.unit.network.proofs.epoch_steps import (
    EMPTY,
    FIRST,
    SECOND,
    make_certificate,
    make_epoch_step,
    make_header,
    make_member,
    make_members,
)
from tests.unit.network.proofs.evidence import GENESIS

PLAIN_RESULT = Result(bytes(32), EMPTY)


def make_block_proof(
    epoch: int, height: int, signers: tuple[int, ...], *steps: EpochStep
) -> BlockProof:
    block_header = make_header(epoch, height)
    return BlockProof(
        block_header,
        PLAIN_RESULT,
        make_certificate(block_header, PLAIN_RESULT, *signers),
        None,
        steps,
    )


THIRD_EPOCH_PROOF = make_block_proof(2, 9, (0, 4, 9), FIRST, SECOND)


def get_verification_error(block: BlockProof) -> str:
    verdict = Verifier(GENESIS).block(block)
    assert not verdict.ok
    assert verdict.failed is not None
    return verdict.failed.sentence


def test_block_verifies_through_two_epoch_changes() -> None:
    verifier = Verifier(GENESIS)
    verdict = verifier.block(THIRD_EPOCH_PROOF)
    assert verdict.ok, verdict.failed
    assert (
        verdict.checks[1].sentence
        == "2 certified changes lead from genesis to the validator set of epoch 2"
    )
    # One verifier can check blocks from any epoch, in any order.
    for epoch, height, signers, steps in (
        (0, 3, (0, 1, 3), ()),
        (2, 11, (0, 1, 9), (FIRST, SECOND)),
        (1, 6, (0, 1, 9), (FIRST,)),
    ):
        assert verifier.block(make_block_proof(epoch, height, signers, *steps)).ok
    assert verifier.block(THIRD_EPOCH_PROOF).ok


def test_votes_from_other_epoch_are_rejected() -> None:
    assert (
        get_verification_error(make_block_proof(2, 9, (0, 2, 9), FIRST, SECOND))
        == "signer 2 is not a member"
    )
    assert (
        get_verification_error(make_block_proof(1, 6, (0, 1, 3), FIRST))
        == "signer 3 is not a member"
    )
    step_signed_by_spare = make_epoch_step(0, 5, make_members(1, 0, 1, 2, 9), 0, 1, 9)
    assert (
        get_verification_error(make_block_proof(1, 6, (0, 1, 9), step_signed_by_spare))
        == "signer 9 is not a member"
    )
    block_header = make_header(1, 6)
    old_certificate = make_certificate(block_header, PLAIN_RESULT, 0, 1, 2, epoch=0)
    assert get_verification_error(
        BlockProof(block_header, PLAIN_RESULT, old_certificate, None, (FIRST,))
    ).endswith("another epoch")


@pytest.mark.parametrize(
    ("spoil", "why"),
    [
        (lambda a, b: (b,), "the members of epoch 1 are unknown"),
        (lambda a, b: (a,), "the members of epoch 2 are unknown"),
        (lambda a, b: (b, a), "the members of epoch 1 are unknown"),
        (lambda a, b: (a, a), "the members of epoch 0 are unknown"),
        (lambda a, b: (a, b, b), "the members of epoch 1 are unknown"),
        (
            lambda a, b: (a, make_epoch_step(1, 5, b.members, 0, 2, 9)),
            "the last block of epoch 1 is not after the end of the previous epoch",
        ),
        (lambda a, b: (a, make_epoch_step(1, 8, b.members, 0, 2)), "fewer votes than a quorum"),
        (
            lambda a, b: (a, replace(b, members=make_members(2, 0, 1, 9, 5))),
            "the block that closes epoch 1 names other members",
        ),
        (
            lambda a, b: (a, replace(b, result=replace(b.result, next_epoch=NO_CHANGE))),
            "the block that closes epoch 1 names other members",
        ),
        (
            lambda a, b: (a, make_epoch_step(1, 8, make_members(3, 0, 1, 9, 4), 0, 2, 9)),
            "the block that closes epoch 1 names other members",
        ),
        (
            lambda a, b: (a, replace(b, certificate=a.certificate)),
            "the certificate is about another link",
        ),
    ],
)
def test_tampered_epoch_chain_is_rejected(
    spoil: Callable[[EpochStep, EpochStep], tuple[EpochStep, ...]], why: str
) -> None:
    verifier = Verifier(GENESIS)
    tampered = replace(THIRD_EPOCH_PROOF, epochs=spoil(FIRST, SECOND))
    assert get_verification_error(tampered) == why
    # A failed verification is not cached as a success.
    assert not verifier.block(tampered).ok
    assert not verifier.block(replace(THIRD_EPOCH_PROOF, epochs=())).ok
    assert verifier.block(make_block_proof(0, 3, (0, 1, 3))).ok


def test_block_older_than_its_epoch_is_rejected() -> None:
    assert (
        get_verification_error(make_block_proof(1, 5, (0, 1, 9), FIRST))
        == "the block is older than its epoch"
    )


def test_epoch_changes_per_proof_are_limited() -> None:
    max_steps = (FIRST,) * bounds.EPOCHS_PROVEN_MAX
    assert "unknown" in get_verification_error(replace(THIRD_EPOCH_PROOF, epochs=max_steps))
    error = get_verification_error(replace(THIRD_EPOCH_PROOF, epochs=(*max_steps, FIRST)))
    assert "length <= 64" in error


def test_duplicate_validator_id_or_key_is_rejected() -> None:
    with pytest.raises(Refused, match="share an id"):
        MemberSet.of(EpochMembers(1, (make_member(1), make_member(1))), "pbft")
    with pytest.raises(Refused, match="share a vote key"):
        MemberSet.of(
            EpochMembers(1, (make_member(1), replace(make_member(1), id=NodeId(2)))), "pbft"
        )


@pytest.mark.parametrize(
    ("engine", "count", "good"),
    [("pbft", n, n == 1 or 4 <= n <= 64) for n in (0, 1, 2, 3, 4, 5, 64, 65)]
    + [("raft", n, 1 <= n <= 64) for n in (0, 1, 2, 64, 65)],
)
def test_validator_count_limits_depend_on_engine(engine: str, count: int, good: bool) -> None:
    assert (find_member_count_error(engine, count) is None) is good
