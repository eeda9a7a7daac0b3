"""Every finding of a payee's rows is in the hash-linked log, and the payer learns of none."""

import pytest

from tallystick.contracts.aml.rule_outcome import REJECT, REPORT
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.proofs.incoming_findings import (
    INCOMING_HEAD,
    INCOMING_HEAD_KEY,
    IncomingBatch,
    verify_batch,
)
from tallystick.network.wire.transactions import Ruling
from tests.ledger_actions import limit_row
from tests.vectors.levels.controls import HELD, NO_DEBITS, REVIEW
from tests.vectors.levels.instructions import AUTHORIZED, CAPTURE, COMMITTED
from tests.vectors.levels.queues import LARGE, MAY_QUEUE, UNFUNDED, QueueScenario
from tests.vectors.levels.scenario import DAY_MS, Scenario
from tests.vectors.levels.settlement import make_short_day

ROWS = limit_row("received_amount", 10, action=REPORT), limit_row("received_amount", 500)


def read_latest_batch(s: Scenario) -> IncomingBatch:
    head = INCOMING_HEAD.decode(s.record(INCOMING_HEAD_KEY))
    return verify_batch(s.builder.result.incoming, head.batch_hash)


def test_incoming_log_has_findings_for_all_credit_types() -> None:
    s = Scenario(NEWEST)
    s.expect(
        s.restrict(s.alder, s.savings, REVIEW), (held := s.payment(s.savings, s.bob, 99), HELD)
    )
    assert s.record(INCOMING_HEAD_KEY) is None
    s.expect(s.set_limits(s.birch, *ROWS, for_bank=True))
    paid = [*(s.transfer(s.alice, s.bob, 11 + index) for index in range(20)), s.issue(s.carol, 50)]
    declined = s.transfer(s.alice, s.bob, 501)
    s.expect(*paid, (declined, "DECLINED"), s.decide(s.reviewer, held, Ruling.LET_GO))
    first = read_latest_batch(s)
    assert [
        (
            credit.payment,
            credit.account,
            credit.amount_minor,
            [result.outcome for result in credit.results],
        )
        for credit in first.credits
    ] == [
        (
            s.digest(transaction),
            transaction.creditor,
            transaction.amount_minor,
            [REJECT if transaction is declined else REPORT],
        )
        for transaction in (*paid, declined, held)
    ]
    encoded = s.builder.result.incoming
    s.expect(s.transfer(s.alice, s.bob, 10))
    assert s.builder.result.incoming == b""
    s.expect(s.transfer(s.alice, s.bob, 11))
    second = read_latest_batch(s)
    assert (first.previous_height, second.previous_height) == (0, first.height)
    assert verify_batch(encoded, second.previous_hash) == first


@pytest.mark.parametrize(("level", "expected"), [(6, [1, 0]), (7, [1, 1])])
def test_bank_findings_do_not_reveal_whether_another_payee_accepts(level, expected) -> None:
    s = Scenario(level)
    s.expect(
        s.set_limits(s.birch, *ROWS, for_bank=True),
        s.set_limits(s.alder, limit_row("received_amount", 1), holder=s.savings),
    )
    own_finding_counts = []
    for probe_minor in (500, 501):
        s.expect((s.split(s.alice, (s.bob, probe_minor), (s.savings, 2)), "DECLINED"))
        accounts = [credit.account for credit in read_latest_batch(s).credits]
        own_finding_counts.append(accounts.count(s.savings))
    assert own_finding_counts == expected


@pytest.mark.parametrize("payer_state", ["free", "restricted", "behind urgent payment"])
def test_payee_that_refuses_payment_learns_nothing_about_payer(payer_state) -> None:
    s = QueueScenario(7)
    terms = 1, [s.leg(s.alice, s.bob, 7), s.leg(s.bob, s.alice, 7, "JPY")], s.now_ms + DAY_MS
    s.expect(
        (authorization := s.authorize(s.alice, s.bob, 9), AUTHORIZED),
        (s.commit(s.alice, *terms), COMMITTED),
        s.set_limits(s.birch, limit_row("received_amount", 1), holder=s.bob),
    )
    if payer_state == "restricted":
        s.expect(s.restrict(s.alder, s.alice, NO_DEBITS))
    elif payer_state != "free":
        s.expect((s.queue(s.alice, s.bob, LARGE, priority=2), UNFUNDED))
    s.expect(
        (s.resolve(s.bob, authorization, CAPTURE), "DECLINED"),
        (s.commit(s.bob, *terms), "DECLINED"),
    )
    assert [credit.amount_minor for credit in read_latest_batch(s).credits] == [9, 7]


def test_report_only_finding_is_hidden_from_payer_bank() -> None:
    def get_payer_bank_view(threshold: int) -> tuple[object, ...]:
        s = Scenario(NEWEST)
        s.expect(
            s.set_limits(
                s.birch, limit_row("received_amount", threshold, action=REPORT), for_bank=True
            )
        )
        before = s.record(INCOMING_HEAD_KEY)
        s.expect(s.transfer(s.alice, s.bob, 50))
        result = s.builder.result
        assert bool(result.incoming) == (threshold < 50)
        assert s.record(INCOMING_HEAD_KEY) != before
        return result.outcomes, result.findings

    assert get_payer_bank_view(49) == get_payer_bank_view(50)


def test_deal_with_closed_asset_does_not_reveal_queue_of_its_other_asset() -> None:
    s = QueueScenario(7)
    day = make_short_day(s, s.now_ms)
    legs = [
        s.leg(s.alice, s.bob, 7, "JPY"),
        s.leg(s.alice, s.bob, 7),
        s.leg(s.bob, s.alice, 1, "JPY"),
    ]
    terms = 1, legs, s.now_ms + DAY_MS
    s.expect(s.calendar(s.central, day, s.day(3)), s.transfer(s.bob, s.alice, 7, asset="JPY"))
    s.expect((s.commit(s.alice, *terms), COMMITTED))
    urgent = s.split(s.alice, (s.bob, 9, "JPY"), options=MAY_QUEUE, priority=2)
    s.expect((urgent, UNFUNDED))
    s.skip_to(day.close_ms)
    s.expect((s.commit(s.bob, *terms), "BUSINESS_DAY_CLOSED"))
