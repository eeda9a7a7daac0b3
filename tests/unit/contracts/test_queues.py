"""Tests the limits of queues, the invariants around a pass, and the way out of a faulty one.

The scenes in `tests/vectors/levels/queues.py` cover each outcome.
"""

from typing import Any

import pytest
from msgspec.structs import replace

from tallystick.common.errors import InvariantError
from tallystick.contracts import state_machine
from tallystick.contracts.protocol_levels import LEVELS
from tallystick.contracts.queue_book import BankQueue
from tallystick.contracts.queues import netting
from tallystick.contracts.queues.netting import NettingResult
from tallystick.network.proofs.queue_records import QUEUE_RECORD, QueueRecord
from tallystick.network.wire import bounds
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Instruction, Leg, ReplaceKeys
from tallystick.network.wire.transactions.controls import Period, RestrictionFlag
from tests.ledger_actions import limit_row
from tests.unit.contracts.banks import BanksLedger
from tests.unit.contracts.ledger import fake_public_key, rejection_reason
from tests.vectors.levels.queues import LARGE, UNFUNDED, QueueScenario

BOTH_LEVELS = pytest.mark.parametrize("level", [6, 7])


def test_queue_limit_is_per_asset_and_exempts_funded_payments() -> None:
    banks = BanksLedger([1, 0], level=6)  # later levels fit fewer payments in a block
    payments = [banks.pays(0, 1, 2) for _ in range(1_001)]
    extra = banks.pays(0, 1, 2, "EUR"), banks.pays(0, 1, 1), banks.build_cancellation(payments[0])
    reasons = [
        rejection_reason(outcome)
        for outcome in banks.execute(*payments, *extra, banks.pays(0, 1, 2))
    ]
    unfunded = RejectReason.INSUFFICIENT_FUNDS
    assert reasons[999:1_005] == [unfunded, RejectReason.QUEUE_FULL, unfunded, None, None, unfunded]
    largest = dict.fromkeys(("from_ms", "settle_by_ms"), bounds.TIME_MS_MAX)
    entry = replace(banks.queue(0)[0], amount_minor=bounds.AMOUNT_MINOR_MAX, **largest)
    assert QUEUE_RECORD.decode(QUEUE_RECORD.encode(QueueRecord(1, (entry,) * 1_000)))


def test_bank_queues_share_one_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "BANK_QUEUED_MAX", 3)
    banks, unfunded = BanksLedger([0, 0, 0]), RejectReason.INSUFFICIENT_FUNDS
    banks.execute(first := banks.pays(0, 1, 2), banks.pays(0, 1, 2, "EUR"))
    fits, exceeds, fits_again = (banks.pays(0, 1, 2, code) for code in ("EUR", "USD", "EUR"))
    outcomes = banks.execute(
        fits, exceeds, banks.pays(2, 1, 2), banks.build_cancellation(first), fits_again
    )
    expected = [unfunded, RejectReason.QUEUE_FULL, unfunded, None, unfunded]
    assert [rejection_reason(outcome) for outcome in outcomes[:5]] == expected


def test_queued_payments_do_not_use_pending_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(bounds, "WAITING_MAX", 2)
    banks = BanksLedger([9, 0], level=6)
    own_root, other_root = banks.roots
    legs, duration_ms = (
        (Leg(own_root, other_root, "USD", 1), Leg(other_root, own_root, "EUR", 50)),
        10**6,
    )
    terms = {"legs": legs, "settle_by_ms": banks.ledger.time_ms + duration_ms}
    deals = [banks.says(Instruction, 0, request=bytes([n]) * 32, **terms) for n in (1, 2, 3)]
    banks.execute(banks.pays(0, 1, 5, "EUR"), banks.pays(0, 1, 5, "EUR"))
    reasons = [
        rejection_reason(outcome) for outcome in banks.execute(banks.pays(0, 1, 50), *deals)[1:]
    ]
    assert reasons == [RejectReason.AWAITING_COUNTERPARTY] * 2 + [RejectReason.TOO_MANY_WAITING]


@BOTH_LEVELS
def test_refused_credit_does_not_block_other_bank(level: int) -> None:
    """If Alder's payment to Alice counted, all of Bob's would seem covered, and then be dropped."""
    s = QueueScenario(level)
    s.expect(s.issue(s.alder, 2 * LARGE), s.restrict(s.alder, s.alice, RestrictionFlag.NO_CREDITS))
    due = {"earliest_ms": s.now_ms + 1_000}
    hostile = s.queue(s.alder, s.alice, 2 * LARGE, **due), s.queue(s.alice, s.bob, LARGE, **due)
    honest = s.queue(s.bob, s.carol, LARGE, **due), s.queue(s.bob, s.carol, 5, **due)
    s.run(*hostile, *honest)
    s.run()
    assert s.final_labels(*hostile, *honest) == ["DECLINED", None, None, "SETTLED"]


@BOTH_LEVELS
def test_credit_to_linked_account_uses_customer_limit(level: int) -> None:
    s = QueueScenario(level)
    cap = limit_row("received_amount", LARGE, Period.DAY, per_customer=True)
    s.expect(s.link(s.alder, 1, s.alice, s.savings), s.set_limits(s.alder, cap, holder=s.savings))
    s.run(
        s.queue(s.alice, s.carol, 9 * LARGE),
        s.assign_bank_role(s.alder, "settlement-account", s.savings),
        s.queue(s.savings, s.carol, 9 * LARGE),
        first := s.queue(s.bob, s.alice, LARGE),
        second := s.queue(s.bob, s.savings, LARGE),
    )
    s.expect(s.issue(s.bob, 2 * LARGE))
    assert s.final_labels(first, second) == ["SETTLED", "DECLINED"]


@BOTH_LEVELS
def test_busy_asset_does_not_starve_other_asset(level: int) -> None:
    banks = BanksLedger([0, 0], level)
    ring, settled = [banks.pays(bank, 1 - bank, 9) for bank in (0, 1)], list[bytes]()
    for batch in (ring, []):
        settled += banks.execute_for_settled_ids(
            *batch, *(banks.pays(n, 1 - n, 1, "EUR") for n in (0, 1))
        )
    assert {payment.id for payment in ring} <= set(settled)


@BOTH_LEVELS
def test_key_change_rechecks_queue_without_consuming_netting_pass(level: int) -> None:
    banks = BanksLedger([0, 0, 0], level, block_transactions_max=8)
    payments = [banks.pays(0, 1, 1) for _ in range(16)]
    banks.execute(*payments[:8])
    banks.execute(*payments[8:])
    keys = tuple(sorted((fake_public_key("bank 0"), fake_public_key("spare"))))
    rekey = banks.says(ReplaceKeys, 0, holder=banks.roots[0], keys=keys, threshold=1)
    ring = banks.pays(1, 2, 99), banks.pays(2, 1, 99)
    assert banks.execute_for_settled_ids(rekey, *ring) == [payment.id for payment in ring]
    for _ in range(4):
        banks.execute()
    assert len({entry.keys for entry in banks.queue(0)}) == 1


@BOTH_LEVELS
def test_adding_key_keeps_queued_payments(level: int) -> None:
    banks = BanksLedger([0, 0], level)
    banks.execute(payment := banks.pays(0, 1, 5))
    keys = tuple(sorted((fake_public_key("bank 0"), fake_public_key("new"))))
    banks.execute(banks.says(ReplaceKeys, 0, holder=banks.roots[0], keys=keys, threshold=1))
    assert banks.execute_for_settled_ids(banks.build_funding(0, 5)) == [payment.id]


@BOTH_LEVELS
def test_key_change_revokes_payment_funded_in_same_block(level: int) -> None:
    banks = BanksLedger([0, 0], level)
    banks.execute(banks.pays(0, 1, 5))
    rekey = banks.says(
        ReplaceKeys, 0, holder=banks.roots[0], keys=(fake_public_key("new"),), threshold=1
    )
    assert (
        rejection_reason(banks.execute(rekey, banks.build_funding(0, 5))[-1])
        is RejectReason.REVOKED
    )
    assert banks.read_balances() == [5, 0]


@BOTH_LEVELS
def test_queued_payments_count_toward_payee_limit_only_when_settled(level: int) -> None:
    """The payment to carol is accepted, and then dropped because its cover is refused."""
    s = QueueScenario(level)
    count_limit = limit_row("received_count", 1, Period.DAY)
    s.expect(
        s.set_limits(s.birch, count_limit, holder=s.carol),
        s.set_limits(s.alder, limit_row("received_amount", 1), holder=s.alice),
        s.issue(s.bob, LARGE),
        (dropped := s.queue(s.alice, s.carol, LARGE), UNFUNDED),
        (
            refused := s.queue(s.bob, s.alice, LARGE, earliest_ms=s.now_ms + 1),
            "AWAITING_EARLIEST_TIME",
        ),
    )
    s.run()
    assert s.final_labels(refused, dropped) == ["DECLINED", None]
    s.expect(s.transfer(s.bob, s.carol, 1), (s.transfer(s.bob, s.carol, 1), "DECLINED"))


def test_queued_payment_counts_towards_payer_limits() -> None:
    s = QueueScenario(6)
    s.expect(
        s.set_limits(
            s.alder, limit_row("sent_amount", LARGE, Period.DAY, visible=True), holder=s.alice
        ),
        (s.queue(s.alice, s.bob, LARGE), UNFUNDED),
        (s.queue(s.alice, s.bob, LARGE), "LIMIT_EXCEEDED"),
    )


def choose_all(_: object, payments: list[object], __: object) -> NettingResult:
    return NettingResult(list(range(len(payments))), 0, True)


def test_mismatch_between_queue_and_pending_records_halts_execution(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    banks = BanksLedger([0, 0])
    banks.execute(payment := banks.pays(0, 1, 5))
    monkeypatch.setattr(BankQueue, "remove", lambda *_: None)
    with pytest.raises(InvariantError, match="a queue does not match"):
        banks.execute(banks.build_cancellation(payment))


def test_upgrade_recovers_from_faulty_netting_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    """Level 6 is given a pass that overdraws, and level 7 has the correct one."""
    s, real_choose = QueueScenario(6), netting.choose_payments
    at_ms = s.now_ms + 2_000
    pair = [
        s.queue(payer, payee, LARGE, earliest_ms=at_ms)
        for payer, payee in ((s.alice, s.bob), (s.bob, s.alice))
    ]
    s.run(*pair, unfunded := s.queue(s.alice, s.carol, LARGE, earliest_ms=at_ms))
    run_passes = state_machine.run_passes  # type: ignore[attr-defined]  # replaced below

    def run_passes_by_level(working: Any, block: Any) -> Any:
        monkeypatch.setattr(
            netting, "choose_payments", choose_all if working.level.number == 6 else real_choose
        )
        return run_passes(working, block)

    monkeypatch.setattr(state_machine, "run_passes", run_passes_by_level)
    monkeypatch.setitem(LEVELS, 7, replace(LEVELS[6], number=7))
    monkeypatch.setitem(state_machine._CONTRACTS_BY_LEVEL, 7, state_machine._CONTRACTS_BY_LEVEL[6])
    s.skip_to(at_ms)
    for _ in range(2):
        with pytest.raises(InvariantError, match="negative"):
            s.run()
    s.upgrade()
    assert not s.builder.result.passes
    s.run()
    assert s.final_labels(*pair, unfunded) == ["SETTLED", "SETTLED", None]


def test_empty_queues_cost_one_record_read(monkeypatch: pytest.MonkeyPatch) -> None:
    reads: dict[int, list[bytes]] = {5: [], 6: []}
    for level, keys in reads.items():
        banks = BanksLedger([5, 0], level)

        def record(
            key: bytes, keys: list[bytes] = keys, banks: BanksLedger = banks
        ) -> bytes | None:
            keys.append(key)
            return banks.ledger.records.get(key)

        monkeypatch.setattr(banks.ledger, "record", record)
        banks.execute(banks.ledger.pays(banks.roots[0], banks.roots[1], 1, "bank 0"))
    assert sorted(reads[6]) == sorted([*reads[5], b"queues"])


@BOTH_LEVELS
def test_netted_credit_covering_blocked_amount_releases_queue(level: int) -> None:
    s = QueueScenario(level)
    block = s.restrict(s.birch, s.bob, RestrictionFlag.BLOCK_AMOUNT, amount_minor=LARGE)
    queued, cover = s.queue(s.bob, s.carol, LARGE), s.queue(s.alice, s.bob, 2 * LARGE)
    s.expect((queued, UNFUNDED), (cover, UNFUNDED), block)
    s.run(s.issue(s.alice, 2 * LARGE))
    s.run()
    assert s.final_labels(cover, queued) == ["SETTLED", "SETTLED"]


@BOTH_LEVELS
def test_raising_payee_limit_releases_gridlock(level: int) -> None:
    s = QueueScenario(level)
    ring = s.queue(s.alice, s.bob, LARGE), s.queue(s.bob, s.alice, LARGE)
    s.run(s.set_limits(s.birch, limit_row("received_amount", 1), holder=s.bob), *ring)
    s.run()
    assert s.final_labels(*ring) == [None, None]
    s.expect(s.set_limits(s.birch, limit_row("received_amount", LARGE), holder=s.bob))
    assert s.final_labels(*ring) == ["SETTLED", "SETTLED"]
