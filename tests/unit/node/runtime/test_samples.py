"""Tests that the node periodically times a few signature checks, so that benchmarks can normalize
by the cost measured in the same run.
"""

from collections.abc import Sequence

import msgspec

from tallystick.network.wire.ids import BodyId, TxDigest
from tallystick.node.core.events import BodyVerdict, CheckedBody
from tallystick.node.runtime.signature_workers import (
    SAMPLE_EVERY,
    SAMPLED,
    SLICE,
    InlineVerifiers,
    thread_verifiers,
)
from tests.unit.network.wire.examples import sign_spend, spend_key, transfer

DIGEST = TxDigest(b"\x07" * 32)
SIGNED = msgspec.structs.replace(transfer(), witnesses=(sign_spend(spend_key(1), DIGEST),))


class Trusting:
    """A fake checker that accepts every transaction."""

    def check_all(self, raws: list[bytes], ids: Sequence[BodyId], /) -> list[BodyVerdict]:
        key = SIGNED.account + SIGNED.id
        return [
            CheckedBody(raw, SIGNED, body_id, DIGEST, key)
            for raw, body_id in zip(raws, ids, strict=True)
        ]


def bodies(count: int) -> tuple[list[bytes], list[BodyId]]:
    return [b"x"] * count, [BodyId(b"x")] * count


async def test_a_few_signatures_are_timed_now_and_then_however_small_the_requests() -> None:
    for verifiers in (InlineVerifiers(Trusting()), thread_verifiers(Trusting(), 1)):
        await verifiers.check(*bodies(SAMPLE_EVERY - SLICE))
        assert verifiers.counters.sampled_total == 0
        for _ in range(SLICE // SAMPLED):
            await verifiers.check(*bodies(SAMPLED))
        assert verifiers.counters.sampled_total == SAMPLED
        await verifiers.check(*bodies(SAMPLE_EVERY))
        assert verifiers.counters.sampled_total == 2 * SAMPLED
        assert 0 < verifiers.counters.sampled_cpu_seconds < 0.1
        await verifiers.close()


async def test_a_small_request_is_sampled_with_what_it_has() -> None:
    verifiers = InlineVerifiers(Trusting())
    for _ in range(SAMPLE_EVERY):
        await verifiers.check(*bodies(1))
    assert verifiers.counters.sampled_total == 1
