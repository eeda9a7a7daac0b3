"""Tests for replacing an account's keys, either by the account itself or by its participant's root
account.
"""

from tallystick.contracts.execution_cost import work_of
from tallystick.contracts.state_machine import check_block
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import ReplaceKeys
from tests.unit.contracts.ledger import BANK_A, BANK_B, Ledger, h, reason_of, signed_by, town


def replaces(ledger: Ledger, signer: str, account: bytes, holder: bytes, *names: str) -> ReplaceKeys:  # fmt: skip
    """Build a transaction from `account`, signed by `signer`, that gives `holder` the keys of
    `names`. All of the new keys are then required to sign.
    """
    keys = tuple(sorted(witness.key for witness in signed_by(*names)))
    return ReplaceKeys(
        chain=ledger.chain,
        lane=0,
        account=AccountId(account),
        id=ledger.fresh_id(),
        valid_until_ms=ledger.until(),
        payload_root=bytes(32),
        holder=AccountId(holder),
        keys=keys,
        threshold=len(keys),
        witnesses=signed_by(signer),
    )


def test_new_keys_count_from_the_next_transaction_on_even_in_one_block() -> None:
    place = town()
    ledger = place.ledger
    outcomes = ledger.play(
        ledger.pays(place.alice, place.bob, 1, "alice"),
        replaces(ledger, "alice", place.alice, place.alice, "alice", "her phone"),
        ledger.pays(place.alice, place.bob, 2, "alice"),
        ledger.pays(place.alice, place.bob, 3, "alice", "her phone"),
    )
    assert [reason_of(outcome) for outcome in outcomes] == [None, None, RejectReason.WRONG_KEYS, None]  # fmt: skip
    assert ledger.balance(place.bob) == 4
    after = ledger.accounts[place.alice]
    assert (after.threshold, len(after.keys), after.tier) == (2, 2, 2)


def test_a_bank_gives_its_customer_new_keys_and_nobody_elses() -> None:
    place = town()
    ledger = place.ledger
    root, other = ledger.root(BANK_A), ledger.root(BANK_B)
    (opened,) = ledger.play(ledger.opens(BANK_A, "a", ["carol"]))
    reasons = [
        reason_of(outcome)
        for outcome in ledger.play(
            replaces(ledger, "b", other, place.alice, "thief"),
            replaces(ledger, "carol", opened.opened, place.alice, "thief"),
            replaces(ledger, "alice", place.alice, root, "thief"),
            replaces(ledger, "a", root, h("nobody")[:20], "thief"),
            replaces(ledger, "a", root, place.alice, "new"),
            replaces(ledger, "a", root, root, "a2"),
        )
    ]
    assert reasons == [RejectReason.NOT_PERMITTED] * 4 + [None] * 2
    paid = ledger.play(
        ledger.pays(place.alice, place.bob, 1, "new"),
        ledger.pays(root, place.bob, 1, "a"),
        ledger.pays(root, place.bob, 1, "a2"),
    )
    assert [reason_of(outcome) for outcome in paid] == [
        None,
        RejectReason.WRONG_KEYS,
        RejectReason.INSUFFICIENT_FUNDS,
    ]


def test_replacing_keys_costs_work_by_their_number_and_leaves_the_parent_state_alone() -> None:
    place = town()
    ledger = place.ledger
    one = replaces(ledger, "alice", place.alice, place.alice, "x")
    two = replaces(ledger, "alice", place.alice, place.alice, "x", "y")
    assert work_of(two) > work_of(one)
    before = ledger.accounts[place.alice]
    assert check_block(ledger, ledger.block(one)) is None
    ledger.play(one)
    assert before.keys != ledger.accounts[place.alice].keys


def test_an_account_of_another_bank_with_the_same_serial_is_a_strangers() -> None:
    place = town()
    ledger = place.ledger
    assert ledger.accounts[place.alice].serial == ledger.accounts[place.bob].serial
    wish = replaces(ledger, "alice", place.alice, place.bob, "thief")
    assert reason_of(ledger.play(wish)[0]) is RejectReason.NOT_PERMITTED
    assert ParticipantId(ledger.accounts[place.bob].participant) == BANK_B
