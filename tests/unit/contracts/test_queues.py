"""Tests the limits of queues, the invariants around a pass, and the way out of a faulty one.

The scenes in `tests/vectors/levels/queues.py` cover each outcome.
"""

from typing import Any

import pytest
from msgspec.structs import replace

from tallystick.contracts import state_machine
from tallystick.contracts.protocol_levels import LEVELS
from tallystick.contracts.queue_book import BankQueue
from tallystick.contracts.queues import netting
from tallystick.contracts.queues.netting import Choice
from tallystick.network.proofs.queue_records import QUEUE_RECORD, QueueRecord
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import InvariantError
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Instruction, Leg, ReplaceKeys
from tallystick.network.wire.transactions.controls import Period, RestrictionFlag
from tests.ledger_actions import row
from tests.unit.contracts.banks import Banks
from tests.unit.contracts.ledger import key_of, reason_of
from tests.vectors.levels.queues import LARGE, UNFUNDED, Queueing

BOTH_VERSIONS = pytest.mark.parametrize("level", [6, 7])


def test_a_queue_takes_1000_payments_per_asset_and_a_funded_payment_still_settles() -> None:
    banks = Banks([1, 0])
    payments = [banks.pays(0, 1, 2) for _ in range(1_001)]
    more = banks.pays(0, 1, 2, "EUR"), banks.pays(0, 1, 1), banks.cancels(payments[0])
    found = [reason_of(each) for each in banks.play(*payments, *more, banks.pays(0, 1, 2))]
    unfunded = RejectReason.INSUFFICIENT_FUNDS
    assert found[999:1_005] == [unfunded, RejectReason.QUEUE_FULL, unfunded, None, None, unfunded]
    largest = dict.fromkeys(("from_ms", "settle_by_ms"), bounds.TIME_MS_MAX)
    entry = replace(banks.queue(0)[0], amount_minor=bounds.AMOUNT_MINOR_MAX, **largest)
    assert QUEUE_RECORD.decode(QUEUE_RECORD.encode(QueueRecord(1, (entry,) * 1_000)))


def test_a_banks_queues_share_one_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "BANK_QUEUED_MAX", 3)
    banks, unfunded = Banks([0, 0, 0]), RejectReason.INSUFFICIENT_FUNDS
    banks.play(first := banks.pays(0, 1, 2), banks.pays(0, 1, 2, "EUR"))
    fits, exceeds, fits_again = (banks.pays(0, 1, 2, code) for code in ("EUR", "USD", "EUR"))
    found = banks.play(fits, exceeds, banks.pays(2, 1, 2), banks.cancels(first), fits_again)
    expected = [unfunded, RejectReason.QUEUE_FULL, unfunded, None, unfunded]
    assert [reason_of(each) for each in found[:5]] == expected


def test_queued_payments_leave_room_for_the_deal_that_funds_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(bounds, "WAITING_MAX", 2)
    banks = Banks([9, 0])
    own, other = banks.roots
    legs, by_ms = (Leg(own, other, "USD", 1), Leg(other, own, "EUR", 50)), 10**6
    terms = {"legs": legs, "settle_by_ms": banks.ledger.time_ms + by_ms}
    deals = [banks.says(Instruction, 0, request=bytes([n]) * 32, **terms) for n in (1, 2, 3)]
    banks.play(banks.pays(0, 1, 5, "EUR"), banks.pays(0, 1, 5, "EUR"))
    found = [reason_of(each) for each in banks.play(banks.pays(0, 1, 50), *deals)[1:]]
    assert found == [RejectReason.AWAITING_COUNTERPARTY] * 2 + [RejectReason.TOO_MANY_WAITING]


@BOTH_VERSIONS
def test_a_refused_credit_does_not_keep_another_bank_from_settling(level: int) -> None:
    """If Alder's payment to Alice counted, all of Bob's would seem covered, and then be dropped."""
    s = Queueing(level)
    s.expect(s.issue(s.alder, 2 * LARGE), s.restrict(s.alder, s.alice, RestrictionFlag.NO_CREDITS))
    due = {"earliest_ms": s.now_ms + 1_000}
    hostile = s.queue(s.alder, s.alice, 2 * LARGE, **due), s.queue(s.alice, s.bob, LARGE, **due)
    honest = s.queue(s.bob, s.carol, LARGE, **due), s.queue(s.bob, s.carol, 5, **due)
    s.run(*hostile, *honest)
    s.run()
    assert s.ends(*hostile, *honest) == ["DECLINED", None, None, "SETTLED"]


@BOTH_VERSIONS
def test_a_credit_to_another_account_of_the_customer_uses_up_the_payees_limit(level: int) -> None:
    s = Queueing(level)
    cap = row("received_amount", LARGE, Period.DAY, per_customer=True)
    s.expect(s.link(s.alder, 1, s.alice, s.savings), s.limits(s.alder, cap, holder=s.savings))
    s.run(
        s.queue(s.alice, s.carol, 9 * LARGE),
        s.assign_in_bank(s.alder, "settlement-account", s.savings),
        s.queue(s.savings, s.carol, 9 * LARGE),
        first := s.queue(s.bob, s.alice, LARGE),
        second := s.queue(s.bob, s.savings, LARGE),
    )
    s.expect(s.issue(s.bob, 2 * LARGE))
    assert s.ends(first, second) == ["SETTLED", "DECLINED"]


@BOTH_VERSIONS
def test_a_ring_in_every_block_does_not_keep_another_asset_from_being_netted(level: int) -> None:
    banks = Banks([0, 0], level)
    ring, settled = [banks.pays(each, 1 - each, 9) for each in (0, 1)], list[bytes]()
    for sent in (ring, []):
        settled += banks.settled_by(*sent, *(banks.pays(n, 1 - n, 1, "EUR") for n in (0, 1)))
    assert {each.id for each in ring} <= set(settled)


@BOTH_VERSIONS
def test_new_keys_neither_use_up_a_pass_nor_leave_payments_unchecked(level: int) -> None:
    banks = Banks([0, 0, 0], level, block_transactions_max=8)
    payments = [banks.pays(0, 1, 1) for _ in range(16)]
    banks.play(*payments[:8])
    banks.play(*payments[8:])
    keys = tuple(sorted((key_of("bank 0"), key_of("spare"))))
    rekey = banks.says(ReplaceKeys, 0, holder=banks.roots[0], keys=keys, threshold=1)
    ring = banks.pays(1, 2, 99), banks.pays(2, 1, 99)
    assert banks.settled_by(rekey, *ring) == [each.id for each in ring]
    for _ in range(4):
        banks.play()
    assert len({each.keys for each in banks.queue(0)}) == 1


@BOTH_VERSIONS
def test_adding_a_key_keeps_the_payments_that_the_remaining_key_signed(level: int) -> None:
    banks = Banks([0, 0], level)
    banks.play(payment := banks.pays(0, 1, 5))
    keys = tuple(sorted((key_of("bank 0"), key_of("new"))))
    banks.play(banks.says(ReplaceKeys, 0, holder=banks.roots[0], keys=keys, threshold=1))
    assert banks.settled_by(banks.funds(0, 5)) == [payment.id]


@BOTH_VERSIONS
def test_new_keys_stop_a_payment_that_the_same_block_funds(level: int) -> None:
    banks = Banks([0, 0], level)
    banks.play(banks.pays(0, 1, 5))
    rekey = banks.says(ReplaceKeys, 0, holder=banks.roots[0], keys=(key_of("new"),), threshold=1)
    assert reason_of(banks.play(rekey, banks.funds(0, 5))[-1]) is RejectReason.REVOKED
    assert banks.balances() == [5, 0]


@BOTH_VERSIONS
def test_a_payee_counts_only_the_queued_payments_that_settle(level: int) -> None:
    """The payment to carol is accepted, and then dropped because its cover is refused."""
    s = Queueing(level)
    once = row("received_count", 1, Period.DAY)
    s.expect(
        s.limits(s.birch, once, holder=s.carol),
        s.limits(s.alder, row("received_amount", 1), holder=s.alice),
        s.issue(s.bob, LARGE),
        (dropped := s.queue(s.alice, s.carol, LARGE), UNFUNDED),
        (refused := s.queue(s.bob, s.alice, LARGE, earliest_ms=s.now_ms + 1), "AWAITING_EARLIEST_TIME"),
    )  # fmt: skip
    s.run()
    assert s.ends(refused, dropped) == ["DECLINED", None]
    s.expect(s.transfer(s.bob, s.carol, 1), (s.transfer(s.bob, s.carol, 1), "DECLINED"))


def test_a_queued_payment_counts_towards_its_payers_limits() -> None:
    s = Queueing(6)
    s.expect(
        s.limits(s.alder, row("sent_amount", LARGE, Period.DAY, visible=True), holder=s.alice),
        (s.queue(s.alice, s.bob, LARGE), UNFUNDED),
        (s.queue(s.alice, s.bob, LARGE), "LIMIT_EXCEEDED"),
    )


def everything(_: object, payments: list[object], __: object) -> Choice:
    return Choice(list(range(len(payments))), 0, True)


def test_a_queue_that_disagrees_with_its_pending_records_halts_the_node(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    banks = Banks([0, 0])
    banks.play(payment := banks.pays(0, 1, 5))
    monkeypatch.setattr(BankQueue, "remove", lambda *_: None)
    with pytest.raises(InvariantError, match="a queue does not match"):
        banks.play(banks.cancels(payment))


def test_an_upgrade_leads_out_of_a_faulty_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    """Level 6 is given a pass that overdraws, and level 7 has the correct one."""
    s, correct = Queueing(6), netting.choose
    at_ms = s.now_ms + 2_000
    pair = [s.queue(a, b, LARGE, earliest_ms=at_ms) for a, b in ((s.alice, s.bob), (s.bob, s.alice))]  # fmt: skip
    s.run(*pair, unfunded := s.queue(s.alice, s.carol, LARGE, earliest_ms=at_ms))
    run_passes = state_machine.run_passes  # type: ignore[attr-defined]  # replaced below

    def by_level(working: Any, block: Any) -> Any:
        monkeypatch.setattr(netting, "choose", everything if working.level.number == 6 else correct)
        return run_passes(working, block)

    monkeypatch.setattr(state_machine, "run_passes", by_level)
    monkeypatch.setitem(LEVELS, 7, replace(LEVELS[6], number=7))
    monkeypatch.setitem(state_machine._EXECUTED_BY, 7, state_machine._EXECUTED_BY[6])
    s.skip_to(at_ms)
    for _ in range(2):
        with pytest.raises(InvariantError, match="negative"):
            s.run()
    s.upgrade()
    assert not s.play.result.passes
    s.run()
    assert s.ends(*pair, unfunded) == ["SETTLED", "SETTLED", None]


def test_empty_queues_cost_one_record_read(monkeypatch: pytest.MonkeyPatch) -> None:
    reads: dict[int, list[bytes]] = {5: [], 6: []}
    for level, keys in reads.items():
        banks = Banks([5, 0], level)

        def record(key: bytes, keys: list[bytes] = keys, banks: Banks = banks) -> bytes | None:
            keys.append(key)
            return banks.ledger.records.get(key)

        monkeypatch.setattr(banks.ledger, "record", record)
        banks.play(banks.ledger.pays(banks.roots[0], banks.roots[1], 1, "bank 0"))
    assert sorted(reads[6]) == sorted([*reads[5], b"queues"])


@BOTH_VERSIONS
def test_a_netted_credit_that_covers_a_blocked_amount_releases_the_payees_queue(level: int) -> None:
    s = Queueing(level)
    block = s.restrict(s.birch, s.bob, RestrictionFlag.BLOCK_AMOUNT, amount_minor=LARGE)
    waiting, cover = s.queue(s.bob, s.carol, LARGE), s.queue(s.alice, s.bob, 2 * LARGE)
    s.expect((waiting, UNFUNDED), (cover, UNFUNDED), block)
    s.run(s.issue(s.alice, 2 * LARGE))
    s.run()
    assert s.ends(cover, waiting) == ["SETTLED", "SETTLED"]


@BOTH_VERSIONS
def test_raising_a_payees_limit_releases_the_gridlock_that_it_caused(level: int) -> None:
    s = Queueing(level)
    ring = s.queue(s.alice, s.bob, LARGE), s.queue(s.bob, s.alice, LARGE)
    s.run(s.limits(s.birch, row("received_amount", 1), holder=s.bob), *ring)
    s.run()
    assert s.ends(*ring) == [None, None]
    s.expect(s.limits(s.birch, row("received_amount", LARGE), holder=s.bob))
    assert s.ends(*ring) == ["SETTLED", "SETTLED"]
