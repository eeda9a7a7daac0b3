"""The service's one attestation per payment, as the ledger enforces it."""

from hashlib import sha256

import pytest
from msgspec.structs import replace

from tallystick.contracts.aml.measures.assessments import SCREENING
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    ChangePolicy,
    Instruction,
    Restrict,
)
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.network.wire.transactions.controls import (
    Assessment,
    LimitRow,
    LimitSet,
    RestrictionFlag,
)
from tallystick.network.wire.transactions.envelope import NO_ACCOUNT
from tallystick.network.wire.transactions.instructions import Leg
from tallystick.services.compliance.stops.orders import confirm_hit
from tallystick.services.fraud.config import SCORE_VALIDITY_MS
from tests.books.ledgers import ALDER
from tests.unit.services.fraud.rule_files import build_rule_file, parse_text
from tests.unit.services.fraud.screening.assessment_bank import REJECT, env, sign_transaction
from tests.unit.services.fraud.screening.screening_bank import (
    VARNIK,
    blocked_payments,
)
from tests.unit.services.fraud.trained_models import strict_model

__all__ = ["env"]  # fixtures


async def test_screening_hit_blocks_amount_until_cleared_and_released(env):
    ledger, database = env.fake_ledger, env.bank.database
    assessment, outcome = await env.submit(ledger.make_transfer(env.payer, env.listed, 60_00))
    assert (assessment[1:], outcome.reason) == ((True, None), RejectReason.DECLINED.number)
    assert assessment.score is not None
    assessment, outcome = await env.submit(ledger.make_transfer(env.payer, env.other, 50_00))
    assert (assessment.screening_hit, outcome.reason) == (False, RejectReason.DECLINED.number)
    hit = (await env.bank.read_alerts())[0][1].hit
    await database.write_durably(confirm_hit, ALDER, hit, 2)
    await env.bank.clear_latest_hit()
    (blocked,) = await database.read(blocked_payments, bytes.fromhex(hit))
    lift = {"reference": blocked.digest, "add": 0, "lift": int(RestrictionFlag.BLOCK_AMOUNT)}
    release = sign_transaction(
        ledger,
        Restrict,
        ledger.get_root_holder(ALDER),
        holder=blocked.payer,
        whole_customer=False,
        by_authority=False,
        **lift,
    )
    assert ledger.seal(release)[0].status == Status.SETTLED
    _, outcome = await env.submit(ledger.make_transfer(env.payer, env.listed, 60_00))
    assert outcome.status == Status.SETTLED


async def test_bank_can_release_hit_on_its_root_account(env):
    ledger, root = env.fake_ledger, env.fake_ledger.get_root_holder(ALDER)
    rows = (LimitRow(SCREENING.number, 0, False, 0, REJECT),)
    unchanged = dict.fromkeys(("limits", "tiers", "assets", "roles"), ())
    limit_sets = (LimitSet("USD", 3, NO_ACCOUNT, rows, ZERO),)
    ledger.seal(
        ledger.make_issue(root, 10_00),
        sign_transaction(
            ledger, ChangePolicy, root, for_bank=True, limit_sets=limit_sets, **unchanged
        ),
    )
    assert (await env.submit(ledger.make_transfer(root, env.listed, 10_00)))[
        1
    ].status == Status.REJECTED
    assert (await env.submit(ledger.make_transfer(root, env.other, ledger.balance(root))))[
        1
    ].status == Status.REJECTED
    hit = (await env.bank.read_alerts())[0][1].hit
    (blocked,) = await env.bank.database.read(blocked_payments, bytes.fromhex(hit))
    target = {
        "holder": root.account,
        "whole_customer": False,
        "by_authority": False,
        "reference": blocked.digest,
    }
    freeze = sign_transaction(
        ledger, Restrict, root, add=int(RestrictionFlag.NO_DEBITS), lift=0, **target
    )
    release = sign_transaction(
        ledger, Restrict, root, add=0, lift=int(RestrictionFlag.BLOCK_AMOUNT), **target
    )
    assert [result.status for result in ledger.seal(freeze, release)] == [
        Status.REJECTED,
        Status.SETTLED,
    ]
    assert (await env.submit(ledger.make_transfer(root, env.other, ledger.balance(root))))[
        1
    ].status == Status.SETTLED


async def test_repeated_request_is_screened_against_current_list(env):
    await env.bank.name(env.other, "Marta Quill")
    raw = env.fake_ledger.make_transfer(env.payer, env.other, 1_00)
    (unordered,) = await env.handler.score_payments([raw], env.fake_ledger.now_ms)
    first = Assessment.from_value(TRANSACTION.decode(unordered).value)
    assert first.screening_hit is False
    await env.bank.publish_list(VARNIK, replace(VARNIK, id="8", name="QUILL, Marta"))
    second, outcome = await env.submit(raw)
    assert (second, outcome.status) == (first._replace(screening_hit=True), Status.REJECTED)


async def test_payer_cannot_bypass_screening_hit_by_waiting_for_expiry(env):
    ledger = env.fake_ledger
    transactions = [
        ledger.make_transfer(env.payer, payee, 1_00) for payee in (env.listed, env.other)
    ]
    attestations = await env.handler.score_payments(transactions, ledger.now_ms)
    ledger.seal(*attestations)
    ledger.now_ms += 2 * SCORE_VALIDITY_MS
    assert [result.status for result in ledger.seal(*transactions)] == [
        Status.REJECTED,
        Status.SETTLED,
    ]
    # A state proof shows how long an attestation exists, so that must not depend on the result.
    deadlines = [TRANSACTION.decode(raw).valid_until_ms for raw in (*attestations, *transactions)]
    assert deadlines[:2] == deadlines[2:]


@pytest.mark.parametrize("is_required", [True, False])
async def test_required_assessment_cannot_be_saved_for_later(env, is_required):
    """The payer replaces their key, so that the assessed payment does not use up its id."""
    ledger, new_key = env.fake_ledger, 999
    row = LimitRow(SCREENING.number, 0, False, 0, REJECT, if_missing=REJECT)
    sets = (LimitSet("USD", 0, env.payer.account, (row,), ZERO),)
    fields = {"limits": (), "tiers": (), "assets": (), "roles": (), "limit_sets": sets}
    change = sign_transaction(
        ledger, ChangePolicy, ledger.get_root_holder(ALDER), for_bank=True, **fields
    )
    assert ledger.seal(change)[0].status == Status.SETTLED
    transactions = [
        ledger.make_transfer(env.payer, payee, 1_00) for payee in (env.other, env.listed)
    ]
    required = (0, 1, 7) if is_required else ()
    attestations = await env.handler.score_payments(transactions, ledger.now_ms, required)
    assert len({TRANSACTION.decode(raw).valid_until_ms for raw in attestations}) == 1
    ledger.seal(*attestations)
    rekeyed, first = ledger.seal(ledger.make_key_replacement(env.payer, new_key), transactions[0])
    assert (rekeyed.status, first.reason) == (Status.SETTLED, RejectReason.WRONG_KEYS.number)
    ledger.now_ms += 2 * SCORE_VALIDITY_MS
    await env.bank.name(env.other, "Oskel Varnik")
    resigned = ledger.purse.sign(
        replace(TRANSACTION.decode(transactions[0]), witnesses=()), new_key
    )
    (later_attestation,) = await env.handler.score_payments([resigned], ledger.now_ms, required)
    assert Assessment.from_value(TRANSACTION.decode(later_attestation).value).screening_hit
    assert ledger.seal(later_attestation)[0].reason == RejectReason.ID_TAKEN.number
    assert ledger.seal(resigned)[0].status == (Status.REJECTED if is_required else Status.SETTLED)


async def test_unordered_assessment_is_not_reused_after_expiry(env):
    raw = env.fake_ledger.make_transfer(env.payer, env.other, 1_00)
    first = await env.handler.score_payments([raw], env.fake_ledger.now_ms)
    assert (
        await env.handler.score_payments([raw], env.fake_ledger.now_ms + SCORE_VALIDITY_MS) != first
    )


async def test_assessment_basis_hash_identifies_sources_but_is_unpredictable(env):
    transactions = [env.fake_ledger.make_transfer(env.payer, env.listed, 1_00) for _ in range(2)]
    attestations = await env.handler.score_payments(transactions, env.fake_ledger.now_ms)
    first_basis, second_basis = (
        TRANSACTION.decode(attestation).basis for attestation in attestations
    )
    sources = sha256(strict_model().digest + env.bank.screener.lists[ALDER].digest).digest()
    assert first_basis[:16] == second_basis[:16] == sources[:16]
    assert len({first_basis[16:], second_basis[16:], sources[16:]}) == 3


async def test_monitoring_rule_holds_payment(env):
    rules = parse_text(
        build_rule_file("amount > 10", fields='asset = "USD"\naction = "hold"', bank=ALDER)
    )
    env.monitor.active = {ALDER: rules}
    small, settled = await env.submit(
        env.fake_ledger.make_holdable_payment(env.payer, env.other, 5_00)
    )
    large, held = await env.submit(
        env.fake_ledger.make_holdable_payment(env.payer, env.other, 20_00)
    )
    assert (small.monitoring_hold, settled.status) == (False, Status.SETTLED)
    assert (large.monitoring_hold, held.status) == (True, Status.HELD)


async def test_every_instruction_leg_is_screened(env):
    legs = tuple(
        Leg(env.payer.account, payee.account, "USD", 1_00) for payee in (env.other, env.listed)
    )
    raw = sign_transaction(env.fake_ledger, Instruction, env.payer, legs=legs)
    (attestation,) = await env.handler.score_payments([raw], env.fake_ledger.now_ms)
    assert Assessment.from_value(TRANSACTION.decode(attestation).value).screening_hit
