"""A payment is clear only if its parties have names, and one without a result is screened later."""

import math
from contextlib import suppress
from os import urandom
from types import SimpleNamespace

from msgspec.structs import replace

from tallystick.common.errors import OperationalError
from tallystick.network.wire.score_request import Question
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.network.wire.transactions.controls import POSSIBLE_MATCH, Assessment
from tallystick.services.compliance.alerts import AlertSide
from tallystick.services.compliance.stops.orders import confirm_hit
from tallystick.services.fraud import score_requests, validator_polling
from tallystick.services.fraud.health import FraudServiceStatus
from tallystick.services.fraud.payment_source import BEFORE_ALL, fetch_payments_after
from tallystick.services.fraud.score_recorder import ResultBuffer
from tallystick.services.fraud.screening.bank_parties import PaymentToScreen
from tallystick.services.fraud.screening.entries import ListEntry, SanctionsList
from tallystick.services.fraud.screening.late_screening import screen_ordered_payments
from tallystick.services.fraud.screening.list_import import import_list
from tallystick.services.fraud.screening.party_names import CertifiedName
from tallystick.services.fraud.screening.screener import Screener
from tallystick.services.fraud.stream_scorer import ScoringStream
from tests.books.ledgers import ALDER, BIRCH
from tests.unit.services.fraud.screening.assessment_bank import env
from tests.unit.services.fraud.screening.screening_bank import VARNIK

__all__ = ["env"]  # fixtures


async def screen(env, payee: bytes, certified: CertifiedName | None = None, screener=None):
    """Return whether a payment has a hit, or None if it has no result."""
    payment = PaymentToScreen(urandom(32), ALDER, env.payer.account, bytes(32), (payee,), "USD", 5)
    names = {payment.digest: certified} if certified else {}
    results = await (screener or env.bank.screener).screen(
        [payment], env.fake_ledger.now_ms, math.inf, names
    )
    return results[payment.digest].is_hit if results else None


async def test_payee_without_name_gets_no_screening_result(env):
    assert await screen(env, env.stranger.account) is None
    assert env.bank.screener.status.unnamed_payments == 1


async def test_payer_without_name_gets_no_screening_result_if_name_is_required(env):
    screener = Screener(env.bank.books, env.bank.vault, 80, require_payer_name=True)
    await screener.reload_lists()
    assert await screen(env, env.other.account, screener=screener) is None
    assert await screen(env, env.listed.account, screener=screener) is True
    await env.bank.name(env.payer, "Jonas Achterberg")
    assert await screen(env, env.other.account, screener=screener) is False


async def test_root_account_is_screened_by_name_of_its_bank(env):
    root = env.fake_ledger.get_root_holder(BIRCH).account
    assert await screen(env, root) is False
    name = next(bank.name for bank in env.fake_ledger.genesis.participants if bank.id == BIRCH)
    await env.bank.publish_list(VARNIK, ListEntry("8", "organization", name))
    assert await screen(env, root) is True


async def test_credential_counts_only_for_its_payee_and_bank(env):
    payee = env.stranger.account
    assert await screen(env, payee, CertifiedName(payee, BIRCH, "Corner Bakery")) is False
    assert await screen(env, payee, CertifiedName(payee, ALDER, "Corner Bakery")) is None
    assert (
        await screen(env, payee, CertifiedName(env.other.account, BIRCH, "Corner Bakery")) is None
    )
    assert await screen(env, env.listed.account, CertifiedName(env.listed.account, BIRCH, "Bakery"))
    assert await screen(env, payee, CertifiedName(payee, BIRCH, "Oskel Varnik")) is True
    assert await screen(env, payee) is True  # The open hit stays with the account.


async def test_credential_of_holdable_payment_is_kept_for_rescreening(env):
    until_ms = env.fake_ledger.now_ms + 60_000
    for payee, name in (env.stranger, "Marta Quill"), (env.other, "Corner Bakery"):
        certified = CertifiedName(payee.account, BIRCH, name, until_ms)
        assert await screen(env, payee.account, certified) is False
    await env.bank.publish_list(VARNIK, replace(VARNIK, id="8", name="QUILL, Marta"))
    assert await screen(env, env.stranger.account) is True


async def test_hit_is_reported_as_possible_match_until_confirmed(env):
    async def assess() -> int:
        raw = env.fake_ledger.make_holdable_payment(env.payer, env.listed, 1_00)
        (attestation,) = await env.handler.score_payments([raw], env.fake_ledger.now_ms)
        return TRANSACTION.decode(attestation).value

    assert await assess() & POSSIBLE_MATCH
    hit = (await env.bank.read_alerts())[0][1].hit
    await env.bank.database.write_durably(confirm_hit, ALDER, hit, 2)
    value = await assess()
    assert (Assessment.from_value(value).screening_hit, value & POSSIBLE_MATCH) == (True, 0)


async def assess_batch(env, payments, later_ms: int = 0, required=()):
    """Return the service's reply to a node, and the screening results in it."""
    polling = validator_polling.ValidatorPolling(
        SimpleNamespace(), env.handler, None, FraudServiceStatus(), lambda: env.fake_ledger.now_ms
    )
    question = Question(
        env.fake_ledger.now_ms + later_ms, payments, True, required, wait_ms=1, batch=7
    )
    reply = await polling.assess_batch(question)
    values = [TRANSACTION.decode(raw).value for raw in reply.attestations]
    return reply, [Assessment.from_value(value).screening_hit for value in values]


async def test_batch_screening_returns_unprocessed_payments(env, monkeypatch):
    monkeypatch.setattr(validator_polling, "BATCH_BUDGET_S_MAX", -1)
    payments = [env.fake_ledger.make_transfer(env.payer, env.other, 1) for _ in range(21)]
    reply, hits = await assess_batch(env, payments)
    assert (reply.batch, reply.processed, reply.deferred, hits) == (7, 20, (), [False] * 20)


async def test_payment_is_deferred_while_new_list_loads(env):
    payments = [env.fake_ledger.make_transfer(env.payer, env.other, 1)]
    assert (await assess_batch(env, payments))[1] == [False]
    entries = SanctionsList((VARNIK, ListEntry("8", "organization", "Corner Bakery")))
    await env.bank.database.write_durably(import_list, ALDER, "test", entries, 1)
    async with env.bank.screener._loading:  # a load that takes long
        for _ in range(2):
            reply, hits = await assess_batch(env, payments)
            assert (reply.processed, reply.deferred, hits) == (1, (0,), [])
    await env.bank.screener._catching_up
    assert (await assess_batch(env, payments))[1] == [True]


async def test_payment_without_payee_name_is_not_deferred(env):
    reply, hits = await assess_batch(
        env, [env.fake_ledger.make_transfer(env.payer, env.stranger, 1)]
    )
    assert (reply.deferred, hits) == ((), [None])


async def test_new_payer_is_deferred_until_indexed_without_delaying_others(env):
    await env.bank.index_new_blocks()
    payers = env.fake_ledger.open(ALDER), env.payer
    payments = [env.fake_ledger.make_transfer(payer, env.other, 1) for payer in payers]
    reply, hits = await assess_batch(env, payments, 10_000)
    assert (reply.processed, reply.deferred, hits) == (2, (0,), [False])
    await env.bank.index_new_blocks()
    reply, hits = await assess_batch(env, payments[:1], 10_000)
    assert (reply.deferred, hits) == ((), [False])


async def test_new_payer_is_not_deferred_if_books_service_is_down(env):
    payment = env.fake_ledger.make_transfer(env.fake_ledger.open(ALDER), env.other, 1)
    reply, hits = await assess_batch(env, [payment], score_requests.BOOKS_LAG_MS_MAX)
    assert (reply.deferred, hits) == ((), [])


async def read_payment_alerts(env) -> list[int]:
    alerts = [alert for alert, _ in await env.bank.read_alerts() if alert.position is not None]
    assert all(
        (alert.side, alert.account) == (AlertSide.OUTGOING, env.payer.account) for alert in alerts
    )
    return [alert.position for alert in alerts]


async def test_only_unscreened_payments_are_screened_retroactively(env):
    await env.submit(env.fake_ledger.make_transfer(env.payer, env.other, 1_00))
    env.fake_ledger.seal(env.fake_ledger.make_transfer(env.payer, env.listed, 2_00))
    await env.bank.index_new_blocks()
    await env.bank.publish_list(VARNIK, ListEntry("8", "organization", "Corner Bakery"))
    payments = (await env.bank.books.run_query(fetch_payments_after, BEFORE_ALL, 100)).payments
    for _ in range(2):
        await screen_ordered_payments(env.bank.screener, payments)
    assert await read_payment_alerts(env) == [payments[-1].position]


async def test_missed_payment_is_screened_once_the_freezes_are_checked(env):
    env.fake_ledger.seal(env.fake_ledger.make_transfer(env.payer, env.listed, 2_00))
    await env.bank.index_new_blocks()
    screener = Screener(env.bank.books, env.bank.vault, 80)
    screener.freeze_problem = "no validator responds"
    await screener.reload_lists()
    results = ResultBuffer(-1, 7_500, env.bank.vault)
    stream = ScoringStream(env.bank.books, env.scorer, results, screener=screener)
    with suppress(OperationalError):
        await stream.process_next_batch()
    assert await read_payment_alerts(env) == []
    screener.freeze_problem = ""  # the stream may run before the lists have been loaded again
    await stream.process_next_batch()
    assert len(await read_payment_alerts(env)) == 1


async def test_unscreened_payment_is_found_when_payee_is_named_later(env):
    await env.submit(env.fake_ledger.make_transfer(env.payer, env.stranger, 1_00))
    await env.bank.index_new_blocks()
    await env.bank.name(env.stranger, "Oskel Varnik")
    await env.bank.run_until_idle()
    assert len(await read_payment_alerts(env)) == 1


async def test_required_payment_gets_no_attestation_while_database_fails(env, monkeypatch):
    async def fail(*_):
        raise OperationalError("the database is down")

    payments = [env.fake_ledger.make_transfer(env.payer, env.other, 1) for _ in range(2)]
    await assess_batch(env, payments)
    monkeypatch.setattr(env.bank.screener, "_screen_for_bank", fail)
    reply, hits = await assess_batch(env, payments, required=(1,))
    assert (reply.deferred, reply.failed, hits) == ((), (1,), [None])
