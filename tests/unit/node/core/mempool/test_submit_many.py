"""Tests that submissions admitted in one step share their batch but get their own replies."""

import pytest

from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.events import Submit, SubmitMany, Wait
from tallystick.node.core.messages import Forward
from tests.unit.node.core.replica_network import ReplicaNetwork


def submit_together(
    network: ReplicaNetwork, *requests: tuple[list[bytes], Wait, int | None]
) -> list[int]:
    """Submit requests to node 1 in one event, and return their tokens."""
    submits = [
        Submit(
            1_000 + index, tuple(transactions), wait, None if bank is None else ParticipantId(bank)
        )
        for index, (transactions, wait, bank) in enumerate(requests)
    ]
    network.deliver_event(1, SubmitMany(tuple(submits)))
    return [submit.token for submit in submits]


def get_results(network: ReplicaNetwork, token: int) -> list[RejectReason | str]:
    return [answer.reason or answer.state for answer in network.replies[token]]


def get_bank(network: ReplicaNetwork, payer: int) -> int:
    account = network.get_replica(1).ledger.account(network.root(payer))
    assert account is not None
    return account.participant


def test_requests_share_batch_but_get_own_results() -> None:
    network = ReplicaNetwork()
    first, second, third = network.pay(), network.pay(), network.pay()
    tokens = submit_together(
        network,
        ([first], Wait.FINAL, None),
        ([b"garbage", second], Wait.FINAL, None),
        ([third], Wait.RECEIVED, None),
        ([first], Wait.FINAL, None),
    )
    assert [get_results(network, token) for token in tokens] == [
        ["final"],
        [RejectReason.MALFORMED, "final"],
        ["received"],
        ["final"],
    ]
    assert network.replies[tokens[0]] == network.replies[tokens[3]]
    batches = [
        message.bodies for message in network.sent_body_messages(1) if isinstance(message, Forward)
    ]
    assert batches == [(first, second, third)]


def test_request_does_not_wait_for_others() -> None:
    """With two of four validators running, nothing becomes final."""
    network = ReplicaNetwork(running=(1, 2))
    final, accepted, refused = submit_together(
        network,
        ([network.pay()], Wait.FINAL, None),
        ([network.pay()], Wait.ACCEPTED, None),
        ([b"garbage"], Wait.FINAL, None),
    )
    assert final not in network.replies
    assert get_results(network, accepted) == ["accepted"]
    assert get_results(network, refused) == [RejectReason.MALFORMED]


def test_each_request_is_checked_against_own_bank() -> None:
    network = ReplicaNetwork()
    raw, own_bank, other_bank = network.pay(payer=0), get_bank(network, 0), get_bank(network, 1)
    tokens = submit_together(
        network, *[([raw], Wait.FINAL, bank) for bank in (other_bank, own_bank, other_bank)]
    )
    foreign = [RejectReason.FOREIGN_ACCOUNT]
    assert [get_results(network, token) for token in tokens] == [foreign, ["final"], foreign]


@pytest.mark.parametrize(
    ("limit", "reason"),
    [
        ("pool.OWN_WAITING_MAX", RejectReason.OVERLOADED),
        ("bank_quota.BANK_WAITING_MAX", RejectReason.QUOTA_SPENT),
    ],
)
def test_limits_apply_to_sum_of_requests(
    monkeypatch: pytest.MonkeyPatch, limit: str, reason: RejectReason
) -> None:
    monkeypatch.setattr(f"tallystick.node.core.mempool.{limit}", 2)
    network = ReplicaNetwork()
    tokens = submit_together(
        network, *[([network.pay()], Wait.FINAL, get_bank(network, 0)) for _ in range(3)]
    )
    assert [get_results(network, token) for token in tokens] == [["final"], ["final"], [reason]]
