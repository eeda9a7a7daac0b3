"""Tests that submissions admitted in one step share their batch but get their own replies."""

import pytest

from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.events import Submit, SubmitMany, Wait
from tallystick.node.core.mempool import pool
from tallystick.node.core.messages import Forward
from tests.unit.node.core.lab import Lab


def together(lab: Lab, *requests: tuple[list[bytes], Wait, int | None]) -> list[int]:
    """Submit requests to node 1 in one event, and return their tokens."""
    submits = [
        Submit(1_000 + at, tuple(raws), wait, None if bank is None else ParticipantId(bank))
        for at, (raws, wait, bank) in enumerate(requests)
    ]
    lab.hear(1, SubmitMany(tuple(submits)))
    return [each.token for each in submits]


def results(lab: Lab, token: int) -> list[RejectReason | str]:
    return [each.reason or each.state for each in lab.told[token]]


def bank_of(lab: Lab, payer: int) -> int:
    account = lab.core(1).ledger.account(lab.root(payer))
    assert account is not None
    return account.participant


def test_requests_share_one_forwarded_batch_and_each_gets_its_own_results() -> None:
    lab = Lab()
    first, second, third = lab.pay(), lab.pay(), lab.pay()
    tokens = together(
        lab,
        ([first], Wait.FINAL, None),
        ([b"garbage", second], Wait.FINAL, None),
        ([third], Wait.RECEIVED, None),
        ([first], Wait.FINAL, None),
    )
    assert [results(lab, each) for each in tokens] == [
        ["final"],
        [RejectReason.MALFORMED, "final"],
        ["received"],
        ["final"],
    ]
    assert lab.told[tokens[0]] == lab.told[tokens[3]]
    batches = [said.bodies for said in lab.said_bodies(1) if isinstance(said, Forward)]
    assert batches == [(first, second, third)]


def test_a_request_does_not_wait_for_the_others() -> None:
    """With two of four validators running, nothing becomes final."""
    lab = Lab(running=(1, 2))
    final, accepted, refused = together(
        lab,
        ([lab.pay()], Wait.FINAL, None),
        ([lab.pay()], Wait.ACCEPTED, None),
        ([b"garbage"], Wait.FINAL, None),
    )
    assert final not in lab.told
    assert results(lab, accepted) == ["accepted"]
    assert results(lab, refused) == [RejectReason.MALFORMED]


def test_each_request_is_checked_against_its_own_bank() -> None:
    lab = Lab()
    raw, own, other = lab.pay(payer=0), bank_of(lab, 0), bank_of(lab, 1)
    tokens = together(lab, *[([raw], Wait.FINAL, bank) for bank in (other, own, other)])
    foreign = [RejectReason.FOREIGN_ACCOUNT]
    assert [results(lab, each) for each in tokens] == [foreign, ["final"], foreign]


@pytest.mark.parametrize(
    ("limit", "reason"),
    [("OWN_WAITING_MAX", RejectReason.OVERLOADED), ("BANK_WAITING_MAX", RejectReason.QUOTA_SPENT)],
)
def test_the_limits_apply_to_the_sum_of_the_requests(
    monkeypatch: pytest.MonkeyPatch, limit: str, reason: RejectReason
) -> None:
    monkeypatch.setattr(pool, limit, 2)
    lab = Lab()
    tokens = together(lab, *[([lab.pay()], Wait.FINAL, bank_of(lab, 0)) for _ in range(3)])
    assert [results(lab, each) for each in tokens] == [["final"], ["final"], [reason]]
