"""Tests for stateless validation of validator set changes, which are refused before ordering with a
specific message.
"""

import pytest
from msgspec.structs import replace

from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.membership import MemberEntry, SpareEntry
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transaction, Witness
from tallystick.network.wire.transactions.codec import decode, encode
from tests.unit.network.wire.examples import (
    EVERY_KIND,
    activate_spare,
    change_members,
    change_policy,
    instruction,
    link_customer,
    restrict,
    seize,
)

CHANGE = change_members()
JOINER = CHANGE.joining[0]
SPARE = CHANGE.spares[0]
KEY = CHANGE.checkpoint_keys[0]
ACTIVATION = activate_spare()


@pytest.mark.parametrize("good", EVERY_KIND, ids=lambda each: type(each).__name__)
def test_examples_have_no_field_errors(good: Transaction) -> None:
    assert good.find_field_error() is None


@pytest.mark.parametrize(
    ("bad", "sentence"),
    [
        (replace(CHANGE, leaving=(), joining=(), spares=()), "nobody leaves or joins"),
        (replace(CHANGE, leaving=(NodeId(3), NodeId(1))), "ids must ascend, each once"),
        (replace(CHANGE, leaving=(NodeId(1), NodeId(1))), "ids must ascend, each once"),
        (replace(CHANGE, joining=CHANGE.joining[::-1]), "ids must ascend, each once"),
        (replace(CHANGE, spares=(SPARE, SPARE)), "ids must ascend, each once"),
        (replace(CHANGE, leaving=(NodeId(7),)), "an id stands in two lists"),
        (replace(CHANGE, leaving=(SPARE.id,)), "an id stands in two lists"),
        (replace(CHANGE, joining=(replace(JOINER, name="bank\n"),)), "do not show"),
        (replace(CHANGE, joining=(replace(JOINER, id=NodeId(1_000)),)), "id is at most 999"),
        (replace(CHANGE, spares=(replace(SPARE, id=NodeId(1_000)),)), "id is at most 999"),
        (
            replace(CHANGE, checkpoint_keys=CHANGE.checkpoint_keys[:1]),
            "one checkpoint key per joining validator",
        ),
        (
            replace(CHANGE, checkpoint_keys=CHANGE.checkpoint_keys[::-1]),
            "one checkpoint key per joining validator",
        ),
        (replace(CHANGE, joining=()), "one checkpoint key per joining validator"),
        (
            replace(ACTIVATION, checkpoint_keys=CHANGE.checkpoint_keys[:1]),
            "one checkpoint key per joining validator",
        ),
    ],
)
def test_invalid_validator_change_gives_clear_error(bad: Transaction, sentence: str) -> None:
    assert sentence in (bad.find_field_error() or "")


def test_checkpoint_keys_are_optional() -> None:
    for transaction in (CHANGE, ACTIVATION):
        assert replace(transaction, checkpoint_keys=()).find_field_error() is None


def test_largest_change_fits_and_extra_entry_is_refused() -> None:
    count_max = bounds.MEMBERS_CHANGED_MAX
    joining = tuple(
        MemberEntry(NodeId(100 + n), "x" * 64, ParticipantId(2**32 - 1), JOINER.vote_key, bytes(32))
        for n in range(count_max + 1)
    )
    leaving = tuple(NodeId(300 + n) for n in range(count_max + 1))
    spares = tuple(
        SpareEntry(NodeId(600 + n), ParticipantId(2**32 - 1)) for n in range(count_max + 1)
    )
    keys = tuple(replace(KEY, member=member.id) for member in joining)
    largest = replace(
        CHANGE,
        leaving=leaving[1:],
        joining=joining[1:],
        spares=spares[1:],
        checkpoint_keys=keys[1:],
        witnesses=(Witness(0, bytes(33), bytes(64)),) * bounds.SIGNATURES_MAX,
    )
    assert largest.find_field_error() is None
    assert decode(encode(largest)) == largest
    for oversized in (
        replace(largest, leaving=leaving),
        replace(largest, joining=joining),
        replace(largest, spares=spares),
        replace(largest, checkpoint_keys=keys),
        replace(ACTIVATION, checkpoint_keys=(KEY, KEY)),
        replace(CHANGE, leaving=(NodeId(bounds.MEMBER_ID_MAX + 1),)),
    ):
        with pytest.raises(Refused) as exc_info:
            decode(encode(oversized))
        assert exc_info.value.reason is RejectReason.MALFORMED


POLICY, LINK, ORDER, DEAL = change_policy(), link_customer(), restrict(), instruction()
OWN_LEG, COUNTER_LEG = DEAL.legs
SINGLE, THIRD = replace(DEAL, legs=(OWN_LEG,)), LINK.holders[0]
BANK_POLICY = replace(POLICY, for_bank=True, limits=(), tiers=(), assets=())


@pytest.mark.parametrize(
    ("bad", "message"),
    [
        (replace(POLICY, limit_sets=POLICY.limit_sets[::-1]), "unique and sorted"),
        (replace(POLICY, limit_sets=POLICY.limit_sets[:1] * 2), "unique and sorted"),
        (replace(POLICY, for_bank=True), "only its own limit rows"),
        (replace(BANK_POLICY, roles=(), limit_sets=()), "no limit rows and no roles"),
        (
            replace(BANK_POLICY, limit_sets=(replace(POLICY.limit_sets[0], holder=THIRD),)),
            "tier must be 0",
        ),
        (
            replace(POLICY, limit_sets=(replace(POLICY.limit_sets[0], tier=0, holder=THIRD),)),
            "only a bank",
        ),
        (replace(LINK, customer=bytes(32)), "all zeros"),
        (replace(LINK, holders=(THIRD, THIRD)), "unique and sorted"),
        (replace(ORDER, reference=bytes(32)), "hash of its order"),
        (replace(seize(), reference=bytes(32)), "hash of its order"),
        (replace(ORDER, lift=2), "cannot do both"),
        (replace(ORDER, add=0, lift=0), "at least one flag"),
        (replace(ORDER, add=2), "if, and only if"),
        (replace(ORDER, amount_minor=0), "if, and only if"),
        (replace(ORDER, whole_customer=True), "not on a customer"),
        (replace(DEAL, legs=(COUNTER_LEG,)), "the sender must pay"),
        (
            replace(DEAL, legs=(OWN_LEG, COUNTER_LEG, replace(OWN_LEG, debtor=THIRD, asset="EUR"))),
            "at most one other",
        ),
        (replace(DEAL, legs=(OWN_LEG, OWN_LEG)), "appears twice"),
        (
            replace(DEAL, legs=(OWN_LEG, replace(OWN_LEG, creditor=THIRD, amount_minor=2**63 - 1))),
            "largest amount",
        ),
        (replace(DEAL, capturer=THIRD), "exactly one leg"),
        (replace(SINGLE, capturer=DEAL.account), "its own authorization"),
        (replace(DEAL, request=bytes(32)), "must have a name"),
        (replace(DEAL, options=1), "cannot also be held"),
        (
            replace(DEAL, legs=(OWN_LEG, replace(OWN_LEG, creditor=THIRD)), options=2),
            "exactly one leg",
        ),
        (replace(SINGLE, earliest_ms=1), "earliest_ms"),
        (replace(SINGLE, options=1, settle_by_ms=0), "must have a settle_by_ms"),
        (replace(DEAL, settle_by_ms=DEAL.valid_until_ms + 30 * 86_400_000 + 1), "30 days"),
    ],
)
def test_inconsistent_controls_and_instructions_are_refused(bad: Transaction, message: str) -> None:
    assert message in (bad.find_field_error() or "")
