"""Property tests that compare the contracts with a simple model: balances, supply, exactly-once
execution, rolling totals, and dependence on order and time alone.

The model keeps a list of settled payments and sums it for every decision, which is slow but
obviously correct.
"""

from dataclasses import dataclass, field
from itertools import pairwise

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from tallystick.contracts.aml.rolling_window import BUCKETS, Window
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.contracts.state import ASSET, Account, asset_key
from tallystick.contracts.state_machine import check_block, execute_block
from tallystick.network.proofs.receipts import Outcome
from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Issue, Transaction, Transfer
from tests.unit.contracts.ledger import (
    BANK_A,
    BANK_B,
    HOUR_MS,
    FakeLedger,
    default_rules,
    fake_hash,
    make_checked,
    make_funded_ledger,
    make_witnesses,
    rejection_reason,
)

SIGNERS = ("alice", "bob", "a", "mallory")
ASSETS = ("USD", "EUR", "GBP")
LIMITS = {(rule.rule, rule.asset, rule.tier): rule.limit_minor for rule in default_rules()}


@dataclass(frozen=True)
class Intent:
    """An attempted payment. Accounts are given as indexes so that shrunk examples stay readable."""

    debtor: int
    creditor: int
    amount: int
    asset: str
    signer: str | None
    """The signing key, or None for the correct one."""
    repeats_id: bool
    settle_by_offset_ms: int | None


FUNDED = Intent(0, 1, 100, "USD", signer=None, repeats_id=False, settle_by_offset_ms=None)
UNFUNDED = Intent(1, 0, 101, "USD", signer=None, repeats_id=False, settle_by_offset_ms=None)
FORGED = Intent(0, 1, 100, "USD", signer="bob", repeats_id=False, settle_by_offset_ms=None)
INTENTS = st.builds(
    Intent,
    debtor=st.integers(0, 3),
    creditor=st.integers(0, 3),
    amount=st.one_of(st.integers(1, 700), st.sampled_from([500, 501, 1000, 5000, 5001])),
    asset=st.sampled_from(("USD", "USD", "EUR", "GBP")),
    signer=st.sampled_from((None, None, None, None, *SIGNERS)),
    repeats_id=st.sampled_from((False, False, False, True)),
    settle_by_offset_ms=st.sampled_from((None, None, None, -1, 0, 1)),
)
BLOCKS = st.lists(
    st.tuples(
        st.sampled_from((0, 1, HOUR_MS // 2, HOUR_MS, 23 * HOUR_MS)), st.lists(INTENTS, max_size=8)
    ),
    max_size=10,
)


@dataclass
class Model:
    """A simple reference model of the ledger."""

    keys: dict[bytes, str]
    tiers: dict[bytes, int]
    balances: dict[tuple[bytes, str], int] = field(default_factory=dict)
    ids: set[tuple[bytes, bytes]] = field(default_factory=set)
    settled: list[tuple[int, bytes, str, int]] = field(default_factory=list)

    def decide(self, payment: Transfer, signer: str, time_ms: int) -> RejectReason | None:
        debtor, asset, amount = payment.account, payment.asset, payment.amount_minor
        if debtor not in self.keys:
            return RejectReason.UNKNOWN_ACCOUNT
        if self.keys[debtor] != signer:
            return RejectReason.WRONG_KEYS
        if (debtor, payment.id) in self.ids:
            return RejectReason.ID_TAKEN
        self.ids.add((debtor, payment.id))
        if payment.settle_by_ms and time_ms > payment.settle_by_ms:
            return RejectReason.SETTLE_BY_PASSED
        if asset == "GBP":
            return RejectReason.UNKNOWN_ASSET
        if debtor == payment.creditor:
            return RejectReason.SAME_ACCOUNT
        if payment.creditor not in self.keys:
            return RejectReason.UNKNOWN_CREDITOR
        if amount > LIMITS[1, asset, self.tiers[debtor]]:
            return RejectReason.CAP_PER_PAYMENT
        if self.sent(debtor, asset, time_ms) + amount > LIMITS[4, asset, self.tiers[debtor]]:
            return RejectReason.ROLLING_TOTAL
        if self.balances.get((debtor, asset), 0) < amount:
            return RejectReason.INSUFFICIENT_FUNDS
        self.adjust_balance(debtor, asset, -amount)
        self.adjust_balance(payment.creditor, asset, amount)
        self.settled.append((time_ms // HOUR_MS, debtor, asset, amount))
        return None

    def adjust_balance(self, account: bytes, asset: str, amount: int) -> None:
        self.balances[account, asset] = self.balances.get((account, asset), 0) + amount

    def sent(self, debtor: bytes, asset: str, time_ms: int) -> int:
        current_hour = time_ms // HOUR_MS
        return sum(
            amount
            for hour, payer, paid_asset, amount in self.settled
            if (payer, paid_asset) == (debtor, asset) and current_hour - hour < 25
        )


def build_ledger_and_model() -> tuple[FakeLedger, Model, list[bytes]]:
    fixture = make_funded_ledger(usd=2_000, eur=6_000)
    ledger = fixture.ledger
    root = ledger.root(BANK_A)
    model = Model(
        keys={fixture.alice: "alice", fixture.bob: "bob", root: "a", ledger.root(BANK_B): "b"},
        tiers={fixture.alice: 2, fixture.bob: 2, root: 3, ledger.root(BANK_B): 3},
    )
    model.adjust_balance(fixture.alice, "USD", 2_000)
    model.adjust_balance(fixture.alice, "EUR", 6_000)
    return ledger, model, [fixture.alice, fixture.bob, root, fake_hash("nobody")[:20]]


def build_payment(
    ledger: FakeLedger, account_ids: list[bytes], intent: Intent, model: Model, last_id: bytes
) -> tuple[Transfer, str]:
    debtor = account_ids[intent.debtor]
    signer = intent.signer or model.keys.get(debtor, "mallory")
    offset = intent.settle_by_offset_ms
    payment = ledger.pays(
        debtor,
        account_ids[intent.creditor],
        intent.amount,
        signer,
        asset=intent.asset,
        settle_by_ms=0 if offset is None else ledger.time_ms + offset,
    )
    return (replace(payment, id=last_id) if intent.repeats_id else payment), signer


@pytest.mark.parametrize("level", [1, NEWEST])
@settings(max_examples=120, deadline=None)
@given(blocks=BLOCKS)
@example(blocks=[(0, [FUNDED, UNFUNDED, FORGED])])
def test_contracts_agree_with_reference_model(
    level: int, blocks: list[tuple[int, list[Intent]]]
) -> None:
    ledger, model, account_ids = build_ledger_and_model()
    for next_level in range(2, level + 1):
        ledger.upgrade_to(next_level)
    last_id = fake_hash("first")
    for elapsed_ms, intents in blocks:
        ledger.time_ms += elapsed_ms
        payments: list[Transaction] = []
        expected: list[RejectReason | None] = []
        for intent in intents:
            payment, signer = build_payment(ledger, account_ids, intent, model, last_id)
            if {make_checked(payment).digest} & {
                make_checked(other).digest for other in payments
            } or (
                ledger.ids.get(payment.account + payment.id, (0, b""))[1]
                == make_checked(payment).digest
                or make_checked(payment).body_id in ledger.bodies
            ):
                continue  # a duplicate invalidates the block; unit tests cover that
            last_id = payment.id
            payments.append(payment)
            expected.append(model.decide(payment, signer, ledger.time_ms))
        outcomes = ledger.execute(*payments)
        assert [rejection_reason(outcome) for outcome in outcomes] == expected
        _assert_matches_model(ledger, model, account_ids)
        if level == 1:  # later outcomes have only a commitment to their findings
            _assert_findings_consistent(outcomes)


def _assert_matches_model(ledger: FakeLedger, model: Model, account_ids: list[bytes]) -> None:
    for asset, supply in (("USD", 2_000), ("EUR", 6_000)):
        balances = {
            account_id: account.balance(asset) for account_id, account in ledger.accounts.items()
        }
        assert sum(balances.values()) == supply
        assert min(balances.values()) >= 0
        assert ASSET.decode(ledger.records[asset_key(asset)]).supply_minor == supply
        for account_id in account_ids[:3]:
            assert balances[account_id] == model.balances.get((account_id, asset), 0)
            window = ledger.accounts[account_id].window(asset)
            hour = ledger.time_ms // HOUR_MS
            sent = window.sent_minor(hour) if window else 0
            assert sent == model.sent(account_id, asset, ledger.time_ms)
    for account in ledger.accounts.values():
        assert Account.decode(account.encode(), account.seed) == account


def _assert_findings_consistent(outcomes: list[Outcome]) -> None:
    for outcome in outcomes:
        rules_ran = rejection_reason(outcome) in {
            None,
            RejectReason.CAP_PER_PAYMENT,
            RejectReason.ROLLING_TOTAL,
            RejectReason.INSUFFICIENT_FUNDS,
        }
        assert [finding.rule for finding in outcome.findings] == ([1, 4] if rules_ran else [])
        for finding in outcome.findings:
            assert (finding.outcome == 0) == (finding.observed_minor <= finding.threshold_minor)


@settings(max_examples=60, deadline=None)
@given(st.lists(INTENTS, min_size=1, max_size=12), st.lists(st.integers(0, 12), max_size=4))
def test_outcomes_do_not_depend_on_block_boundaries(intents: list[Intent], cuts: list[int]) -> None:
    single_block_ledger, model, account_ids = build_ledger_and_model()
    multi_block_ledger, _, _ = build_ledger_and_model()
    payments = [
        build_payment(single_block_ledger, account_ids, intent, model, b"")[0] for intent in intents
    ]
    payments = [payment for payment in payments if len(payment.id) == 32]
    boundaries = sorted({0, len(payments), *(cut for cut in cuts if cut < len(payments))})
    single_outcomes = single_block_ledger.execute(*payments)
    split_outcomes = [
        outcome
        for start, end in pairwise(boundaries)
        for outcome in multi_block_ledger.execute(*payments[start:end])
    ]
    assert [(o.digest, o.status, o.reason, o.findings) for o in single_outcomes] == [
        (o.digest, o.status, o.reason, o.findings) for o in split_outcomes
    ]
    assert single_block_ledger.accounts == multi_block_ledger.accounts
    assert single_block_ledger.ids == multi_block_ledger.ids
    assert single_block_ledger.bodies == multi_block_ledger.bodies


@settings(max_examples=60, deadline=None)
@given(st.lists(INTENTS, max_size=8))
def test_block_execution_is_deterministic(intents: list[Intent]) -> None:
    ledger, model, account_ids = build_ledger_and_model()
    payments = [
        build_payment(ledger, account_ids, intent, model, fake_hash("x"))[0] for intent in intents
    ]
    unique = list({make_checked(payment).digest: payment for payment in payments}.values())
    block = ledger.block(*unique)
    assert check_block(ledger, block) is None
    assert execute_block(ledger, block) == execute_block(ledger, block)


@settings(max_examples=60, deadline=None)
@given(st.lists(st.tuples(st.integers(1, 2**63 - 1), st.booleans(), st.booleans()), max_size=8))
def test_issuance_conserves_supply_up_to_any_cap(amounts: list[tuple[int, bool, bool]]) -> None:
    ledger, _, account_ids = build_ledger_and_model()
    ledger.records[asset_key("USD")] = ASSET.encode(
        replace(ASSET.decode(ledger.records[asset_key("USD")]), supply_cap_minor=AMOUNT_MINOR_MAX)
    )
    issues: list[Issue] = []
    for amount, is_unauthorized, to_bob in amounts:
        issue = ledger.build_issue(account_ids[int(to_bob)], amount)
        issues.append(
            replace(issue, witnesses=make_witnesses("mallory")) if is_unauthorized else issue
        )
    outcomes = ledger.execute(*issues)
    issued = sum(
        issue.amount_minor
        for issue, outcome in zip(issues, outcomes, strict=True)
        if outcome.status == 1
    )
    supply = ASSET.decode(ledger.records[asset_key("USD")]).supply_minor
    total_balance = sum(account.balance("USD") for account in ledger.accounts.values())
    assert total_balance == supply == 2_000 + issued <= AMOUNT_MINOR_MAX


@given(
    st.lists(
        st.tuples(st.integers(0, 30), st.one_of(st.integers(1, 9), st.just(AMOUNT_MINOR_MAX))),
        min_size=1,
        max_size=60,
    ),
    st.integers(0, 40),
)
def test_rolling_total_is_saturating_sum_of_last_25_hours(
    payments: list[tuple[int, int]], later: int
) -> None:
    hour, window = 1_000, None
    history: list[tuple[int, int]] = []
    for gap, amount in payments:
        hour += gap
        window = window.with_payment(hour, amount) if window else Window(hour, amount, 0)
        history.append((hour, amount))
        window.check()
    assert window is not None
    query_hour = hour + later
    expected = sum(
        amount for payment_hour, amount in history if query_hour - payment_hour < BUCKETS
    )
    assert window.sent_minor(query_hour) == min(AMOUNT_MINOR_MAX, expected)
