"""Only the parts of a node's response that a quorum certificate covers are trusted."""

from functools import cache
from random import Random

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.block_range import BLOCK_RUN
from tallystick.network.wire.errors import Refused
from tallystick.services.books.sync.block_verifier import (
    BlockRangeVerifier,
    DivergentHistory,
    WrongNetwork,
)
from tests.books.ledgers import ALDER, Town, random_town, town_genesis
from tests.books.runs import given, runs_of


@cache
def town() -> Town:
    return random_town(3, blocks=5, payments=4, customers=3)


def checker(town: Town) -> BlockRangeVerifier:
    return BlockRangeVerifier(town.genesis, 0, town.blocks[0].header.parent_link)


def changed(data: bytes, **changes: object) -> bytes:
    return BLOCK_RUN.encode(replace(BLOCK_RUN.decode(data), **changes))


def test_a_run_that_the_members_signed_is_taken_as_it_is() -> None:
    taken = checker(town()).take(next(runs_of(town())))
    assert list(taken.blocks) == town().blocks


def test_runs_follow_on_each_other() -> None:
    alone = Town()
    alone.open(ALDER)
    follower = checker(alone)
    for _ in range(3):
        alone.seal()
        for data in runs_of(alone, follower.height + 1):
            follower.take(data)
        assert (follower.height, follower.link) == (alone.ledger.height, alone.ledger.link)


def test_any_changed_byte_of_a_run_is_refused() -> None:
    data, draw = next(runs_of(town())), Random(11)
    places = {*range(40), *range(len(data) - 400, len(data)), *draw.sample(range(len(data)), 300)}
    for place in places:
        spoiled = bytearray(data)
        spoiled[place] ^= 1 << draw.randrange(8)
        with pytest.raises(Refused):
            checker(town()).take(bytes(spoiled))


def test_after_a_refusal_the_true_run_is_still_taken() -> None:
    follower, data = checker(town()), next(runs_of(town()))
    with pytest.raises(Refused):
        follower.take(data[:-1])
    follower.take(data)
    assert follower.height == town().ledger.height


def test_a_certificate_of_too_few_members_proves_nothing() -> None:
    data = next(runs_of(town()))
    certificate = BLOCK_RUN.decode(data).certificate
    few = replace(certificate, votes=certificate.votes[:-1])
    with pytest.raises(Refused, match="quorum"):
        checker(town()).take(changed(data, certificate=few))


def test_a_payment_that_was_made_larger_is_found() -> None:
    data = next(runs_of(town()))
    run = BLOCK_RUN.decode(data)
    at = next(place for place, block in enumerate(run.blocks) if len(block.bodies) > 1)
    block = run.blocks[at]
    bodies = (block.bodies[1], *block.bodies[1:])
    blocks = (*run.blocks[:at], replace(block, bodies=bodies), *run.blocks[at + 1 :])
    with pytest.raises(Refused, match=f"transactions of block {at + 1}"):
        checker(town()).take(changed(data, blocks=blocks))


def test_a_gap_is_refused() -> None:
    with pytest.raises(Refused, match="expected block 1, got"):
        checker(town()).take(bytes(given(town(), 2).run))


def test_blocks_of_another_network_are_named_as_such() -> None:
    other = Town(replace(town_genesis(), name="another town"))
    other.seal()
    with pytest.raises(WrongNetwork, match="another network"):
        checker(town()).take(next(runs_of(other)))


def test_two_certified_blocks_at_one_height_are_told_from_a_lie() -> None:
    ours, theirs = Town(), Town()
    ours.seal(ours.opens(ALDER, 500))
    theirs.seal()
    theirs.seal()
    follower = checker(ours)
    follower.take(next(runs_of(ours)))
    with pytest.raises(DivergentHistory):
        follower.take(bytes(given(theirs, 2).run))
    proof = bytes(given(theirs, 1).run)
    assert follower.contradicts(proof)
    certificate = replace(BLOCK_RUN.decode(proof).certificate, view=7)
    assert not follower.contradicts(changed(proof, certificate=certificate))
    assert not follower.contradicts(next(runs_of(ours)))
