"""Compares banks' daily totals and customers' limit usage with sums over all payments."""

from collections import defaultdict
from functools import cache

import pytest

from tallystick.contracts.aml.active_limits import active_rules, encode_genesis_rules
from tallystick.contracts.aml.headroom import compute_headroom
from tallystick.network.proofs.receipts import OUTCOME
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transfer
from tallystick.network.wire.transactions.codec import decode
from tallystick.services.database.queries.account_lookup import (
    find_accounts_near_limit,
    get_limit_usage,
    list_accounts,
)
from tallystick.services.database.queries.bank_totals import (
    count_rejections,
    list_bank_flows,
    list_throughput,
)
from tallystick.services.database.visibility import Viewer
from tests.books.ledgers import (
    ALDER,
    BIRCH,
    CAP_MINOR,
    CENTRAL,
    START_MS,
    FakeLedger,
    build_random_ledger,
)
from tests.books.populated_books import RunQuery

SUPERVISOR = Viewer("supervisor", everything=True)
HOUR_MS = 3_600_000


@cache
def fake_ledger() -> FakeLedger:
    """Return two days of payments, after which one customer nears their limit and another pays with
    a deadline.
    """
    ledger = build_random_ledger(21, blocks=30, payments=25, customer_count=9, pause_ms=2 * HOUR_MS)
    alice, bob = ledger.open(ALDER), ledger.open(BIRCH)
    ledger.seal(ledger.make_issue(alice, 30_000_00), ledger.make_issue(bob, 30_000_00))
    for _ in range(3):
        ledger.seal(ledger.make_transfer(alice, bob, CAP_MINOR))
    ledger.seal(ledger.make_transfer(alice, bob, CAP_MINOR - 1_00))
    ledger.seal(ledger.make_transfer(bob, alice, 7_00, settle_by_ms=ledger.now_ms + HOUR_MS))
    ledger.seal(ledger.make_transfer(bob, alice, 8_00, settle_by_ms=ledger.now_ms))
    return ledger


def list_transfers() -> list[tuple[int, Transfer, int | None, int | None, int]]:
    """Return (time, payment, payer's bank, payee's bank, reason) for each transfer, in ledger
    order.
    """
    result = []
    for block in fake_ledger().blocks:
        for raw, leaf in zip(block.bodies, block.outcomes, strict=True):
            transfer = decode(raw)
            if isinstance(transfer, Transfer):
                sides = (
                    fake_ledger().ledger.account(account_id)
                    for account_id in (transfer.account, transfer.creditor)
                )
                banks = [None if account is None else account.participant for account in sides]
                result.append((block.header.time_ms, transfer, *banks, OUTCOME.decode(leaf).reason))
    return result  # type: ignore[return-value]


def quarter_after(share: float) -> int:
    """Return the start of the quarter hour at the fraction `share` of the test ledger's history."""
    return int(START_MS + share * (fake_ledger().now_ms - START_MS)) // 900_000 * 900_000


@pytest.mark.parametrize("shares", [(0.0, 1.1), (0.3, 0.7), (0.5, 0.5)])
def test_bank_flows_and_liquidity_match_model(ask: RunQuery, shares: tuple[float, float]) -> None:
    begin, end = map(quarter_after, shares)
    sums: defaultdict[tuple[str, int], list[int]] = defaultdict(lambda: [0, 0, 0, 0])
    for time_ms, transfer, payer, payee, reason in list_transfers():
        if not begin <= time_ms < end or reason or payer is None or payee is None:
            continue
        payer_sums, payee_sums = sums[transfer.asset, payer], sums[transfer.asset, payee]
        payer_sums[0], payer_sums[2] = payer_sums[0] + transfer.amount_minor, payer_sums[2] + 1
        payee_sums[1] += transfer.amount_minor
        payer_sums[3] = max(payer_sums[3], payer_sums[0] - payer_sums[1])
    bank_flows = ask(list_bank_flows, SUPERVISOR, begin, end)
    actual = {
        (flow.asset.code, flow.participant): [
            flow.out_minor,
            flow.in_minor,
            flow.payments,
            flow.liquidity_max_minor,
        ]
        for flow in bank_flows
        if flow.out_minor or flow.in_minor
    }
    assert actual == sums
    assert sum(flow.net_minor for flow in bank_flows) == 0


def test_timed_obligations_count_as_met_or_missed(ask: RunQuery) -> None:
    birch = next(
        flow
        for flow in ask(list_bank_flows, SUPERVISOR, quarter_after(0.99), fake_ledger().now_ms + 1)
        if (flow.participant, flow.asset.code) == (BIRCH, "USD")
    )
    assert (birch.timed, birch.timed_minor, birch.missed) == (1, 7_00, 1)


def test_throughput_equals_settled_total(ask: RunQuery) -> None:
    quarters = ask(list_throughput, SUPERVISOR, "EUR", START_MS, fake_ledger().now_ms + 1)
    amounts = [
        transfer.amount_minor
        for _, transfer, _, _, reason in list_transfers()
        if not reason and transfer.asset == "EUR"
    ]
    assert sum(quarter.settled_minor for quarter in quarters) == sum(amounts)
    assert sum(quarter.payments for quarter in quarters) == len(amounts)
    assert [quarter.time_ms for quarter in quarters] == sorted(
        {quarter.time_ms for quarter in quarters}
    )
    birch_quarters = ask(
        list_throughput, Viewer("b", participant=BIRCH), "EUR", START_MS, fake_ledger().now_ms + 1
    )
    assert 0 < sum(quarter.payments for quarter in birch_quarters) < len(amounts)


def test_rejection_counts_include_typical_day_baseline(ask: RunQuery) -> None:
    begin = quarter_after(0.5)
    expected, expected_usual = defaultdict(int), defaultdict(int)
    window_ms = -(-(fake_ledger().now_ms + 1) // 900_000) * 900_000 - begin
    for block in fake_ledger().blocks:
        for leaf in block.outcomes:
            reason, time_ms = OUTCOME.decode(leaf).reason, block.header.time_ms
            if reason and time_ms >= begin:
                expected[reason] += 1
            elif reason and (time_ms - begin) % 86_400_000 < window_ms:
                expected_usual[reason] += 1
    actual, usual = defaultdict(int), defaultdict(float)
    for count in ask(count_rejections, SUPERVISOR, begin, fake_ledger().now_ms + 1):
        actual[count.reason.number] += count.payments
        usual[count.reason.number] += count.usual * 7
    assert {key: value for key, value in actual.items() if value} == expected
    assert {key: round(value) for key, value in usual.items() if value} == expected_usual


def test_flows_period_is_limited_to_one_week(ask: RunQuery) -> None:
    with pytest.raises(Refused, match="7 days") as exc_info:
        ask(list_bank_flows, SUPERVISOR, START_MS, START_MS + 7 * 86_400_000 + 1)
    assert exc_info.value.reason is RejectReason.BAD_REQUEST


def test_limit_usage_matches_ledger(ask: RunQuery) -> None:
    rules = active_rules(encode_genesis_rules(fake_ledger().genesis.rules), 1)
    for listed in ask(list_accounts, SUPERVISOR, None, None, 200):
        account = fake_ledger().ledger.account(listed.account)
        assert account is not None
        for asset_usage in ask(get_limit_usage, SUPERVISOR, listed.account):
            code = asset_usage.asset.code
            expected = compute_headroom(
                rules, account.tier, account.window(code), code, fake_ledger().now_ms
            )
            actual = (
                asset_usage.used_minor,
                asset_usage.limit_minor,
                asset_usage.cap_minor,
                asset_usage.headroom_minor,
            )
            assert actual == (
                expected.sent_minor,
                expected.limit_minor,
                expected.cap_minor,
                expected.headroom_minor,
            )


def test_near_limit_accounts_are_visible_to_own_bank(ask: RunQuery) -> None:
    (near,) = [
        asset_usage
        for asset_usage in ask(find_accounts_near_limit, SUPERVISOR)
        if asset_usage.asset.code == "USD"
    ]
    assert near.party.participant == ALDER
    assert near.used_minor == 4 * CAP_MINOR - 1_00
    assert near in ask(find_accounts_near_limit, Viewer("a", participant=ALDER))
    assert near not in ask(find_accounts_near_limit, Viewer("b", participant=BIRCH))
    customer = Viewer("alice", accounts=frozenset({near.party.account}))
    assert (
        ask(find_accounts_near_limit, customer)
        == ask(get_limit_usage, customer, near.party.account)
        == ()
    )


def test_accounts_are_paged_by_bank_and_serial(ask: RunQuery) -> None:
    all_accounts = ask(list_accounts, SUPERVISOR, None, None, 200)
    assert [(account.participant, account.serial) for account in all_accounts] == sorted(
        (account.participant, account.serial) for account in all_accounts
    )
    assert len(all_accounts) == 4 + 9 + 2
    for limit in (1, 3, 14, 15):
        after, paged = None, []
        while page := ask(list_accounts, SUPERVISOR, None, after, limit):
            assert len(page) <= limit
            paged += page
            after = page[-1].account
        assert tuple(paged) == all_accounts
    alder_accounts = ask(list_accounts, Viewer("a", participant=ALDER))
    assert {account.participant for account in alder_accounts} == {ALDER}
    assert alder_accounts == ask(list_accounts, SUPERVISOR, ALDER)
    assert ask(list_accounts, Viewer("a", participant=ALDER), CENTRAL) == ()
    assert ask(list_accounts, SUPERVISOR, None, b"\x01" * 20) == ()
