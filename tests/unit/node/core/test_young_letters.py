"""Tests for names with Unicode characters that release 0.1.0 does not know. Clients cannot submit
them, and all validators agree on blocks that contain them.
"""

from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.membership import MemberEntry
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import ChangeMembers
from tallystick.network.wire.transactions.field_checks import field_fault, recent_unicode_name_fault
from tests.unit.node.core.lab import Lab

SHAKING_FACE = "\U0001fae8"
"""A Unicode 15.0 character, which is printable in Python 3.12 but not in 3.11."""


def naming(lab: Lab, name: str) -> ChangeMembers:
    entry = MemberEntry(NodeId(9), name, ParticipantId(1), bytes([7]) * 32, bytes([8]) * 32)
    return ChangeMembers(**(lab._common(1) | {"leaving": (), "joining": (entry,), "spares": ()}))


def test_a_client_is_refused_a_name_that_would_halt_members_of_the_earlier_release():
    lab = Lab()
    answer = lab.answer(0, lab.sign(naming(lab, "Bank " + SHAKING_FACE), 1))
    assert (answer.state, answer.reason) == ("refused", RejectReason.BAD_FIELD)
    assert "newer than Unicode 14.0" in answer.detail


def test_a_block_with_such_a_name_is_valid():
    change = naming(Lab(), "Bank " + SHAKING_FACE)
    assert recent_unicode_name_fault(change) is not None
    assert field_fault(change) is None


def test_letters_that_everybody_knows_are_taken():
    lab = Lab()
    assert lab.answer(0, lab.sign(naming(lab, "Bänk 银行"), 1)).state == "final"
