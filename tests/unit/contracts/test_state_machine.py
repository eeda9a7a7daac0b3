"""Tests for block execution: each rejection reason, their precedence, and that no transaction is
consumed twice.
"""

import pytest
from msgspec.structs import replace

from tallystick.contracts.execution_cost import work_of
from tallystick.contracts.state import BlockResult
from tallystick.contracts.state_machine import check_block, execute_block
from tallystick.network.proofs.expiry_windows import OPEN_WINDOW, OpenWindow, window_key
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.genesis import Parameters, account_id
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transfer
from tests.unit.contracts.ledger import (
    BANK_A,
    BANK_B,
    CENTRAL_BANK,
    FundedLedger,
    fake_hash,
    make_checked,
    make_funded_ledger,
    make_genesis,
    make_witnesses,
    rejection_reason,
)
from tests.unit.network.wire.examples import activate_spare, change_members


@pytest.fixture
def scenario() -> FundedLedger:
    return make_funded_ledger()


def test_funded_payment_settles_exact_amount(scenario: FundedLedger) -> None:
    (outcome,) = scenario.ledger.execute(
        scenario.ledger.pays(scenario.alice, scenario.bob, 300, "alice")
    )
    assert (outcome.status, outcome.reason, outcome.final) == (Status.SETTLED, 0, True)
    assert scenario.ledger.balance(scenario.alice) == 99_700
    assert scenario.ledger.balance(scenario.bob) == 300


def test_outcome_identifies_transaction_and_position(scenario: FundedLedger) -> None:
    ledger = scenario.ledger
    first = ledger.pays(scenario.alice, scenario.bob, 1, "alice")
    second = ledger.pays(scenario.alice, scenario.bob, 2, "alice")
    height = ledger.height + 1
    _, outcome = ledger.execute(first, second)
    expected = make_checked(second)
    assert (outcome.version, outcome.lane, outcome.height, outcome.index) == (1, 0, height, 1)
    assert (outcome.body_id, outcome.digest) == (expected.body_id, expected.digest)
    assert (outcome.kind, outcome.account, outcome.id) == (3, scenario.alice, second.id)


def test_funds_received_earlier_in_block_are_spendable(scenario: FundedLedger) -> None:
    ledger = scenario.ledger
    outcomes = ledger.execute(
        ledger.pays(scenario.alice, scenario.bob, 400, "alice"),
        ledger.pays(scenario.bob, scenario.alice, 400, "bob"),
    )
    assert [outcome.status for outcome in outcomes] == [Status.SETTLED, Status.SETTLED]
    assert ledger.balance(scenario.bob) == 0


def test_account_opened_earlier_in_block_can_receive(scenario: FundedLedger) -> None:
    ledger = scenario.ledger
    serial = 2
    carol = account_id(ledger.chain, BANK_A, serial)
    opened, paid = ledger.execute(
        ledger.opens(BANK_A, "a", ["carol"]), ledger.pays(scenario.alice, carol, 5, "alice")
    )
    assert (opened.opened, opened.kind) == (carol, 1)
    assert paid.status == Status.SETTLED
    assert ledger.accounts[carol].serial == serial


def test_payment_can_spend_exact_balance_but_no_more(scenario: FundedLedger) -> None:
    ledger = scenario.ledger
    ledger.execute(ledger.pays(scenario.alice, scenario.bob, 10, "alice"))
    over, exact = ledger.execute(
        ledger.pays(scenario.bob, scenario.alice, 11, "bob"),
        ledger.pays(scenario.bob, scenario.alice, 10, "bob"),
    )
    assert rejection_reason(over) is RejectReason.INSUFFICIENT_FUNDS
    assert len(over.findings) == 2, "the rules ran before the funds were looked at"
    assert exact.status == Status.SETTLED


def test_invalid_transfer_is_rejected_with_reason(scenario: FundedLedger) -> None:
    ledger, alice, bob = scenario.ledger, scenario.alice, scenario.bob
    unknown_account = fake_hash("nobody")[:20]
    transfers = {
        RejectReason.UNKNOWN_ACCOUNT: ledger.pays(unknown_account, bob, 1, "alice"),
        RejectReason.WRONG_KEYS: ledger.pays(alice, bob, 1, "bob"),
        RejectReason.UNKNOWN_CREDITOR: ledger.pays(alice, unknown_account, 1, "alice"),
        RejectReason.UNKNOWN_ASSET: ledger.pays(alice, bob, 1, "alice", asset="GBP"),
        RejectReason.SAME_ACCOUNT: ledger.pays(alice, alice, 1, "alice"),
        RejectReason.CAP_PER_PAYMENT: ledger.pays(alice, bob, 501, "alice"),
        RejectReason.INSUFFICIENT_FUNDS: ledger.pays(bob, alice, 1, "bob"),
    }
    before = {account: ledger.balance(account) for account in (alice, bob)}
    outcomes = ledger.execute(*transfers.values())
    assert [rejection_reason(outcome) for outcome in outcomes] == list(transfers)
    assert {outcome.status for outcome in outcomes} == {Status.REJECTED}
    assert before == {account: ledger.balance(account) for account in (alice, bob)}


def test_paying_in_asset_never_owned_gives_insufficient_funds(scenario: FundedLedger) -> None:
    (outcome,) = scenario.ledger.execute(
        scenario.ledger.pays(scenario.bob, scenario.alice, 1, "bob", asset="EUR")
    )
    assert rejection_reason(outcome) is RejectReason.INSUFFICIENT_FUNDS


def test_settlement_deadline_is_inclusive(scenario: FundedLedger) -> None:
    ledger, time = scenario.ledger, scenario.ledger.time_ms
    late, at_deadline, no_deadline = ledger.execute(
        ledger.pays(scenario.alice, scenario.bob, 1, "alice", settle_by_ms=time - 1),
        ledger.pays(scenario.alice, scenario.bob, 1, "alice", settle_by_ms=time),
        ledger.pays(scenario.alice, scenario.bob, 1, "alice"),
    )
    assert (late.status, rejection_reason(late)) == (Status.EXPIRED, RejectReason.SETTLE_BY_PASSED)
    assert late.findings == ()
    assert at_deadline.status == no_deadline.status == Status.SETTLED


def test_expiry_takes_precedence_over_other_errors(scenario: FundedLedger) -> None:
    ledger = scenario.ledger
    (outcome,) = ledger.execute(
        ledger.pays(scenario.alice, scenario.alice, 9_999, "alice", asset="GBP", settle_by_ms=1)
    )
    assert outcome.status == Status.EXPIRED


# -- exactly once --


def test_repeated_transaction_invalidates_block(scenario: FundedLedger) -> None:
    ledger = scenario.ledger
    payment = ledger.pays(scenario.alice, scenario.bob, 1, "alice")
    ledger.execute(payment)
    assert check_block(ledger, ledger.block(payment)) is RejectReason.ALREADY_ORDERED


def test_rejected_transaction_cannot_be_replayed(scenario: FundedLedger) -> None:
    ledger = scenario.ledger
    payment = ledger.pays(scenario.alice, scenario.bob, 501, "alice")
    ledger.execute(payment)
    assert check_block(ledger, ledger.block(payment)) is RejectReason.ALREADY_ORDERED


def test_duplicate_within_block_is_invalid(scenario: FundedLedger) -> None:
    ledger = scenario.ledger
    payment = ledger.pays(scenario.alice, scenario.bob, 1, "alice")
    assert check_block(ledger, ledger.block(payment, payment)) is RejectReason.ALREADY_ORDERED


def test_same_digest_with_different_keys_cannot_share_block(scenario: FundedLedger) -> None:
    ledger = scenario.ledger
    payment = ledger.pays(scenario.alice, scenario.bob, 1, "alice")
    forged = replace(payment, witnesses=make_witnesses("mallory"))
    assert check_block(ledger, ledger.block(forged, payment)) is RejectReason.ALREADY_ORDERED


def test_wrong_key_does_not_consume_digest_or_id(scenario: FundedLedger) -> None:
    """A malicious validator signs Alice's message with its own key and orders that transaction
    first.
    """
    ledger = scenario.ledger
    payment = ledger.pays(scenario.alice, scenario.bob, 7, "alice")
    forged = replace(payment, witnesses=make_witnesses("mallory"))
    assert make_checked(forged).digest == make_checked(payment).digest
    (rejected,) = ledger.execute(forged)
    assert rejection_reason(rejected) is RejectReason.WRONG_KEYS
    assert check_block(ledger, ledger.block(forged)) is RejectReason.ALREADY_ORDERED

    (settled,) = ledger.execute(payment)
    assert settled.status == Status.SETTLED
    replay = replace(payment, witnesses=make_witnesses("trudy"))
    assert check_block(ledger, ledger.block(replay)) is RejectReason.ALREADY_ORDERED, (
        "once the digest has its outcome, no key brings it back"
    )


def test_reused_id_is_rejected_and_moves_nothing(scenario: FundedLedger) -> None:
    ledger = scenario.ledger
    first = ledger.pays(scenario.alice, scenario.bob, 1, "alice")
    second = ledger.pays(scenario.alice, scenario.bob, 2, "alice", payment_id=first.id)
    third = ledger.pays(scenario.alice, scenario.bob, 3, "alice", payment_id=first.id)
    settled, same_block = ledger.execute(first, second)
    (later_block,) = ledger.execute(third)
    assert settled.status == Status.SETTLED
    assert rejection_reason(same_block) is rejection_reason(later_block) is RejectReason.ID_TAKEN
    assert ledger.balance(scenario.bob) == 1
    assert ledger.ids[scenario.alice + first.id][1] == make_checked(first).digest
    assert make_checked(second).body_id in ledger.bodies


def test_rejected_payment_consumes_its_id(scenario: FundedLedger) -> None:
    ledger = scenario.ledger
    first = ledger.pays(scenario.alice, scenario.bob, 501, "alice")
    second = ledger.pays(scenario.alice, scenario.bob, 2, "alice", payment_id=first.id)
    ledger.execute(first)
    (outcome,) = ledger.execute(second)
    assert rejection_reason(outcome) is RejectReason.ID_TAKEN


def test_different_accounts_may_share_id(scenario: FundedLedger) -> None:
    ledger = scenario.ledger
    first = ledger.pays(scenario.alice, scenario.bob, 3, "alice")
    second = ledger.pays(scenario.bob, scenario.alice, 2, "bob", payment_id=first.id)
    assert [outcome.status for outcome in ledger.execute(first, second)] == [1, 1]


def test_deadline_window_commits_to_consumed_transactions(scenario: FundedLedger) -> None:
    ledger = scenario.ledger
    start = ledger.time_ms + 600_000
    good = ledger.pays(scenario.alice, scenario.bob, 1, "alice", until_ms=start)
    bad = ledger.pays(scenario.alice, scenario.bob, 2, "mallory", until_ms=start + 59_999)
    other = ledger.pays(scenario.alice, scenario.bob, 3, "alice", until_ms=start + 60_000)
    ledger.execute(good, other, bad)
    pieces = b"".join(
        body.transaction.account + body.transaction.id + body.digest + flag + body.body_id
        for body, flag in ((make_checked(good), b"\1"), (make_checked(bad), b"\0"))
    )
    running_hash = Tag(b"tallystick/window").hash(bytes(32) + pieces)
    window = OPEN_WINDOW.decode(ledger.records[window_key(start)])
    assert window == OpenWindow(2, 1, running_hash)
    assert OPEN_WINDOW.decode(ledger.records[window_key(start + 60_000)]).count == 1

    later = ledger.pays(scenario.alice, scenario.bob, 4, "alice", until_ms=start)
    ledger.execute(later)
    body = make_checked(later)
    updated = OPEN_WINDOW.decode(ledger.records[window_key(start)])
    piece = body.transaction.account + body.transaction.id + body.digest + b"\1" + body.body_id
    assert updated == OpenWindow(3, 2, Tag(b"tallystick/window").hash(running_hash + piece))


# -- authorization --


def test_signature_count_must_equal_threshold() -> None:
    scenario = make_funded_ledger()
    ledger = scenario.ledger
    (opened,) = ledger.execute(ledger.opens(BANK_A, "a", ["x", "y", "z"], threshold=2))
    joint = opened.opened
    ledger.execute(ledger.build_issue(joint, 100))

    def reason(*signers: str) -> RejectReason | None:
        (outcome,) = ledger.execute(ledger.pays(joint, scenario.bob, 1, *signers))
        return rejection_reason(outcome)

    assert reason("x") is RejectReason.WRONG_KEYS
    assert reason("x", "y", "z") is RejectReason.WRONG_KEYS
    assert reason("x", "mallory") is RejectReason.WRONG_KEYS
    assert reason("x", "x") is RejectReason.WRONG_KEYS
    assert reason() is RejectReason.WRONG_KEYS
    assert reason("x", "z") is None


def test_extra_signature_is_rejected(scenario: FundedLedger) -> None:
    ledger = scenario.ledger
    payments = [ledger.pays(scenario.alice, scenario.bob, 1, "alice") for _ in range(2)]
    right, foreign = make_witnesses("alice") + make_witnesses("mallory")
    outcomes = ledger.execute(
        replace(payments[0], witnesses=(right, foreign)),
        replace(payments[1], witnesses=(foreign, right)),
    )
    assert [rejection_reason(outcome) for outcome in outcomes] == [RejectReason.WRONG_KEYS] * 2


def test_only_root_account_can_open_accounts_and_serials_increase(scenario: FundedLedger) -> None:
    ledger = scenario.ledger
    by_alice = replace(
        ledger.opens(BANK_A, "a", ["k"]), account=scenario.alice, witnesses=make_witnesses("alice")
    )
    rejected, second, third = ledger.execute(
        by_alice, ledger.opens(BANK_A, "a", ["k"], tier=0), ledger.opens(BANK_A, "a", ["k"])
    )
    assert rejection_reason(rejected) is RejectReason.NOT_PERMITTED
    assert rejected.opened == b""
    serials = [ledger.accounts[outcome.opened].serial for outcome in (second, third)]
    assert serials == [2, 3]
    assert ledger.accounts[second.opened].tier == 0
    assert ledger.accounts[second.opened].participant == BANK_A


def test_root_account_can_pay_and_receive(scenario: FundedLedger) -> None:
    ledger = scenario.ledger
    root = ledger.root(BANK_B)
    assert [
        outcome.status
        for outcome in ledger.execute(
            ledger.pays(scenario.alice, root, 400, "alice"),
            ledger.pays(root, scenario.bob, 400, "b"),
        )
    ] == [1, 1]
    assert ledger.balance(scenario.bob) == 400


def test_only_issuer_root_account_can_issue(scenario: FundedLedger) -> None:
    ledger = scenario.ledger
    foreign = ledger.build_issue(scenario.alice, 1, issuer=BANK_A, signer="a")
    (opened,) = ledger.execute(ledger.opens(CENTRAL_BANK, "cb", ["clerk"]))
    clerk = replace(
        ledger.build_issue(scenario.alice, 1),
        account=opened.opened,
        witnesses=make_witnesses("clerk"),
    )
    unknown_asset = ledger.build_issue(scenario.alice, 1, "GBP")
    unknown_creditor = ledger.build_issue(fake_hash("nobody")[:20], 1)
    reasons = [
        rejection_reason(outcome)
        for outcome in ledger.execute(foreign, clerk, unknown_asset, unknown_creditor)
    ]
    assert reasons == [
        RejectReason.NOT_ISSUER,
        RejectReason.NOT_ISSUER,
        RejectReason.UNKNOWN_ASSET,
        RejectReason.UNKNOWN_CREDITOR,
    ]


def test_supply_cannot_exceed_cap() -> None:
    scenario = make_funded_ledger(usd=999_990, eur=0)
    ledger = scenario.ledger
    over, exact, one_more = ledger.execute(
        ledger.build_issue(scenario.bob, 11),
        ledger.build_issue(scenario.bob, 10),
        ledger.build_issue(scenario.bob, 1),
    )
    assert rejection_reason(over) is RejectReason.SUPPLY_CAP
    assert exact.status == Status.SETTLED
    assert rejection_reason(one_more) is RejectReason.SUPPLY_CAP
    assert exact.findings == ()


# -- block validity --


@pytest.mark.parametrize(
    ("offset_ms", "reason"),
    [
        (-1, RejectReason.PAST_DEADLINE),
        (0, None),
        (86_400_000, None),
        (86_400_001, RejectReason.TOO_FAR_DEADLINE),
    ],
)
def test_deadline_range_is_inclusive(
    scenario: FundedLedger, offset_ms: int, reason: RejectReason | None
) -> None:
    ledger = scenario.ledger
    payment = ledger.pays(
        scenario.alice, scenario.bob, 1, "alice", until_ms=ledger.time_ms + offset_ms
    )
    assert check_block(ledger, ledger.block(payment)) is reason


def test_block_for_other_chain_or_lane_is_invalid(scenario: FundedLedger) -> None:
    ledger = scenario.ledger
    payment = ledger.pays(scenario.alice, scenario.bob, 1, "alice")
    for changed, reason in (
        (replace(payment, chain=ledger.chain + 1), RejectReason.WRONG_CHAIN),
        (replace(payment, lane=1), RejectReason.WRONG_LANE),
    ):
        assert check_block(ledger, ledger.block(changed)) is reason


def test_block_is_limited_by_count_and_cost() -> None:
    scenario = make_funded_ledger(
        make_genesis(parameters=Parameters(block_transactions_max=3, block_work_max=42))
    )
    ledger = scenario.ledger
    payments = [ledger.pays(scenario.alice, scenario.bob, 1, "alice") for _ in range(4)]
    assert work_of(payments[0]) == 14
    assert check_block(ledger, ledger.block(*payments[:3])) is None
    assert check_block(ledger, ledger.block(*payments)) is RejectReason.BLOCK_TOO_LARGE
    heavy = replace(payments[2], witnesses=make_witnesses("alice", "x"))
    block = ledger.block(*payments[:2], heavy)
    assert check_block(ledger, block) is RejectReason.BLOCK_TOO_LARGE


def test_transaction_above_cost_limit_is_valid_if_alone_in_block() -> None:
    scenario = make_funded_ledger(make_genesis(parameters=Parameters(block_work_max=30)))
    ledger = scenario.ledger
    heavy = ledger.pays(scenario.alice, scenario.bob, 1, "x", "y", "z")
    assert work_of(heavy) > 30
    assert check_block(ledger, ledger.block(heavy)) is None


def test_cost_includes_signatures_and_new_keys(scenario: FundedLedger) -> None:
    opening = scenario.ledger.opens(BANK_A, "a", ["k1", "k2", "k3"])
    assert work_of(opening) == 10 + 4 + 3


def test_execution_cost_accounts_for_added_validators() -> None:
    """Only one checkpoint key is counted. Otherwise an account other than the governor could fill a
    block with two transactions.
    """
    change, spare = replace(change_members(), witnesses=()), replace(activate_spare(), witnesses=())
    assert work_of(spare) == 4 + 32 + 750
    assert work_of(change) == 4 + 2 * 32 + 750
    assert work_of(replace(change, checkpoint_keys=())) == 4 + 2 * 32


def test_empty_block_changes_nothing(scenario: FundedLedger) -> None:
    block = scenario.ledger.block()
    assert check_block(scenario.ledger, block) is None
    result = execute_block(scenario.ledger, block)
    assert result == BlockResult({}, {}, [], [], {}, [], {})


def test_execution_does_not_mutate_input_state(scenario: FundedLedger) -> None:
    ledger = scenario.ledger
    before = {name: account.encode() for name, account in ledger.accounts.items()}
    execute_block(ledger, ledger.block(ledger.pays(scenario.alice, scenario.bob, 5, "alice")))
    assert before == {name: account.encode() for name, account in ledger.accounts.items()}


def test_only_changed_accounts_are_written(scenario: FundedLedger) -> None:
    ledger = scenario.ledger
    rejected = ledger.pays(scenario.alice, scenario.bob, 501, "alice")
    settled = ledger.pays(scenario.alice, ledger.root(BANK_B), 5, "alice")
    assert execute_block(ledger, ledger.block(rejected)).accounts == {}
    written = execute_block(ledger, ledger.block(settled)).accounts
    assert set(written) == {scenario.alice, ledger.root(BANK_B)}


def test_transfers_with_extreme_values_get_an_outcome(scenario: FundedLedger) -> None:
    """Execution is a total function: every well-typed transaction gets an outcome."""
    ledger = scenario.ledger
    extremes = [1, 2**63 - 1]
    accounts = [scenario.alice, scenario.bob, bytes(20), b"\xff" * 20, ledger.root(BANK_A)]
    payments: list[Transfer] = [
        ledger.pays(debtor, creditor, amount, "alice", asset=asset, settle_by_ms=settle_by)
        for debtor in accounts
        for creditor in accounts
        for amount in extremes
        for asset, settle_by in (("USD", 0), ("ZZZZZZZZZZZZ", 2**53 - 1))
    ]
    outcomes = ledger.execute(*payments)
    assert len(outcomes) == len(payments) == 100
