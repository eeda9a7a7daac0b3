"""Tests for requesting fraud scores before ordering. However the service behaves, each payment is
submitted once and with limited delay.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from types import SimpleNamespace

import msgspec
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from msgspec.structs import replace
from structlog.testing import capture_logs

from tallystick.network.proofs.governance_records import (
    ROLE,
    SCORES_OFF,
    RoleRecord,
    ScoreRule,
    role_key,
)
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.score_request import PATH, Question
from tallystick.network.wire.transactions import Attest, Payment, Subject
from tallystick.network.wire.transactions.codec import encode
from tallystick.node.api import fraud_client
from tallystick.node.api.assessment_rules import AssessmentNeed, LedgerAssessmentRules
from tallystick.node.api.scored_submitter import REMAINING_TIMEOUT_MIN_S, ScoredSubmitter
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import Wait
from tests.unit.contracts.scoring_harness import ScoringHarness
from tests.unit.node.api.scoring_node import (
    ENVELOPE,
    SCORE,
    SIGNED,
    FakeNode,
    find_waits,
    make_scoring_rules,
)

STATEMENT = encode(SCORE)


def make_payment(asset: str = "USD") -> bytes:
    fields = {"creditor": b"b" * 20, "asset": asset, "amount_minor": 5, "priority": 0}
    return encode(Payment(**ENVELOPE, **fields, request=bytes(32), **SIGNED))


def make_fake_rules(within_ms: int, is_wanted=lambda body: body == make_payment()):
    """Return rules under which the USD test payment requires a score from the account of SCORE."""
    role = ROLE.encode(RoleRecord(1, SCORE.account, 0, 1, SCORE.account, SCORE.id))
    reader = SimpleNamespace(record=lambda key: role if key == role_key("score") else None)
    rules = LedgerAssessmentRules(lambda: reader, lambda _: SCORE.id)
    need = AssessmentNeed(SCORE.id, within_ms, services=frozenset([SCORE.account]))
    rules.find_needs = lambda bodies, _: dict.fromkeys(filter(is_wanted, bodies), need)
    return rules


Handler = Callable[[web.Request], Awaitable[web.Response]]


async def submit_with_service(
    handler: Handler, *bodies: bytes, node: FakeNode | None = None, within_ms: int = 30_000
) -> list[tuple[Sequence[bytes], int | None]]:
    """Return the node's submissions in order. The default timeout is generous enough for a busy
    machine.
    """
    node = node or FakeNode()
    app = web.Application()
    app.router.add_post(PATH, handler)
    async with TestServer(app) as server:
        submitter = ScoredSubmitter(
            node, str(server.make_url("/")), make_fake_rules(within_ms), lambda: 77, node.registry
        )
        try:
            answers = await submitter.submit(bodies, Wait.FINAL, 2, 1.0)
        finally:
            await submitter.close()
    assert len(answers) == len(bodies)
    return node.submissions


async def serve_scores(request: web.Request) -> web.Response:
    query = msgspec.msgpack.decode(await request.read(), type=Question)
    assert query.now_ms == 77
    return web.Response(body=msgspec.msgpack.encode([STATEMENT] * len(query.payments)))


async def test_attestation_is_ordered_before_payment() -> None:
    submissions = await submit_with_service(serve_scores, make_payment(), node=(node := FakeNode()))
    assert submissions == [([STATEMENT], None), ((make_payment(),), 2)]
    assert (node.score_count("scored"), node.score_count("missing")) == (1, 0)
    assert REMAINING_TIMEOUT_MIN_S <= node.timeout_s < 1.0  # the client waits for both


async def test_concurrent_payments_are_batched_despite_cancellation() -> None:
    batch_sizes = []

    async def record_batch(request: web.Request) -> web.Response:
        batch_sizes.append(
            len(msgspec.msgpack.decode(await request.read(), type=Question).payments)
        )
        return web.Response(body=msgspec.msgpack.encode([STATEMENT] * batch_sizes[-1]))

    node, app = FakeNode(), web.Application()
    app.router.add_post(PATH, record_batch)
    score_all_rules = make_fake_rules(60_000, is_wanted=bool)
    async with TestServer(app) as server:
        submitter = ScoredSubmitter(
            node, str(server.make_url("/")), score_all_rules, lambda: 77, node.registry
        )
        bodies = [bytes([number]) for number in range(fraud_client.BATCH_MAX + 2)]
        *others, cancelled = (
            asyncio.create_task(submitter.submit([body], Wait.FINAL, 2, 1.0)) for body in bodies
        )
        await asyncio.sleep(0)
        cancelled.cancel()
        await asyncio.gather(*others)
        await submitter.submit([b"later"], Wait.FINAL, 2, 1.0)
        await submitter.close()
    assert sorted(batch_sizes) == [1, 1, fraud_client.BATCH_MAX]  # without the cancelled one
    assert sorted(batch[0] for batch, bank in node.submissions if bank) == sorted(
        [*bodies[:-1], b"later"]
    )


async def test_service_is_not_called_without_score_rule() -> None:
    async def fail_if_called(_: web.Request) -> web.Response:
        raise AssertionError

    assert await submit_with_service(fail_if_called, make_payment("EUR")) == [
        ((make_payment("EUR"),), 2)
    ]


def test_score_timeout_is_taken_from_payers_rule() -> None:
    scoring = ScoringHarness(ScoreRule(7_000, within_ms=20))
    ledger, alice, bob = scoring.ledger, scoring.fake_ledger.alice, scoring.fake_ledger.bob
    scored = encode(scoring.payment())
    other_asset = ledger.asks(alice, bob, 5, "alice", asset="EUR")
    other_tier = ledger.asks(ledger.root(2), bob, 5, "a")
    others = map(encode, (other_asset, other_tier, ledger.pays(alice, bob, 5, "alice")))
    bodies = scored, *others, make_payment(), b"", b"\x9c\x09", b"x"
    score_rules = make_scoring_rules(scoring)
    assert find_waits(score_rules, bodies, None) == {scored: 20}
    assert score_rules.find_needs(bodies, None)[scored].services == {scoring.accounts["service"]}
    for limit in (ScoreRule(7_000, within_ms=0).limit, SCORES_OFF):
        scoring.set_score_rule(limit)
        assert find_waits(score_rules, bodies, None) == {}


def test_payment_that_cannot_be_ordered_is_not_scored() -> None:
    """Each score request affects the payer's next score, so an attacker could otherwise get the
    payer's next payment held.
    """
    scoring = ScoringHarness()
    score_rules, valid, repeat = make_scoring_rules(scoring), scoring.payment(), scoring.payment()
    scoring.ledger.execute(repeat)
    bank = scoring.ledger.account(valid.account).participant
    late = replace(valid, valid_until_ms=scoring.ledger.time_ms - 1)
    bodies = [
        *map(encode, (valid, repeat, late, replace(valid, **SIGNED), replace(valid, witnesses=())))
    ]
    assert list(find_waits(score_rules, bodies, bank)) == bodies[:1]
    assert find_waits(score_rules, bodies, bank + 1) == {}
    assert find_waits(
        score_rules, [encode(replace(repeat, amount_minor=6))], bank
    )  # ids can be reused later


async def test_chunked_response_is_read_completely() -> None:
    async def serve_chunked(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        await response.write(msgspec.msgpack.encode([STATEMENT, bytes(600_000)]))
        return response

    assert (await submit_with_service(serve_chunked, make_payment()))[0] == ([STATEMENT], None)


async def serve_error(_: web.Request) -> web.Response:
    return web.Response(status=500)


async def serve_garbage(_: web.Request) -> web.Response:
    return web.Response(body=b"\xc1<html>")


async def serve_wrong_shape(_: web.Request) -> web.Response:
    return web.Response(body=msgspec.msgpack.encode({"score": 1}))


async def serve_redirect(_: web.Request) -> web.Response:
    raise web.HTTPTemporaryRedirect("/elsewhere")


async def serve_empty_list(_: web.Request) -> web.Response:
    return web.Response(body=msgspec.msgpack.encode([]))


async def serve_payment(_: web.Request) -> web.Response:
    return web.Response(body=msgspec.msgpack.encode([make_payment("EUR")]))


@pytest.mark.parametrize(
    "service",
    [
        serve_error,
        serve_garbage,
        serve_wrong_shape,
        serve_redirect,
        serve_empty_list,
        serve_payment,
    ],
)
async def test_payment_is_submitted_unscored_when_service_fails(
    service: Handler,
) -> None:
    assert await submit_with_service(service, make_payment(), node=(node := FakeNode())) == [
        ((make_payment(),), 2)
    ]
    assert (node.score_count("scored"), node.score_count("missing")) == (0, 1)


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
async def test_score_that_is_not_ordered_is_logged_and_counted_as_missing(
    said: Attest | None, answer: str, why: str
) -> None:
    async def service(_: web.Request) -> web.Response:
        if said is None:
            return web.Response(status=503, text="it reads the past")
        return web.Response(body=msgspec.msgpack.encode([encode(said)]))

    node = FakeNode()
    node.answer = Answer(answer, b"", RejectReason.WRONG_KEYS if answer == "refused" else None)
    with capture_logs() as lines:
        assert (await submit_with_service(service, make_payment(), node=node))[-1] == (
            (make_payment(),),
            2,
        )
    assert (node.score_count("scored"), node.score_count("missing")) == (0, 1)
    reasons = [line["why"] for line in lines if line["event"] == "no scores"]
    assert [why in reason for reason in reasons] == [True, False]
    assert reasons[1] == "the service is not connected to this node"


async def test_unexpected_client_error_does_not_block_payment(monkeypatch) -> None:
    def raise_unicode_error(*_: object, **__: object) -> None:
        # raised for a hostname with two consecutive dots
        raise UnicodeError("label empty or too long")

    monkeypatch.setattr("aiohttp.ClientSession.post", raise_unicode_error)
    assert await submit_with_service(serve_scores, make_payment()) == [((make_payment(),), 2)]


async def test_refused_attestation_does_not_block_payment() -> None:
    node = FakeNode()
    node.refuses_attestations = True
    assert (await submit_with_service(serve_scores, make_payment(), node=node))[-1] == (
        (make_payment(),),
        2,
    )


async def test_surplus_attestations_are_dropped() -> None:
    async def serve_surplus(_: web.Request) -> web.Response:
        return web.Response(body=msgspec.msgpack.encode([STATEMENT] * 500))

    assert (await submit_with_service(serve_surplus, make_payment()))[0] == ([STATEMENT], None)


async def test_unresponsive_service_times_out() -> None:
    release = asyncio.Event()

    async def serve_after_release(_: web.Request) -> web.Response:
        await release.wait()
        return web.Response()

    submit_task = asyncio.ensure_future(
        submit_with_service(
            serve_after_release, make_payment(), node=(node := FakeNode()), within_ms=10
        )
    )
    while not node.submissions:
        await asyncio.sleep(0)
    release.set()
    assert await submit_task == [((make_payment(),), 2)]
