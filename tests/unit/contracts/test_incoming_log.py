"""Every finding of a payee's rows is in the hash-linked log, and the payer learns of none."""

from tallystick.contracts.aml.rule_outcome import REJECT, REPORT
from tallystick.network.proofs.incoming_findings import (
    INCOMING_HEAD,
    INCOMING_HEAD_KEY,
    IncomingBatch,
    verify_batch,
)
from tallystick.network.wire.transactions import Ruling
from tests.ledger_actions import row
from tests.vectors.levels.controls import HELD, REVIEW
from tests.vectors.levels.scenario import Scenario

ROWS = row("received_amount", 10, action=REPORT), row("received_amount", 500)


def batch_of(s: Scenario) -> IncomingBatch:
    head = INCOMING_HEAD.decode(s.record(INCOMING_HEAD_KEY))
    return verify_batch(s.play.result.incoming, head.batch_hash)


def test_all_findings_of_a_block_are_logged_whatever_moved_the_money() -> None:
    s = Scenario(4)
    s.expect(
        s.restrict(s.alder, s.savings, REVIEW), (held := s.payment(s.savings, s.bob, 99), HELD)
    )
    assert s.record(INCOMING_HEAD_KEY) is None
    s.expect(s.limits(s.birch, *ROWS, for_bank=True))
    paid = [*(s.transfer(s.alice, s.bob, 11 + at) for at in range(20)), s.issue(s.carol, 50)]
    refused = s.transfer(s.alice, s.bob, 501)
    s.expect(*paid, (refused, "DECLINED"), s.decide(s.reviewer, held, Ruling.LET_GO))
    first = batch_of(s)
    assert [
        (each.payment, each.account, each.amount_minor, [one.outcome for one in each.results])
        for each in first.credits
    ] == [
        (s.digest(each), each.creditor, each.amount_minor, [REJECT if each is refused else REPORT])
        for each in (*paid, refused, held)
    ]
    encoded = s.play.result.incoming
    s.expect(s.transfer(s.alice, s.bob, 10))
    assert s.play.result.incoming == b""
    s.expect(s.transfer(s.alice, s.bob, 11))
    second = batch_of(s)
    assert (first.previous_height, second.previous_height) == (0, first.height)
    assert verify_batch(encoded, second.previous_hash) == first


def test_a_report_changes_neither_the_receipt_nor_whether_the_head_changes() -> None:
    def seen_by_payers_bank(threshold: int) -> tuple[object, ...]:
        s = Scenario(4)
        s.expect(s.limits(s.birch, row("received_amount", threshold, action=REPORT), for_bank=True))
        before = s.record(INCOMING_HEAD_KEY)
        s.expect(s.transfer(s.alice, s.bob, 50))
        result = s.play.result
        assert bool(result.incoming) == (threshold < 50)
        assert s.record(INCOMING_HEAD_KEY) != before
        return result.outcomes, result.findings

    assert seen_by_payers_bank(49) == seen_by_payers_bank(50)
