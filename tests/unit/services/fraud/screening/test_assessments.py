"""The service's one attestation per payment, as the ledger enforces it at protocol level 4."""

from hashlib import sha256
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tallystick.contracts.aml.measures.assessments import MONITORING, SCREENING
from tallystick.network.proofs.governance_records import ATTESTER
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    ChangePolicy,
    Instruction,
    NewRole,
    Restrict,
    Subject,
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
from tallystick.services.books.database import open_database
from tallystick.services.books.store.screening_hits import confirm_hit
from tallystick.services.fraud import score_requests
from tallystick.services.fraud.attestations import SCORE_VALIDITY_MS, ScoreAttester
from tallystick.services.fraud.monitoring.monitor import FEATURE_VERSION, RuleMonitor
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.wallet.keys.signers import LocalSigner
from tests.books.ledgers import ALDER, BIRCH, CENTRAL, Town, town_genesis
from tests.sim.crypto import spend_key
from tests.unit.services.fraud.made import strict
from tests.unit.services.fraud.screening.screening_bank import (
    VARNIK,
    blocked_payments,
    screening_bank,
)
from tests.unit.services.fraud.test_monitoring_rules import parsed, rule_file

HOLD, REJECT = 2, 3


def signed(town: Town, kind, sender, **fields) -> bytes:
    return town.purse.sign(kind(**town._common(sender), **fields), sender.key)


@pytest.fixture
async def it(tmp_path, monkeypatch):
    """Alder Bank, whose attester is the service. Its customer has 100.00 USD."""
    monkeypatch.setattr(score_requests, "ANSWER_S", 60)
    town = Town(replace(town_genesis(), governor=CENTRAL))
    payer, attester, listed, other = (town.open(each) for each in (ALDER, ALDER, BIRCH, BIRCH))
    town.seal(town.issues(payer, 100_00))
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    async with screening_bank(database, town, tmp_path) as bank:
        for level in (2, 3, 4):
            town.raise_level(level)
        rows = (
            LimitRow(SCREENING.number, 0, False, 0, REJECT),
            LimitRow(MONITORING.number, 0, False, 0, HOLD),
        )
        policy = {
            "roles": (NewRole(ATTESTER, attester.account, 0, ZERO),),
            "limit_sets": (LimitSet("USD", 2, NO_ACCOUNT, rows, ZERO),),
        }
        change = signed(
            town,
            ChangePolicy,
            town.root(ALDER),
            for_bank=True,
            limits=(),
            tiers=(),
            assets=(),
            **policy,
        )
        assert town.seal(change)[0].status == Status.SETTLED
        await bank.name(listed, "Oskel Varnik")
        await bank.publish(VARNIK)
        scorer, monitor = PaymentScorer(strict()), RuleMonitor()
        scorer.memory.require(FEATURE_VERSION)
        signing = ScoreAttester(
            town.genesis, attester.account, LocalSigner(spend_key(attester.key).secret)
        )
        handler = score_requests.ScoreRequestHandler(
            bank.books, scorer, signing, monitor, bank.screener
        )

        async def submit(raw: bytes):
            (attestation,) = await handler.scores([raw], town.now_ms, assess=True)
            assert await handler.scores([raw], town.now_ms, assess=True) == [attestation]
            assert [each.status for each in town.seal(attestation)] == [Status.SETTLED]
            return Assessment.of(TRANSACTION.decode(attestation).value), town.seal(raw)[0]

        yield SimpleNamespace(
            town=town,
            bank=bank,
            payer=payer,
            listed=listed,
            other=other,
            handler=handler,
            monitor=monitor,
            submit=submit,
        )
    await database.close()


async def test_a_hit_blocks_the_amount_until_it_is_cleared_and_released(it):
    town, database = it.town, it.bank.database
    assessment, outcome = await it.submit(town.pays(it.payer, it.listed, 60_00))
    assert (assessment[1:], outcome.reason) == ((True, None), RejectReason.DECLINED.number)
    assert assessment.score is not None
    assessment, outcome = await it.submit(town.pays(it.payer, it.other, 50_00))
    assert (assessment.screening_hit, outcome.reason) == (False, RejectReason.DECLINED.number)
    hit = (await it.bank.alerts())[0][1].hit
    await database.keep(confirm_hit, ALDER, hit, 2)
    await it.bank.clear_latest()
    (blocked,) = await database.read(blocked_payments, bytes.fromhex(hit))
    lift = {"reference": blocked.digest, "add": 0, "lift": int(RestrictionFlag.BLOCK_AMOUNT)}
    release = signed(
        town,
        Restrict,
        town.root(ALDER),
        holder=blocked.payer,
        whole_customer=False,
        by_authority=False,
        **lift,
    )
    assert town.seal(release)[0].status == Status.SETTLED
    _, outcome = await it.submit(town.pays(it.payer, it.listed, 60_00))
    assert outcome.status == Status.SETTLED


async def test_a_bank_can_release_a_hit_on_its_root_account(it):
    town, root = it.town, it.town.root(ALDER)
    rows = (LimitRow(SCREENING.number, 0, False, 0, REJECT),)
    unchanged = dict.fromkeys(("limits", "tiers", "assets", "roles"), ())
    limit_sets = (LimitSet("USD", 3, NO_ACCOUNT, rows, ZERO),)
    town.seal(
        town.issues(root, 10_00),
        signed(town, ChangePolicy, root, for_bank=True, limit_sets=limit_sets, **unchanged),
    )
    assert (await it.submit(town.pays(root, it.listed, 10_00)))[1].status == Status.REJECTED
    assert (await it.submit(town.pays(root, it.other, town.balance(root))))[
        1
    ].status == Status.REJECTED
    hit = (await it.bank.alerts())[0][1].hit
    (blocked,) = await it.bank.database.read(blocked_payments, bytes.fromhex(hit))
    target = {
        "holder": root.account,
        "whole_customer": False,
        "by_authority": False,
        "reference": blocked.digest,
    }
    freeze = signed(town, Restrict, root, add=int(RestrictionFlag.NO_DEBITS), lift=0, **target)
    release = signed(town, Restrict, root, add=0, lift=int(RestrictionFlag.BLOCK_AMOUNT), **target)
    assert [each.status for each in town.seal(freeze, release)] == [Status.REJECTED, Status.SETTLED]
    assert (await it.submit(town.pays(root, it.other, town.balance(root))))[
        1
    ].status == Status.SETTLED


async def test_a_repeated_request_does_not_get_the_result_of_an_earlier_list(it):
    await it.bank.name(it.other, "Marta Quill")
    raw = it.town.pays(it.payer, it.other, 1_00)
    (unordered,) = await it.handler.scores([raw], it.town.now_ms, assess=True)
    first = Assessment.of(TRANSACTION.decode(unordered).value)
    assert first.screening_hit is False
    await it.bank.publish(VARNIK, replace(VARNIK, id="8", name="QUILL, Marta"))
    second, outcome = await it.submit(raw)
    assert (second, outcome.status) == (first._replace(screening_hit=True), Status.REJECTED)


async def test_a_payer_cannot_wait_for_a_hit_to_expire(it):
    town = it.town
    raws = [town.pays(it.payer, each, 1_00) for each in (it.listed, it.other)]
    attestations = await it.handler.scores(raws, town.now_ms, assess=True)
    town.seal(*attestations)
    town.now_ms += 2 * SCORE_VALIDITY_MS
    assert [each.status for each in town.seal(*raws)] == [Status.REJECTED, Status.SETTLED]
    # A state proof shows how long an attestation exists, so that must not depend on the result.
    deadlines = [TRANSACTION.decode(each).valid_until_ms for each in (*attestations, *raws)]
    assert deadlines[:2] == deadlines[2:]


@pytest.mark.parametrize("is_required", [True, False])
async def test_a_clean_assessment_cannot_be_saved_for_later_if_it_is_required(it, is_required):
    """The payer replaces their key, so that the assessed payment does not use up its id."""
    town, new_key = it.town, 999
    row = LimitRow(SCREENING.number, 0, False, 0, REJECT, if_missing=REJECT)
    sets = (LimitSet("USD", 0, it.payer.account, (row,), ZERO),)
    fields = {"limits": (), "tiers": (), "assets": (), "roles": (), "limit_sets": sets}
    change = signed(town, ChangePolicy, town.root(ALDER), for_bank=True, **fields)
    assert town.seal(change)[0].status == Status.SETTLED
    raws = [town.pays(it.payer, each, 1_00) for each in (it.other, it.listed)]
    required = (0, 1, 7) if is_required else ()
    attestations = await it.handler.scores(raws, town.now_ms, True, required)
    assert len({TRANSACTION.decode(each).valid_until_ms for each in attestations}) == 1
    town.seal(*attestations)
    rekeyed, first = town.seal(town.replaces_keys(it.payer, new_key), raws[0])
    assert (rekeyed.status, first.reason) == (Status.SETTLED, RejectReason.WRONG_KEYS.number)
    town.now_ms += 2 * SCORE_VALIDITY_MS
    await it.bank.name(it.other, "Oskel Varnik")
    again = town.purse.sign(replace(TRANSACTION.decode(raws[0]), witnesses=()), new_key)
    (later,) = await it.handler.scores([again], town.now_ms, True, required)
    assert Assessment.of(TRANSACTION.decode(later).value).screening_hit
    assert town.seal(later)[0].reason == RejectReason.ID_TAKEN.number
    assert town.seal(again)[0].status == (Status.REJECTED if is_required else Status.SETTLED)


async def test_an_unordered_assessment_is_not_reused_much_later(it):
    raw = it.town.pays(it.payer, it.other, 1_00)
    first = await it.handler.scores([raw], it.town.now_ms, assess=True)
    assert await it.handler.scores([raw], it.town.now_ms + SCORE_VALIDITY_MS, assess=True) != first


async def test_the_basis_identifies_the_model_and_lists_but_cannot_be_guessed(it):
    raws = [it.town.pays(it.payer, it.listed, 1_00) for _ in range(2)]
    attestations = await it.handler.scores(raws, it.town.now_ms, assess=True)
    one, other = (TRANSACTION.decode(each).basis for each in attestations)
    sources = sha256(strict().digest + it.bank.screener.lists[ALDER].digest).digest()
    assert one[:16] == other[:16] == sources[:16]
    assert len({one[16:], other[16:], sources[16:]}) == 3


async def test_a_monitoring_rule_holds_a_payment(it):
    rules = parsed(rule_file("amount > 10", fields='asset = "USD"\naction = "hold"', bank=ALDER))
    it.monitor.active = {ALDER: rules}
    small, settled = await it.submit(it.town.may_wait(it.payer, it.other, 5_00))
    large, held = await it.submit(it.town.may_wait(it.payer, it.other, 20_00))
    assert (small.monitoring_hold, settled.status) == (False, Status.SETTLED)
    assert (large.monitoring_hold, held.status) == (True, Status.HELD)


async def test_every_leg_of_an_instruction_is_screened(it):
    legs = tuple(Leg(it.payer.account, each.account, "USD", 1_00) for each in (it.other, it.listed))
    raw = signed(it.town, Instruction, it.payer, legs=legs)
    (attestation,) = await it.handler.scores([raw], it.town.now_ms, assess=True)
    assert Assessment.of(TRANSACTION.decode(attestation).value).screening_hit


async def test_a_node_below_level_4_gets_only_scores(it):
    raws = it.town.pays(it.payer, it.listed, 1_00), it.town.may_wait(it.payer, it.listed, 1_00)
    (attestation,) = await it.handler.scores(raws, it.town.now_ms)
    assert TRANSACTION.decode(attestation).subject == Subject.SCORE
    assert await it.bank.alerts() == []
