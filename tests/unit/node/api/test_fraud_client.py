"""Tests for requesting fraud scores before ordering. However the service behaves, each payment is
submitted once and with limited delay.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from hashlib import sha256
from types import SimpleNamespace

import msgspec
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from msgspec.structs import replace
from prometheus_client import CollectorRegistry
from structlog.testing import capture_logs

from tallystick.network.proofs.governance_records import SCORES_OFF, ScoreRule
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.score_request import PATH, Question
from tallystick.network.wire.transactions import Attest, Payment, Subject, Witness
from tallystick.network.wire.transactions.codec import encode
from tallystick.node.api import fraud_client
from tallystick.node.api.assessment_rules import ScoredPayments
from tallystick.node.api.fraud_client import ScoredSubmitter
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import Wait
from tests.unit.contracts.ledger import checked
from tests.unit.contracts.test_scores import Scoring

ENVELOPE = {
    "chain": 7,
    "lane": 0,
    "account": b"a" * 20,
    "id": b"i" * 32,
    "valid_until_ms": 1,
    "payload_root": bytes(32),
}
SIGNED = {"witnesses": (Witness(1, b"\x02" * 33, b"s" * 64),)}
SCORE = Attest(**ENVELOPE, subject=int(Subject.SCORE), value=120, basis=bytes(32), **SIGNED)
STATEMENT = encode(SCORE)


def payment(asset: str = "USD") -> bytes:
    more = {"creditor": b"b" * 20, "asset": asset, "amount_minor": 5, "priority": 0}
    return encode(Payment(**ENVELOPE, **more, request=bytes(32), **SIGNED))


def rules(within_ms: int) -> SimpleNamespace:
    """Return fake rules under which the USD test payment requires a score."""
    return SimpleNamespace(
        wanted=lambda bodies, _: {each: within_ms for each in bodies if each == payment()},
        speaker=lambda: SCORE.account,
        assesses=lambda: False,
    )


class Node:
    """A fake node that records its submissions."""

    has_room = True

    def __init__(self) -> None:
        self.given: list[tuple[Sequence[bytes], int | None]] = []
        self.refuses_statements = False
        self.answer = Answer("final", b"")
        self.timeout_s = 0.0
        self.registry = CollectorRegistry()

    def counted(self, result: str) -> float | None:
        return self.registry.get_sample_value("tallystick_scores_total", {"result": result})

    async def submit(
        self, bodies: Sequence[bytes], wait: Wait, participant: int | None, timeout_s: float
    ) -> tuple[Answer, ...]:
        self.given.append((bodies, participant))
        if self.refuses_statements and participant is None:
            raise Refused(RejectReason.OVERLOADED)
        self.timeout_s = timeout_s
        return tuple(replace(self.answer, body_id=sha256(each).digest()) for each in bodies)


Handler = Callable[[web.Request], Awaitable[web.Response]]


async def submitted(
    handler: Handler, *bodies: bytes, node: Node | None = None, within_ms: int = 30_000
) -> list[tuple[Sequence[bytes], int | None]]:
    """Return the node's submissions in order. The default timeout is generous enough for a busy
    machine.
    """
    node = node or Node()
    app = web.Application()
    app.router.add_post(PATH, handler)
    async with TestServer(app) as server:
        asking = ScoredSubmitter(
            node, str(server.make_url("/")), rules(within_ms), lambda: 77, node.registry
        )
        try:
            answers = await asking.submit(bodies, Wait.FINAL, 2, 1.0)
        finally:
            await asking.close()
    assert len(answers) == len(bodies)
    return node.given


async def says(request: web.Request) -> web.Response:
    asked = msgspec.msgpack.decode(await request.read(), type=Question)
    assert asked.now_ms == 77
    return web.Response(body=msgspec.msgpack.encode([STATEMENT] * len(asked.payments)))


async def test_the_statement_is_ordered_before_the_payment() -> None:
    found = await submitted(says, payment(), node=(node := Node()))
    assert found == [([STATEMENT], None), ((payment(),), 2)]
    assert (node.counted("scored"), node.counted("missing")) == (1, 0)
    assert fraud_client.LEFT_MIN_S <= node.timeout_s < 1.0  # the client waits for both


async def test_payments_that_arrive_together_are_asked_about_together_and_one_who_leaves_harms_nobody() -> (
    None
):
    questions = []

    async def counts(request: web.Request) -> web.Response:
        questions.append(len(msgspec.msgpack.decode(await request.read(), type=Question).payments))
        return web.Response(body=msgspec.msgpack.encode([STATEMENT] * questions[-1]))

    node, app = Node(), web.Application()
    app.router.add_post(PATH, counts)
    every = SimpleNamespace(
        wanted=lambda bodies, _: dict.fromkeys(bodies, 60_000),
        speaker=lambda: SCORE.account,
        assesses=lambda: False,
    )
    async with TestServer(app) as server:
        asking = ScoredSubmitter(node, str(server.make_url("/")), every, lambda: 77, node.registry)
        bodies = [bytes([number]) for number in range(fraud_client.BATCH_MAX + 2)]
        leaves, *others = (
            asyncio.create_task(asking.submit([each], Wait.FINAL, 2, 1.0)) for each in bodies
        )
        await asyncio.sleep(0)
        leaves.cancel()
        await asyncio.gather(*others)
        await asking.submit([b"later"], Wait.FINAL, 2, 1.0)
        await asking.close()
    assert sorted(questions) == [1, 2, fraud_client.BATCH_MAX]
    assert sorted(given[0] for given, bank in node.given if bank) == sorted([*bodies[1:], b"later"])


async def test_nobody_is_asked_where_no_score_is_wanted() -> None:
    async def never(_: web.Request) -> web.Response:
        raise AssertionError

    assert await submitted(never, payment("EUR")) == [((payment("EUR"),), 2)]


def rules_of(at: Scoring) -> ScoredPayments:
    ledger = at.ledger

    def locate(account: bytes, id_: bytes) -> SimpleNamespace | None:
        taken = ledger.ids.get(account + id_)
        return taken and SimpleNamespace(digest=taken[1])

    def reader() -> SimpleNamespace:
        return SimpleNamespace(
            height=ledger.height,
            time_ms=ledger.time_ms,
            account=ledger.account,
            record=ledger.record,
            may_need_assessments=False,
            locate=locate,
        )

    return ScoredPayments(reader, lambda each: checked(each).digest)


def test_a_payment_waits_for_its_score_as_long_as_the_rule_for_its_payer_says() -> None:
    at = Scoring(ScoreRule(7_000, within_ms=20))
    ledger, alice, bob = at.ledger, at.town.alice, at.town.bob
    scored = encode(at.payment())
    other_asset = ledger.asks(alice, bob, 5, "alice", asset="EUR")
    other_tier = ledger.asks(ledger.root(2), bob, 5, "a")
    others = map(encode, (other_asset, other_tier, ledger.pays(alice, bob, 5, "alice")))
    bodies = scored, *others, payment(), b"", b"\x9c\x09", b"x"
    found = rules_of(at)
    assert found.wanted(bodies, None) == {scored: 20}
    assert found.speaker() == at.accounts["service"]
    for limit in (ScoreRule(7_000, within_ms=0).limit, SCORES_OFF):
        at.rules(limit)
        assert found.wanted(bodies, None) == {}


def test_no_score_is_asked_for_what_the_node_would_not_order() -> None:
    """Each score request affects the payer's next score, so an attacker could otherwise get the
    payer's next payment held.
    """
    at = Scoring()
    found, own, repeat = rules_of(at), at.payment(), at.payment()
    at.ledger.play(repeat)
    bank = at.ledger.account(own.account).participant
    late = replace(own, valid_until_ms=at.ledger.time_ms - 1)
    bodies = [*map(encode, (own, repeat, late, replace(own, **SIGNED), replace(own, witnesses=())))]
    assert list(found.wanted(bodies, bank)) == bodies[:1]
    assert found.wanted(bodies, bank + 1) == {}
    assert found.wanted([encode(replace(repeat, amount_minor=6))], bank)  # ids can be reused later


async def test_an_answer_that_comes_in_pieces_is_read_whole() -> None:
    async def pieces(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        await response.write(msgspec.msgpack.encode([STATEMENT, bytes(600_000)]))
        return response

    assert (await submitted(pieces, payment()))[0] == ([STATEMENT], None)


async def broken(_: web.Request) -> web.Response:
    return web.Response(status=500)


async def garbage(_: web.Request) -> web.Response:
    return web.Response(body=b"\xc1<html>")


async def other_things(_: web.Request) -> web.Response:
    return web.Response(body=msgspec.msgpack.encode({"score": 1}))


async def elsewhere(_: web.Request) -> web.Response:
    raise web.HTTPTemporaryRedirect("/elsewhere")


async def nothing(_: web.Request) -> web.Response:
    return web.Response(body=msgspec.msgpack.encode([]))


async def pays(_: web.Request) -> web.Response:
    return web.Response(body=msgspec.msgpack.encode([payment("EUR")]))


@pytest.mark.parametrize("service", [broken, garbage, other_things, elsewhere, nothing, pays])
async def test_a_service_that_fails_costs_the_payment_its_score_and_nothing_else(
    service: Handler,
) -> None:
    assert await submitted(service, payment(), node=(node := Node())) == [((payment(),), 2)]
    assert (node.counted("scored"), node.counted("missing")) == (0, 1)


@pytest.mark.parametrize(
    ("said", "answer", "why"),
    [
        (replace(SCORE, account=b"c" * 20), "final", "does not have the role `score`"),
        (replace(SCORE, subject=int(Subject.SCREENING)), "final", "is not a score"),
        (SCORE, "refused", "refused: WRONG_KEYS"),
        (SCORE, "received", "not ordered within 2 s"),
        (None, "final", "503: it reads the past"),
    ],
)
async def test_a_score_that_does_not_stand_on_the_ledger_is_missing_and_the_log_says_why(
    said: Attest | None, answer: str, why: str
) -> None:
    async def service(_: web.Request) -> web.Response:
        if said is None:
            return web.Response(status=503, text="it reads the past")
        return web.Response(body=msgspec.msgpack.encode([encode(said)]))

    node = Node()
    node.answer = Answer(answer, b"", RejectReason.WRONG_KEYS if answer == "refused" else None)
    with capture_logs() as lines:
        assert (await submitted(service, payment(), node=node))[-1] == ((payment(),), 2)
    assert (node.counted("scored"), node.counted("missing")) == (0, 1)
    assert [why in each["why"] for each in lines if each["event"] == "no scores"] == [True]


async def test_a_fault_of_any_kind_does_not_reach_the_payment(monkeypatch) -> None:
    def mistyped(*_: object, **__: object) -> None:
        # raised for a hostname with two consecutive dots
        raise UnicodeError("label empty or too long")

    monkeypatch.setattr("aiohttp.ClientSession.post", mistyped)
    assert await submitted(says, payment()) == [((payment(),), 2)]


async def test_a_node_that_does_not_take_the_statement_still_takes_the_payment() -> None:
    node = Node()
    node.refuses_statements = True
    assert (await submitted(says, payment(), node=node))[-1] == ((payment(),), 2)


async def test_a_service_says_no_more_than_it_was_asked() -> None:
    async def much(_: web.Request) -> web.Response:
        return web.Response(body=msgspec.msgpack.encode([STATEMENT] * 500))

    assert (await submitted(much, payment()))[0] == ([STATEMENT], None)


async def test_a_service_that_does_not_answer_is_left_after_a_moment() -> None:
    ended = asyncio.Event()

    async def asleep(_: web.Request) -> web.Response:
        await ended.wait()
        return web.Response()

    asked = asyncio.ensure_future(submitted(asleep, payment(), node=(node := Node()), within_ms=10))
    while not node.given:
        await asyncio.sleep(0)
    ended.set()
    assert await asked == [((payment(),), 2)]
