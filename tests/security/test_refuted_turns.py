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
from tallystick.node.api.submission import MSGPACK, STATES
from tallystick.node.core.effects import Answer
from tallystick.server import bounds
from tests.security.stage import OTHER, OWN, FakeLedger, Stage, transfer_of

BLOCKS = 20


class OldBlocks(FakeLedger):
    """A ledger with one payment per block and no cached trees. Records whether the event loop ran
    between blocks.
    """

    between: tuple[bool, ...] = ()
    _elsewhere = True

    def at_hand(self, height: int, /) -> bool:
        return False

    def receipt(self, height: int, index: int, /) -> Receipt:
        self._note()
        return super().receipt(1, height - 1)

    def bundle(self, height: int, indexes: Sequence[int], /) -> bytes:
        self._note()
        return super().bundle(1, (height - 1,))

    def _note(self) -> None:
        self.between += (self._elsewhere,)
        self._elsewhere = False
        asyncio.get_running_loop().call_soon(self._turn)

    def _turn(self) -> None:
        self._elsewhere = True


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Stage]:
    with Stage(tmp_path) as stage:
        raws = [transfer_of(OWN, OTHER, number) for number in range(BLOCKS)]
        stage.node.ledger = OldBlocks(raws)
        stage.node.answers = {
            raw: Answer("final", body_id(raw), height=height)
            for height, raw in enumerate(raws, start=1)
        }
        yield stage


@pytest.mark.parametrize("kind", ["application/json", MSGPACK])
def test_between_two_old_blocks_of_one_answer_the_node_gets_its_turn(
    member: Stage, kind: str
) -> None:
    ledger, token = member.node.ledger, member.issuer.token("submit", 2)
    assert isinstance(ledger, OldBlocks)
    if kind == MSGPACK:
        reply = member.edge.post(msgspec.msgpack.encode((3, 100, ledger.raws)), token, kind)
    else:
        reply = member.edge.submit(token, *ledger.raws, wait="final")
    assert reply.status == 200
    assert ledger.between == (True,) * BLOCKS


@pytest.mark.parametrize("kind", ["application/json", MSGPACK])
def test_receipts_of_one_answer_have_a_bound_in_bytes(
    member: Stage, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After many validator set changes a receipt can reach 1 MB, and a request may ask for 2,000 of
    them.
    """
    raws, token = member.node.ledger.raws, member.issuer.token("submit", 2)

    def receipts() -> tuple[int, int]:
        """Return the number of final results and the number of receipts or bundles sent with
        them.
        """
        if kind == MSGPACK:
            reply = member.edge.post(msgspec.msgpack.encode((3, 100, raws)), token, kind)
            rows, bundles = msgspec.msgpack.decode(reply.body)
            return sum(row[0] == STATES["final"] for row in rows), len(bundles)
        results = member.edge.submit(token, *raws, wait="final").document["results"]
        assert {each["state"] for each in results} <= {"final", "received"}
        finals = [each for each in results if each["state"] == "final"]
        return len(finals), sum(each["receipt"] is not None for each in results)

    assert receipts() == (BLOCKS, BLOCKS)
    monkeypatch.setattr(bounds, "RECEIPTS_BYTES_PER_ANSWER_MAX", 1)
    assert receipts() == (1, 1), "the last one may go beyond"
