"""After an outage, the service's assessments release the holds that only the outage caused."""

import pytest

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.services.compliance.cases.pending_payments import list_pending_payments
from tallystick.services.fraud import late_results
from tallystick.services.fraud.late_results import RETRY_MS, LateResults
from tallystick.services.fraud.score_recorder import ResultBuffer
from tallystick.services.fraud.stream_scorer import ScoringStream
from tests.books.ledgers import ALDER
from tests.unit.services.fraud.rule_files import build_rule_file, parse_text
from tests.unit.services.fraud.screening.assessment_bank import HOLD, env

__all__ = ["env"]  # fixtures

HOLD_IF_MISSING = pytest.mark.parametrize("env", [HOLD], indirect=True)


def hold_payments(env, *payments) -> None:
    ledger = env.fake_ledger
    raws = [ledger.make_holdable_payment(env.payer, payee, amount) for payee, amount in payments]
    assert {outcome.status for outcome in ledger.seal(*raws)} == {Status.HELD}


class Service:
    """The stream and the late results of a service that has just started."""

    def __init__(self, env) -> None:
        self.env, self.sent, screener = env, [], env.bank.screener
        self.stream = ScoringStream(
            env.bank.books,
            env.scorer,
            ResultBuffer(-1, 7_500, env.bank.vault),
            env.handler,
            monitor=env.monitor,
            screener=screener,
        )
        self.restart()

    def restart(self) -> None:
        env = self.env
        parts = env.bank.screener, env.handler, env.monitor, env.attester.account
        self.late_results = LateResults(*parts, self.submit, lambda: env.fake_ledger.now_ms)

    async def submit(self, drafts):
        ledger = self.env.fake_ledger
        self.sent += drafts
        signed = [ledger.purse.sign(draft, self.env.attester.key) for draft in drafts]
        outcomes = ledger.seal(*signed)[: len(signed)] if signed else []
        return [BY_NUMBER.get(outcome.reason) for outcome in outcomes]

    async def list_held_amounts(self) -> list[int]:
        """Let the service work, and return the amounts of the payments that are still held."""
        await self.env.bank.index_new_blocks()
        await self.stream.process_next_batch()
        await self.stream.write_results()
        while await self.late_results.run_round():
            pass
        await self.env.bank.index_new_blocks()
        payments = await self.env.bank.books.run_query(list_pending_payments, ALDER, -1, 100)
        return [payment.legs[0].amount_minor for payment in payments]


def set_hold_rule(env, condition: str) -> None:
    text = build_rule_file(condition, fields='asset = "USD"\naction = "hold"', bank=ALDER)
    env.monitor.active = {ALDER: parse_text(text)}


@HOLD_IF_MISSING
async def test_only_clear_payments_are_released_and_each_is_attested_once(env, monkeypatch):
    monkeypatch.setattr(late_results, "BATCH_SIZE", 2)
    set_hold_rule(env, "sent_24h > 25")
    hold_payments(env, (env.listed, 1), (env.stranger, 2), (env.other, 20_00), (env.other, 10_00))
    service = Service(env)
    assert await service.list_held_amounts() == [1, 2, 10_00]  # the last exceeds the sum
    service.restart()
    assert (await service.list_held_amounts(), len(service.sent)) == ([1, 2, 10_00], 2)


@HOLD_IF_MISSING
async def test_payment_is_released_once_its_payee_has_a_name(env):
    hold_payments(env, (env.stranger, 2))
    service = Service(env)
    assert await service.list_held_amounts() == [2]
    await env.bank.name(env.stranger, "Marta Quill")
    env.fake_ledger.now_ms += RETRY_MS
    assert await service.list_held_amounts() == []


@HOLD_IF_MISSING
async def test_rule_that_matched_only_before_the_attempt_keeps_the_hold(env):
    await env.submit(env.fake_ledger.make_transfer(env.payer, env.other, 1))
    env.fake_ledger.now_ms += 40 * 86_400_000
    set_hold_rule(env, "dormancy > 30 days")
    hold_payments(env, (env.other, 2))
    service = Service(env)
    assert (await service.list_held_amounts(), len(service.sent)) == ([2], 1)
