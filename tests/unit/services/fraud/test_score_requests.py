"""A fraud score end to end: a node requests it, the ledger's rule reads the attestation, and
officers see the reasons.
"""

from types import SimpleNamespace

import msgspec
import pytest
from aiohttp.test_utils import TestClient, TestServer
from msgspec.structs import replace
from prometheus_client import CollectorRegistry

from tallystick.network.proofs.governance_records import ScoreRule
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.score_request import PATH, Question
from tallystick.network.wire.transactions import NewTier, Subject
from tallystick.network.wire.transactions.codec import decode, encode
from tallystick.node.api.fraud_client import ScoredSubmitter
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import Wait
from tallystick.services.books.database import open_database
from tallystick.services.fraud import score_requests
from tallystick.services.fraud.attestations import SCORE_VALIDITY_MS
from tallystick.services.fraud.features import PaymentHistory
from tallystick.services.fraud.http import FraudHttpServer
from tallystick.services.fraud.payment_record import ObservedPayment, PaymentResult
from tallystick.services.fraud.payment_source import payments_after
from tallystick.services.fraud.prescored_payments import InFlightPayments
from tests.books.ledgers import ALDER, CAP_MINOR
from tests.unit.services.fraud.bank import HIGH, bank_in, position
from tests.unit.services.fraud.made import strict


@pytest.fixture
async def bank(tmp_path, monkeypatch):
    monkeypatch.setattr(score_requests, "ANSWER_S", 600.0)  # tolerate a busy machine
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    async with bank_in(database, ScoreRule(HIGH, none_waits=True)) as found:
        await found.catch_up()
        yield found
    await database.close()


async def test_a_node_asks_over_http_and_what_has_no_score_waits_as_the_rule_says(bank):
    class Node:
        async def submit(self, bodies, *_):
            ended.extend(bank.town.seal(*bodies))
            return [Answer("final", b"")] * len(bodies)

    async def paid(node):
        raw = bank.town.may_wait(bank.alice, bank.bob, 21_00)
        await node.submit([raw], Wait.FINAL, ALDER, 9)
        return ended[-1].status

    ended = []
    rules = SimpleNamespace(
        wanted=lambda bodies, _: dict.fromkeys(bodies, 60_000),
        speaker=lambda: bank.speaker.account,
        assesses=lambda: False,
    )
    await bank.start()
    async with TestServer(FraudHttpServer(bank.stream.progress, bank.answers, "").app()) as server:
        node = ScoredSubmitter(
            Node(), str(server.make_url("/")), rules,
            lambda: bank.town.now_ms, CollectorRegistry(),
        )  # fmt: skip
        assert await paid(node) == Status.HELD  # the service has not caught up yet
        await bank.catch_up()
        assert await paid(node) == Status.SETTLED
        await node.close()
    assert bank.stream.progress.answered == 1


async def test_a_statement_names_the_payment_the_score_and_the_model_and_is_said_once(bank):
    raw = bank.town.may_wait(bank.alice, bank.bob, 21_00)
    (said,) = await bank.answers.scores([raw], bank.town.now_ms)
    statement = decode(said)
    assert (statement.account, statement.id) == (bank.speaker.account, bank.town.purse.digest(decode(raw)))  # fmt: skip
    assert (statement.subject, statement.basis) == (Subject.SCORE, strict().digest)
    assert statement.value < HIGH
    assert await bank.answers.scores([raw, raw], bank.town.now_ms + 1_000) == [said]


async def test_a_statement_about_another_payment_does_not_help(bank):
    asked, other = (bank.town.may_wait(bank.alice, bank.bob, minor) for minor in (7_00, 8_00))
    (statement,) = await bank.answers.scores([asked], bank.town.now_ms)
    ended = [each.status for each in bank.town.seal(statement, other)]
    assert ended == [Status.SETTLED, Status.HELD]


async def test_a_score_of_the_morning_does_not_help_at_night(bank):
    (soon,) = await bank.pay(21_00, later_ms=SCORE_VALIDITY_MS - 5_000)
    (late,) = await bank.pay(22_00, later_ms=SCORE_VALIDITY_MS)
    assert (soon.status, late.status) == (Status.SETTLED, Status.HELD)


async def test_who_sends_the_limit_four_times_at_once_is_noticed_before_the_books_know(bank):
    outcomes = await bank.pay(*[CAP_MINOR] * 4)
    assert outcomes[-1].status == Status.HELD
    await bank.catch_up()
    score, is_high, reasons = (await bank.notices())[position(outcomes[-1])]
    assert is_high
    assert score >= HIGH
    assert "4 payments at or just below the per-payment limit within 24 hours" in reasons


async def test_payments_with_false_signatures_get_no_score_and_make_no_true_one_wait(bank):
    signed = decode(bank.town.may_wait(bank.alice, bank.bob, 21_00))
    false = [replace(signed, id=bytes([at]) * 32, amount_minor=CAP_MINOR) for at in range(4)]
    assert await bank.answers.scores([*map(encode, false)], bank.town.now_ms) == []
    assert (await bank.pay(CAP_MINOR))[0].status == Status.SETTLED


def test_payments_that_are_never_ordered_do_not_fill_the_memory():
    ahead = InFlightPayments(PaymentHistory(), SCORE_VALIDITY_MS)
    for at in range(100):
        payee = b"payer" if at == 50 else bytes([at])
        found = ahead.features(
            ObservedPayment(0, 1, b"payer", payee, "USD", 5, PaymentResult.WAITS, digest_end=at)
        )
    assert (found.sent_day, found.new_payees_day) == (99, 99)
    assert [len(each.part) for each in ahead._payers.values()] == [1]


async def test_the_notice_of_a_payment_that_waits_has_the_score_that_stands_on_the_ledger(bank):
    raw = bank.town.may_wait(bank.alice, bank.bob, CAP_MINOR + 1)
    (said,) = await bank.answers.scores([raw], bank.town.now_ms)
    bank.town.seal(said, *(bank.town.pays(bank.alice, bank.bob, CAP_MINOR) for _ in range(3)))
    (outcome,) = bank.town.seal(raw)
    await bank.catch_up()
    assert (await bank.notices())[position(outcome)][0] == decode(said).value


async def test_a_payer_whom_the_books_do_not_know_yet_has_no_score(bank):
    newcomer = bank.town.open(ALDER)
    raw = bank.town.may_wait(newcomer, bank.bob, 1_00)
    assert await bank.answers.scores([raw], bank.town.now_ms) == []
    await bank.catch_up()
    assert len(await bank.answers.scores([raw], bank.town.now_ms)) == 1


async def test_a_payer_of_another_tier_is_compared_with_his_new_limit(bank):
    async def limit_seen():
        (outcome,) = await bank.pay(21_00)
        await bank.books_learn()
        (seen,) = (await bank.books.ask(payments_after, position(outcome) - 1, 1)).payments
        return bank.answers.ordered(seen).payment.limit_minor

    assert await limit_seen() == CAP_MINOR
    (changed,) = bank.town.seal(bank.town.changes(tiers=(NewTier(bank.alice.account, 3, ZERO),)))
    assert changed.status == Status.SETTLED
    await bank.catch_up()
    assert await limit_seen() > CAP_MINOR


@pytest.mark.parametrize("off_ms", [-365 * 86_400_000, 0])
async def test_a_clock_that_is_behind_changes_no_score(bank, monkeypatch, off_ms):
    """The service's clock is a year ahead. If the node's clock is behind, the ledger's time is used
    instead.
    """
    monkeypatch.setattr("time.time_ns", lambda: (bank.town.now_ms + 365 * 86_400_000) * 10**6)
    raw = bank.town.may_wait(bank.alice, bank.bob, 21_00)
    (said,) = await bank.answers.scores([raw], bank.town.now_ms + off_ms)
    assert decode(said).valid_until_ms == bank.town.now_ms + SCORE_VALIDITY_MS
    assert [each.status for each in bank.town.seal(said, raw)] == [Status.SETTLED] * 2


async def test_a_node_whose_clock_is_far_ahead_spoils_nothing_for_the_next_payment(bank):
    raw = bank.town.may_wait(bank.alice, bank.bob, 21_00)
    await bank.answers.scores([raw], bank.town.now_ms + 365 * 86_400_000)
    (said,) = await bank.answers.scores([raw], bank.town.now_ms)
    assert [each.status for each in bank.town.seal(said, raw)] == [Status.SETTLED] * 2
    assert (await bank.pay(*[CAP_MINOR] * 4))[-1].status == Status.HELD


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"\xc1",
        msgspec.msgpack.encode([b"x"]),
        msgspec.msgpack.encode(Question(-1, [])),
        msgspec.msgpack.encode(Question(1, [b"\x91\x09"])),
    ],
)
async def test_what_is_no_question_is_refused(bank, body):
    door = FraudHttpServer(bank.stream.progress, bank.answers, "")
    async with TestClient(TestServer(door.app())) as client:
        assert (await client.post(PATH, data=body)).status == 400
