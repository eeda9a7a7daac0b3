"""Compares banks' daily totals and customers' limit usage with sums over all payments."""

from collections import defaultdict
from functools import cache

import pytest

from tallystick.contracts.aml import active_rules, headroom
from tallystick.contracts.aml.active_limits import record_of
from tallystick.network.proofs.receipts import OUTCOME
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transfer
from tallystick.network.wire.transactions.codec import decode
from tallystick.services.books.queries import (
    accounts_of,
    flows,
    near_limits,
    rejection_counts,
    throughput,
    usage,
)
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR, CENTRAL, START_MS, Town, random_town
from tests.unit.services.books.queries.conftest import Ask

SUPERVISOR = Viewer("supervisor", everything=True)
HOUR_MS = 3_600_000


@cache
def town() -> Town:
    """Return two days of payments, after which one customer nears their limit and another pays with
    a deadline.
    """
    lived = random_town(21, blocks=30, payments=25, customers=9, pause_ms=2 * HOUR_MS)
    alice, bob = lived.open(ALDER), lived.open(BIRCH)
    lived.seal(lived.issues(alice, 30_000_00), lived.issues(bob, 30_000_00))
    for _ in range(3):
        lived.seal(lived.pays(alice, bob, CAP_MINOR))
    lived.seal(lived.pays(alice, bob, CAP_MINOR - 1_00))
    lived.seal(lived.pays(bob, alice, 7_00, settle_by_ms=lived.now_ms + HOUR_MS))
    lived.seal(lived.pays(bob, alice, 8_00, settle_by_ms=lived.now_ms))
    return lived


def transfers() -> list[tuple[int, Transfer, int | None, int | None, int]]:
    """Return (time, payment, payer's bank, payee's bank, reason) for each transfer, in ledger
    order.
    """
    found = []
    for block in town().blocks:
        for raw, leaf in zip(block.bodies, block.outcomes, strict=True):
            paid = decode(raw)
            if isinstance(paid, Transfer):
                sides = (town().ledger.account(each) for each in (paid.account, paid.creditor))
                banks = [None if each is None else each.participant for each in sides]
                found.append((block.header.time_ms, paid, *banks, OUTCOME.decode(leaf).reason))
    return found  # type: ignore[return-value]


def quarter_after(share: float) -> int:
    """Return the start of the quarter hour at the fraction `share` of the test ledger's history."""
    return int(START_MS + share * (town().now_ms - START_MS)) // 900_000 * 900_000


@pytest.mark.parametrize("shares", [(0.0, 1.1), (0.3, 0.7), (0.5, 0.5)])
def test_each_banks_flows_and_its_use_of_liquidity(ask: Ask, shares: tuple[float, float]) -> None:
    begin, end = map(quarter_after, shares)
    sums: defaultdict[tuple[str, int], list[int]] = defaultdict(lambda: [0, 0, 0, 0])
    for time_ms, paid, payer, payee, reason in transfers():
        if not begin <= time_ms < end or reason or payer is None or payee is None:
            continue
        ours, theirs = sums[paid.asset, payer], sums[paid.asset, payee]
        ours[0], ours[2] = ours[0] + paid.amount_minor, ours[2] + 1
        theirs[1] += paid.amount_minor
        ours[3] = max(ours[3], ours[0] - ours[1])
    said = ask(flows, SUPERVISOR, begin, end)
    found = {
        (each.asset.code, each.participant): [each.out_minor, each.in_minor, each.payments, each.liquidity_max_minor]
        for each in said
        if each.out_minor or each.in_minor
    }  # fmt: skip
    assert found == sums
    assert sum(each.net_minor for each in said) == 0


def test_obligations_with_a_time_are_met_or_missed(ask: Ask) -> None:
    birch = next(each for each in ask(flows, SUPERVISOR, quarter_after(0.99), town().now_ms + 1) if (each.participant, each.asset.code) == (BIRCH, "USD"))  # fmt: skip
    assert (birch.timed, birch.timed_minor, birch.missed) == (1, 7_00, 1)


def test_throughput_adds_up_to_what_settled(ask: Ask) -> None:
    quarters = ask(throughput, SUPERVISOR, "EUR", START_MS, town().now_ms + 1)
    its = [paid.amount_minor for _, paid, _, _, reason in transfers() if not reason and paid.asset == "EUR"]  # fmt: skip
    assert sum(each.settled_minor for each in quarters) == sum(its)
    assert sum(each.payments for each in quarters) == len(its)
    assert [each.time_ms for each in quarters] == sorted({each.time_ms for each in quarters})
    alone = ask(throughput, Viewer("b", participant=BIRCH), "EUR", START_MS, town().now_ms + 1)
    assert 0 < sum(each.payments for each in alone) < len(its)


def test_rejections_stand_beside_those_of_a_usual_day(ask: Ask) -> None:
    begin = quarter_after(0.5)
    now, before = defaultdict(int), defaultdict(int)
    part = -(-(town().now_ms + 1) // 900_000) * 900_000 - begin
    for block in town().blocks:
        for leaf in block.outcomes:
            reason, time_ms = OUTCOME.decode(leaf).reason, block.header.time_ms
            if reason and time_ms >= begin:
                now[reason] += 1
            elif reason and (time_ms - begin) % 86_400_000 < part:
                before[reason] += 1
    found, usual = defaultdict(int), defaultdict(float)
    for each in ask(rejection_counts, SUPERVISOR, begin, town().now_ms + 1):
        found[each.reason.number] += each.payments
        usual[each.reason.number] += each.usual * 7
    assert {key: value for key, value in found.items() if value} == now
    assert {key: round(value) for key, value in usual.items() if value} == before


def test_banks_are_compared_over_a_week_at_most(ask: Ask) -> None:
    with pytest.raises(Refused, match="7 days") as refused:
        ask(flows, SUPERVISOR, START_MS, START_MS + 7 * 86_400_000 + 1)
    assert refused.value.reason is RejectReason.BAD_REQUEST


def test_an_accounts_limits_are_as_full_as_the_contracts_say(ask: Ask) -> None:
    rules = active_rules(record_of(town().genesis.rules), 1)
    for known in ask(accounts_of, SUPERVISOR, None, None, 200):
        account = town().ledger.account(known.account)
        assert account is not None
        for each in ask(usage, SUPERVISOR, known.account):
            code = each.asset.code
            left = headroom(rules, account.tier, account.window(code), code, town().now_ms)
            said = each.used_minor, each.limit_minor, each.cap_minor, each.headroom_minor
            assert said == (left.sent_minor, left.limit_minor, left.cap_minor, left.headroom_minor)


def test_who_is_near_a_limit_is_found_among_millions_by_what_the_rules_said(ask: Ask) -> None:
    (near,) = [each for each in ask(near_limits, SUPERVISOR) if each.asset.code == "USD"]
    assert near.party.participant == ALDER
    assert near.used_minor == 4 * CAP_MINOR - 1_00
    assert near in ask(near_limits, Viewer("a", participant=ALDER))
    assert near not in ask(near_limits, Viewer("b", participant=BIRCH))
    customer = Viewer("alice", accounts=frozenset({near.party.account}))
    assert ask(near_limits, customer) == ask(usage, customer, near.party.account) == ()


def test_accounts_come_bank_by_bank_in_the_order_in_which_they_were_opened(ask: Ask) -> None:
    whole = ask(accounts_of, SUPERVISOR, None, None, 200)
    assert [(each.participant, each.serial) for each in whole] == sorted(
        (each.participant, each.serial) for each in whole
    )
    assert len(whole) == 4 + 9 + 2
    for limit in (1, 3, 14, 15):
        after, found = None, []
        while page := ask(accounts_of, SUPERVISOR, None, after, limit):
            assert len(page) <= limit
            found += page
            after = page[-1].account
        assert tuple(found) == whole
    own = ask(accounts_of, Viewer("a", participant=ALDER))
    assert {each.participant for each in own} == {ALDER}
    assert own == ask(accounts_of, SUPERVISOR, ALDER)
    assert ask(accounts_of, Viewer("a", participant=ALDER), CENTRAL) == ()
    assert ask(accounts_of, SUPERVISOR, None, b"\x01" * 20) == ()
