"""The scenes of `ReplaceSeed` in level 7's golden history. Each one also asserts its outcomes."""

from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.network.proofs.pending_records import APPROVAL, APPROVAL_SEEDS
from tallystick.network.wire import bounds
from tallystick.network.wire.transactions import Instruction, Ruling
from tallystick.network.wire.transactions.controls import Period
from tests.ledger_actions import limit_row
from tests.vectors.levels.controls import HELD, NO_CREDITS, NOBODY
from tests.vectors.levels.history_builder import HistoryBuilder
from tests.vectors.levels.instructions import (
    AUTHORIZED,
    CAPTURE,
    COMMITTED,
    DENY,
    MAY_HOLD,
    RELEASE,
)
from tests.vectors.levels.queues import LARGE, UNFUNDED, QueueScenario
from tests.vectors.levels.scenario import DAY_MS, Scenario


def record_keys(scenario: Scenario, prefix: bytes) -> set[bytes]:
    """Return the keys of the state records that start with `prefix`."""
    return {key for key in scenario.builder.ledger.records if key.startswith(prefix)}


def hold_splits(scenario: Scenario, count: int) -> list[Instruction]:
    """Return `count` splits of alice that are held until two reviewers release them."""
    s = scenario
    held = [s.split(s.alice, (s.bob, 101 + index), options=MAY_HOLD) for index in range(count)]
    s.expect(
        s.appoint(two_above=100),
        s.set_limits(s.alder, limit_row("sent_amount", 100, action=HOLD), holder=s.alice),
        *((split, HELD) for split in held),
    )
    return held


def replace_with_controls(builder: HistoryBuilder) -> None:
    """Cover who may replace a seed, and that restrictions, counters and links are kept."""
    s = Scenario(builder)
    s.expect(
        (s.replace_seed(s.alice, by=s.savings), "NOT_PERMITTED"),
        (s.replace_seed(s.alice, by=s.birch), "NOT_PERMITTED"),
        (s.replace_seed(s.alder, by=s.alice), "NOT_PERMITTED"),
        (s.replace_seed(NOBODY, by=s.alder), "NOT_PERMITTED"),
        s.replace_seed(s.alder),
        s.link(s.alder, 0x5E, s.alice, s.savings),
        s.set_limits(
            s.alder, limit_row("sent_amount", 100, Period.DAY, visible=True), holder=s.alice
        ),
        s.restrict(s.birch, s.carol, NO_CREDITS),
        s.transfer(s.alice, s.bob, 40),
    )
    s.expect(
        s.transfer(s.alice, s.bob, 30),
        s.replace_seed(s.alice),
        s.replace_seed(s.carol, by=s.birch),
        (s.transfer(s.alice, s.bob, 31), "LIMIT_EXCEEDED"),
        (s.transfer(s.bob, s.carol, 1), "DECLINED"),
        s.transfer(s.alice, s.bob, 20),
        s.replace_seed(s.alice, by=s.alder),
    )
    s.expect(
        (s.transfer(s.alice, s.bob, 11), "LIMIT_EXCEEDED"),
        s.transfer(s.alice, s.bob, 10),
        (s.transfer(s.bob, s.carol, 1), "DECLINED"),
    )
    assert s.read_controls(s.alice).customer == s.read_controls(s.savings).customer != b""
    assert not record_keys(s, APPROVAL_SEEDS + s.alice)


def replace_with_approvals(builder: HistoryBuilder) -> None:
    """Cover first approvals that were given before, between and after replacements."""
    s = Scenario(builder)
    approvals_before = record_keys(s, APPROVAL)
    earlier, same_block, between, denied, last = held = hold_splits(s, 5)
    s.expect((payment := s.payment(s.alice, s.bob, 200), HELD))
    s.expect(
        s.decide(s.reviewer, payment, Ruling.LET_GO),
        s.resolve(s.reviewer, earlier, RELEASE),
        s.resolve(s.reviewer, denied, RELEASE),
    )
    s.expect(
        s.resolve(s.reviewer, same_block, RELEASE),
        s.replace_seed(s.alice),
        (s.resolve(s.reviewer, same_block, RELEASE), "SECOND_PERSON"),
        s.resolve(s.deputy, same_block, RELEASE),
        s.resolve(s.reviewer, between, RELEASE),
    )
    s.expect(*(s.replace_seed(s.alice) for _ in range(bounds.APPROVAL_SEEDS_MAX)))
    s.expect(s.resolve(s.reviewer, last, RELEASE), s.replace_seed(s.alice))
    s.expect(
        *(s.resolve(s.deputy, split, RELEASE) for split in (earlier, between, last)),
        s.resolve(s.deputy, denied, DENY),
        s.decide(s.deputy, payment, Ruling.LET_GO),
    )
    assert [s.final_label(split) for split in held] == [*["SETTLED"] * 3, "DENIED", "SETTLED"]
    assert s.final_label(payment) == "SETTLED"
    assert record_keys(s, APPROVAL) <= approvals_before
    assert len(record_keys(s, APPROVAL_SEEDS + s.alice)) == 1
    s.expect(s.replace_seed(s.alice))
    assert not record_keys(s, APPROVAL_SEEDS + s.alice)


def replace_with_reserved_funds(builder: HistoryBuilder) -> None:
    """Cover authorizations, a deal and a queued payment that outlast a replacement."""
    s = QueueScenario(builder)
    legs = s.leg(s.savings, s.bob, 70), s.leg(s.bob, s.savings, 7, "JPY")
    terms = 0x5EED, legs, s.now_ms + DAY_MS
    s.expect(
        (earlier := s.authorize(s.savings, s.bob, 100), AUTHORIZED),
        (side := s.commit(s.savings, *terms), COMMITTED),
        (queued := s.queue(s.alice, s.bob, LARGE), UNFUNDED),
    )
    s.expect(
        (same_block := s.authorize(s.savings, s.bob, 50), AUTHORIZED),
        s.resolve(s.bob, earlier, CAPTURE, 60),
        s.replace_seed(s.savings),
        s.replace_seed(s.alice, by=s.alder),
    )
    assert s.reserved(s.savings) == 120
    s.expect(
        s.resolve(s.bob, same_block, CAPTURE), s.commit(s.bob, *terms), s.issue(s.alice, LARGE)
    )
    assert s.final_labels(earlier, same_block, side, queued) == ["SETTLED"] * 4
    assert s.reserved(s.savings) == 0


SCENARIOS = (replace_with_controls, replace_with_approvals, replace_with_reserved_funds)
