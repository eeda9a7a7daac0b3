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
from tests.books.block_ranges import build_range_response, iter_encoded_ranges
from tests.books.ledgers import ALDER, FakeLedger, build_random_ledger, make_test_genesis


@cache
def shared_ledger() -> FakeLedger:
    return build_random_ledger(3, blocks=5, payments=4, customer_count=3)


def build_verifier(fake_ledger: FakeLedger) -> BlockRangeVerifier:
    return BlockRangeVerifier(fake_ledger.genesis, 0, fake_ledger.blocks[0].header.parent_link)


def modify_range(data: bytes, **changes: object) -> bytes:
    return BLOCK_RUN.encode(replace(BLOCK_RUN.decode(data), **changes))


def test_certified_range_is_accepted_unchanged() -> None:
    verified = build_verifier(shared_ledger()).verify_next_range(
        next(iter_encoded_ranges(shared_ledger()))
    )
    assert list(verified.blocks) == shared_ledger().blocks


def test_consecutive_ranges_are_accepted() -> None:
    network = FakeLedger()
    network.open(ALDER)
    verifier = build_verifier(network)
    for _ in range(3):
        network.seal()
        for data in iter_encoded_ranges(network, verifier.height + 1):
            verifier.verify_next_range(data)
        assert (verifier.height, verifier.link) == (network.ledger.height, network.ledger.link)


def test_range_with_flipped_bit_is_refused() -> None:
    data, rng = next(iter_encoded_ranges(shared_ledger())), Random(11)
    offsets = {*range(40), *range(len(data) - 400, len(data)), *rng.sample(range(len(data)), 300)}
    for offset in offsets:
        corrupted = bytearray(data)
        corrupted[offset] ^= 1 << rng.randrange(8)
        with pytest.raises(Refused):
            build_verifier(shared_ledger()).verify_next_range(bytes(corrupted))


def test_valid_range_is_accepted_after_refusal() -> None:
    verifier, data = build_verifier(shared_ledger()), next(iter_encoded_ranges(shared_ledger()))
    with pytest.raises(Refused):
        verifier.verify_next_range(data[:-1])
    verifier.verify_next_range(data)
    assert verifier.height == shared_ledger().ledger.height


def test_certificate_below_quorum_is_refused() -> None:
    data = next(iter_encoded_ranges(shared_ledger()))
    certificate = BLOCK_RUN.decode(data).certificate
    short_certificate = replace(certificate, votes=certificate.votes[:-1])
    with pytest.raises(Refused, match="quorum"):
        build_verifier(shared_ledger()).verify_next_range(
            modify_range(data, certificate=short_certificate)
        )


def test_replaced_transaction_is_detected() -> None:
    data = next(iter_encoded_ranges(shared_ledger()))
    run = BLOCK_RUN.decode(data)
    block_index = next(index for index, block in enumerate(run.blocks) if len(block.bodies) > 1)
    block = run.blocks[block_index]
    bodies = (block.bodies[1], *block.bodies[1:])
    blocks = (
        *run.blocks[:block_index],
        replace(block, bodies=bodies),
        *run.blocks[block_index + 1 :],
    )
    with pytest.raises(Refused, match=f"transactions of block {block_index + 1}"):
        build_verifier(shared_ledger()).verify_next_range(modify_range(data, blocks=blocks))


def test_height_gap_is_refused() -> None:
    with pytest.raises(Refused, match="expected block 1, got"):
        build_verifier(shared_ledger()).verify_next_range(
            bytes(build_range_response(shared_ledger(), 2).run)
        )


def test_blocks_of_other_network_raise_wrong_network_error() -> None:
    other = FakeLedger(replace(make_test_genesis(), name="another town"))
    other.seal()
    with pytest.raises(WrongNetwork, match="another network"):
        build_verifier(shared_ledger()).verify_next_range(next(iter_encoded_ranges(other)))


def test_certified_fork_is_distinguished_from_forgery() -> None:
    main_chain, fork = FakeLedger(), FakeLedger()
    main_chain.seal(main_chain.make_open_account(ALDER, 500))
    fork.seal()
    fork.seal()
    verifier = build_verifier(main_chain)
    verifier.verify_next_range(next(iter_encoded_ranges(main_chain)))
    with pytest.raises(DivergentHistory):
        verifier.verify_next_range(bytes(build_range_response(fork, fork.ledger.height).run))
    proof = bytes(build_range_response(fork, verifier.height).run)
    assert verifier.is_conflicting_range(proof)
    certificate = replace(BLOCK_RUN.decode(proof).certificate, view=7)
    assert not verifier.is_conflicting_range(modify_range(proof, certificate=certificate))
    assert not verifier.is_conflicting_range(next(iter_encoded_ranges(main_chain, verifier.height)))
