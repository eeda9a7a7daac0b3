"""Tests for names with Unicode characters that release 0.1.0 does not know. Clients cannot submit
them, and all validators agree on blocks that contain them.
"""

from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.membership import MemberEntry
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import ChangeMembers
from tallystick.network.wire.transactions.validators import find_recent_unicode_error
from tests.unit.node.core.replica_network import ReplicaNetwork

SHAKING_FACE = "\U0001fae8"
"""A Unicode 15.0 character, which is printable in Python 3.12 but not in 3.11."""


def build_change_with_name(replicas: ReplicaNetwork, name: str) -> ChangeMembers:
    entry = MemberEntry(NodeId(9), name, ParticipantId(1), bytes([7]) * 32, bytes([8]) * 32)
    return ChangeMembers(
        **(replicas._common_fields(1) | {"leaving": (), "joining": (entry,), "spares": ()})
    )


def test_name_with_recent_unicode_is_refused():
    replicas = ReplicaNetwork()
    response = replicas.submit_one(
        0, replicas.sign(build_change_with_name(replicas, "Bank " + SHAKING_FACE), 1)
    )
    assert (response.state, response.reason) == ("refused", RejectReason.BAD_FIELD)
    assert "newer than Unicode 14.0" in response.detail


def test_name_with_recent_unicode_is_valid_in_block():
    change = build_change_with_name(ReplicaNetwork(), "Bank " + SHAKING_FACE)
    assert find_recent_unicode_error(change) is not None
    assert change.find_field_error() is None


def test_name_with_established_unicode_is_accepted():
    replicas = ReplicaNetwork()
    assert (
        replicas.submit_one(
            0, replicas.sign(build_change_with_name(replicas, "Bänk 银行"), 1)
        ).state
        == "final"
    )
