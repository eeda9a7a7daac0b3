"""Tests that the node periodically times a few signature checks, so that benchmarks can normalize
by the cost measured in the same run.
"""

from collections.abc import Sequence

import msgspec

from tallystick.network.wire.ids import BodyId, TxDigest
from tallystick.node.core.events import BodyVerdict, CheckedBody
from tallystick.node.runtime.signature_workers import (
    SAMPLE_EVERY,
    SAMPLE_SIZE,
    SLICE_SIZE,
    InlineVerifiers,
    create_thread_verifiers,
)
from tests.unit.network.wire.examples import sign_digest, spend_key, transfer

DIGEST = TxDigest(b"\x07" * 32)
SIGNED = msgspec.structs.replace(transfer(), witnesses=(sign_digest(spend_key(1), DIGEST),))


class AcceptingChecker:
    """A fake checker that accepts every transaction."""

    def check_all(self, raws: list[bytes], ids: Sequence[BodyId], /) -> list[BodyVerdict]:
        key = SIGNED.account + SIGNED.id
        return [
            CheckedBody(raw, SIGNED, body_id, DIGEST, key)
            for raw, body_id in zip(raws, ids, strict=True)
        ]


def make_bodies(count: int) -> tuple[list[bytes], list[BodyId]]:
    return [b"x"] * count, [BodyId(b"x")] * count


async def test_signature_checks_are_sampled_periodically() -> None:
    for verifiers in (
        InlineVerifiers(AcceptingChecker()),
        create_thread_verifiers(AcceptingChecker(), 1),
    ):
        await verifiers.check(*make_bodies(SAMPLE_EVERY - SLICE_SIZE))
        assert verifiers.counters.sampled_total == 0
        for _ in range(SLICE_SIZE // SAMPLE_SIZE):
            await verifiers.check(*make_bodies(SAMPLE_SIZE))
        assert verifiers.counters.sampled_total == SAMPLE_SIZE
        await verifiers.check(*make_bodies(SAMPLE_EVERY))
        assert verifiers.counters.sampled_total == 2 * SAMPLE_SIZE
        assert 0 < verifiers.counters.sampled_cpu_seconds < 0.1
        await verifiers.close()


async def test_small_request_yields_smaller_sample() -> None:
    verifiers = InlineVerifiers(AcceptingChecker())
    for _ in range(SAMPLE_EVERY):
        await verifiers.check(*make_bodies(1))
    assert verifiers.counters.sampled_total == 1
