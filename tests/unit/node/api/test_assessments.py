"""Tests that the node requests an assessment for every payment whose limit rows need one."""

from collections.abc import Sequence

import msgspec
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from msgspec.structs import replace

from tallystick.network.proofs.governance_records import ScoreRule
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.score_request import PATH, Question
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    ChangePolicy,
    NewRole,
    Payment,
    Subject,
    Transfer,
)
from tallystick.network.wire.transactions.codec import body_id, decode, encode
from tallystick.network.wire.transactions.controls import LimitRow, LimitSet
from tallystick.node.api import assessment_rules
from tallystick.node.api.assessment_rules import ScoredPayments
from tallystick.node.api.dependencies import Network
from tallystick.node.api.fraud_client import BATCH_MAX, ScoredSubmitter
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import Wait
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.storage.memory_store import MemoryStore
from tests.ledger_actions import NO_CHANGE
from tests.unit.contracts.test_scores import Scoring
from tests.unit.node.api.test_fraud_client import SCORE, Node
from tests.unit.node.api.test_fraud_client import rules_of as scoring_rules_of
from tests.unit.node.core.controlled import SHOP, Controlled
from tests.unit.node.core.waiting import BANK, KEY
from tests.unit.node.maintenance.stage import stored

SCREENING = LimitRow(7, 0, False, 0, 3, if_missing=3, wait_ms=2_000)
SCORING = LimitRow(6, 0, False, 7_000, 2, wait_ms=30)


def rules_of(lab: Controlled) -> ScoredPayments:
    return ScoredPayments(lambda: lab.reader, Network(lab.genesis).digest)


def transfer(lab: Controlled, asset: str = "USD") -> bytes:
    fields = {"account": lab.customer, "creditor": lab.root(SHOP), "amount_minor": 1}
    return lab.signed(BANK, Transfer, KEY, asset=asset, **fields)


def test_every_kind_waits_for_the_longest_of_its_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    lab = Controlled()
    fields = {"account": lab.customer, "creditor": lab.root(SHOP), "asset": "USD", "priority": 0}
    payment = lab.signed(BANK, Payment, KEY, amount_minor=1, request=ZERO, **fields)
    kinds, rules = [transfer(lab), payment, lab.instruction()], rules_of(lab)
    lab.set_rows(LimitRow(1, 2, False, 500, 3))
    with monkeypatch.context() as patched:  # without an attested row, nothing is decoded
        patched.delattr(assessment_rules, "_payments_in")
        assert rules.wanted(kinds, BANK) == {}
    lab.set_rows(SCORING)
    assert rules.wanted([*kinds, transfer(lab, "EUR")], BANK) == dict.fromkeys(kinds, 30)
    assert Ledger(lab.genesis, MemoryStore(stored(lab))).state.records.may_need_assessments
    lab.set_policy((LimitSet("USD", 2, NO_ACCOUNT, (SCREENING,), ZERO),))
    assert rules.wanted(kinds, BANK) == dict.fromkeys(kinds, 2_000)
    assert rules.wanted(kinds, SHOP) == {}


def test_an_assessment_is_required_if_a_missing_one_stops_the_payment() -> None:
    lab = Controlled()
    bodies, rules = [transfer(lab, "EUR"), transfer(lab), lab.instruction()], rules_of(lab)
    for if_missing, required in enumerate([(), (), (1, 2), (1, 2)]):
        lab.set_rows(SCORING, replace(SCREENING, if_missing=if_missing))
        assert rules.required(bodies) == required


@pytest.mark.parametrize("none_waits", [True, False])
def test_an_assessment_is_required_if_an_unscored_payment_is_held(none_waits: bool) -> None:
    at = Scoring(ScoreRule(7_000, none_waits=none_waits))
    assert scoring_rules_of(at).required([encode(at.payment())]) == (0,) * none_waits


async def test_a_large_submission_is_assessed_in_parts_by_an_authorized_service() -> None:
    lab, node, app = Controlled(), Node(), web.Application()
    lab.set_rows(SCREENING)
    said = encode(replace(SCORE, account=lab.root(BANK), subject=int(Subject.ASSESSMENT)))
    asked = []

    async def assess(request: web.Request) -> web.Response:
        question = msgspec.msgpack.decode(await request.read(), type=Question)
        asked.append((question.assess, question.required))
        return web.Response(body=msgspec.msgpack.encode([said] * len(question.payments)))

    app.router.add_post(PATH, assess)
    bodies = [transfer(lab) for _ in range(BATCH_MAX + 1)]
    async with TestServer(app) as server:
        url = str(server.make_url("/"))
        submitter = ScoredSubmitter(node, url, rules_of(lab), lambda: 0, node.registry)
        await submitter.submit(bodies[:1], Wait.FINAL, BANK, 1.0)
        assert node.given == [(bodies[:1], BANK)]  # the service has no role yet
        lab.set_policy(roles=(NewRole("attester", lab.root(BANK), 0, ZERO),))
        await submitter.submit(bodies, Wait.FINAL, BANK, 1.0)
        await submitter.close()
    assert asked[1:] == [(True, tuple(range(BATCH_MAX))), (True, (0,))]
    assert node.given[1:] == [([said] * len(bodies), None), (bodies, BANK)]


async def test_a_payment_that_was_too_early_for_its_assessment_is_not_ordered_without_it() -> None:
    """The payment's deadline comes within range just after its assessment was refused."""
    lab, app = Controlled(), web.Application()
    lab.set_rows(SCREENING)
    lab.set_policy(roles=(NewRole("attester", lab.root(BANK), 0, ZERO),))
    far_ms = lab.now_ms + lab.genesis.parameters.max_validity_ms + 1
    bodies = [transfer(lab), lab.instruction(valid_until_ms=far_ms), transfer(lab, "EUR")]
    draft = replace(SCORE, account=lab.root(BANK), subject=int(Subject.ASSESSMENT))
    said = [encode(replace(draft, valid_until_ms=decode(raw).valid_until_ms)) for raw in bodies[:2]]

    class Boundary(Node):
        async def submit(self, raws: Sequence[bytes], *rest) -> tuple[Answer, ...]:
            await super().submit(raws, *rest)
            return tuple(
                Answer("refused", body_id(raw), RejectReason.TOO_FAR_DEADLINE, "Check the clock.")
                if raw == said[1]
                else Answer("final", body_id(raw))
                for raw in raws
            )

    async def assess(request: web.Request) -> web.Response:
        question = msgspec.msgpack.decode(await request.read(), type=Question)
        found = [said[bodies.index(raw)] for raw in question.payments]
        return web.Response(body=msgspec.msgpack.encode(found))

    app.router.add_post(PATH, assess)
    async with TestServer(app) as server:
        url, node = str(server.make_url("/")), Boundary()
        submitter = ScoredSubmitter(node, url, rules_of(lab), lambda: 0, node.registry)
        answers = await submitter.submit(bodies, Wait.FINAL, BANK, 1.0)
        alone = await submitter.submit(bodies[1:2], Wait.FINAL, BANK, 1.0)
        await submitter.close()
    assert node.given == [(said, None), (bodies[::2], BANK), (said[1:], None)]
    assert [each.body_id for each in answers] == [*map(body_id, bodies)]
    assert [each.state for each in answers] == ["final", "refused", "final"]
    assert alone == answers[1:2]
    assert (alone[0].reason, alone[0].detail) == (RejectReason.TOO_FAR_DEADLINE, "Check the clock.")


@pytest.mark.parametrize(
    ("level", "is_configured", "attesters", "missing"),
    [(6, True, [BANK], 0), (7, False, [BANK], 1), (7, True, [BANK, SHOP], 0)],
)
async def test_network_screening_rule_also_queries_the_networks_service(
    level: int, is_configured: bool, attesters: list[int], missing: int
) -> None:
    lab, node, app = Controlled(), Node(), web.Application()
    for number in range(6, level + 1):
        lab.done(lab.raises(level=number, valid_for_ms=lab.valid_for_ms))
    lab.set_policy(roles=(NewRole("attester", lab.root(BANK), 0, ZERO),))
    rules = (LimitSet("USD", 2, NO_ACCOUNT, (SCREENING,), ZERO),)
    fields = NO_CHANGE | {"roles": (NewRole("screening", lab.root(SHOP), 0, ZERO),)}
    governor = lab.genesis.governor
    assert not lab.ordered(
        governor, ChangePolicy, governor, for_bank=False, limit_sets=rules, **fields
    ).reason

    async def assess(request: web.Request) -> web.Response:
        account = lab.root(int(request.match_info["bank"]))
        attestation = encode(replace(SCORE, account=account, subject=int(Subject.ASSESSMENT)))
        return web.Response(body=msgspec.msgpack.encode([attestation]))

    app.router.add_post("/{bank}" + PATH, assess)
    payment = transfer(lab)
    async with TestServer(app) as server:
        own_url, network_url = (str(server.make_url(f"/{bank}")) for bank in (BANK, SHOP))
        submitter = ScoredSubmitter(
            node,
            own_url,
            rules_of(lab),
            lambda: 0,
            node.registry,
            network_url if is_configured else "",
        )
        await submitter.submit([payment], Wait.FINAL, BANK, 1.0)
        await submitter.close()
    *attestations, last = node.given
    assert {decode(bodies[0]).account for bodies, _ in attestations} == set(
        map(lab.root, attesters)
    )
    assert last == ([payment], BANK)
    assert (
        node.registry.get_sample_value("tallystick_scores_total", {"result": "missing"}) == missing
    )
