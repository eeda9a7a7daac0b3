"""Each old receipt takes milliseconds to build, but a request for thousands does not stop the node
from voting.
"""

import asyncio
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec
import pytest

from tallystick.network.proofs.receipts import Receipt
from tallystick.network.wire.transactions.codec import body_id
from tallystick.node.api.submission import MSGPACK, STATE_NUMBERS
from tallystick.node.core.effects import Answer
from tallystick.server import bounds
from tests.security.api_harness import OTHER, OWN, FakeLedger, NodeApiHarness, signed_transfer

BLOCKS = 20


class UncachedLedger(FakeLedger):
    """A ledger with one payment per block and no cached trees. Records whether the event loop ran
    between blocks.
    """

    yielded_before_read: tuple[bool, ...] = ()
    _loop_ran = True

    def is_block_cached(self, height: int, /) -> bool:
        return False

    def receipt(self, height: int, index: int, /) -> Receipt:
        self._record_read()
        return super().receipt(1, height - 1)

    def build_bundle(self, height: int, indexes: Sequence[int], /) -> bytes:
        self._record_read()
        return super().build_bundle(1, (height - 1,))

    def _record_read(self) -> None:
        self.yielded_before_read += (self._loop_ran,)
        self._loop_ran = False
        asyncio.get_running_loop().call_soon(self._mark_loop_ran)

    def _mark_loop_ran(self) -> None:
        self._loop_ran = True


@pytest.fixture
def validator(tmp_path: Path) -> Iterator[NodeApiHarness]:
    with NodeApiHarness(tmp_path) as harness:
        raws = [signed_transfer(OWN, OTHER, number) for number in range(BLOCKS)]
        harness.node.ledger = UncachedLedger(raws)
        harness.node.answers = {
            raw: Answer("final", body_id(raw), height=height)
            for height, raw in enumerate(raws, start=1)
        }
        yield harness


@pytest.mark.parametrize("kind", ["application/json", MSGPACK])
def test_event_loop_runs_between_uncached_receipts(validator: NodeApiHarness, kind: str) -> None:
    ledger, token = validator.node.ledger, validator.issuer.token("submit", 2)
    assert isinstance(ledger, UncachedLedger)
    if kind == MSGPACK:
        reply = validator.edge.post(msgspec.msgpack.encode((3, 100, ledger.raws)), token, kind)
    else:
        reply = validator.edge.submit(token, *ledger.raws, wait="final")
    assert reply.status == 200
    assert ledger.yielded_before_read == (True,) * BLOCKS


@pytest.mark.parametrize("kind", ["application/json", MSGPACK])
def test_receipt_bytes_per_response_are_limited(
    validator: NodeApiHarness, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After many validator set changes a receipt can reach 1 MB, and a request may ask for 2,000 of
    them.
    """
    raws, token = validator.node.ledger.raws, validator.issuer.token("submit", 2)

    def count_receipts() -> tuple[int, int]:
        """Return the number of final results and the number of receipts or bundles sent with
        them.
        """
        if kind == MSGPACK:
            reply = validator.edge.post(msgspec.msgpack.encode((3, 100, raws)), token, kind)
            rows, bundles = msgspec.msgpack.decode(reply.body)
            return sum(row[0] == STATE_NUMBERS["final"] for row in rows), len(bundles)
        results = validator.edge.submit(token, *raws, wait="final").document["results"]
        assert {result["state"] for result in results} <= {"final", "received"}
        finals = [result for result in results if result["state"] == "final"]
        return len(finals), sum(result["receipt"] is not None for result in results)

    assert count_receipts() == (BLOCKS, BLOCKS)
    monkeypatch.setattr(bounds, "RECEIPTS_BYTES_PER_ANSWER_MAX", 1)
    assert count_receipts() == (1, 1), "the last one may go beyond"
