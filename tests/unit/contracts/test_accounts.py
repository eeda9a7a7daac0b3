"""Tests for replacing an account's keys, either by the account itself or by its participant's root
account.
"""

from tallystick.contracts.execution_cost import work_of
from tallystick.contracts.state_machine import check_block
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import ReplaceKeys
from tests.unit.contracts.ledger import (
    BANK_A,
    BANK_B,
    FakeLedger,
    fake_hash,
    make_funded_ledger,
    make_witnesses,
    rejection_reason,
)


def build_replace_keys(
    ledger: FakeLedger, signer: str, account: bytes, holder: bytes, *names: str
) -> ReplaceKeys:
    """Build a transaction from `account`, signed by `signer`, that gives `holder` the keys of
    `names`. All of the new keys are then required to sign.
    """
    keys = tuple(sorted(witness.key for witness in make_witnesses(*names)))
    return ReplaceKeys(
        chain=ledger.chain,
        lane=0,
        account=AccountId(account),
        id=ledger.new_id(),
        valid_until_ms=ledger.until(),
        payload_root=bytes(32),
        holder=AccountId(holder),
        keys=keys,
        threshold=len(keys),
        witnesses=make_witnesses(signer),
    )


def test_new_keys_apply_from_next_transaction_in_same_block() -> None:
    funded = make_funded_ledger()
    ledger = funded.ledger
    outcomes = ledger.execute(
        ledger.pays(funded.alice, funded.bob, 1, "alice"),
        build_replace_keys(ledger, "alice", funded.alice, funded.alice, "alice", "her phone"),
        ledger.pays(funded.alice, funded.bob, 2, "alice"),
        ledger.pays(funded.alice, funded.bob, 3, "alice", "her phone"),
    )
    assert [rejection_reason(outcome) for outcome in outcomes] == [
        None,
        None,
        RejectReason.WRONG_KEYS,
        None,
    ]
    assert ledger.balance(funded.bob) == 4
    account = ledger.accounts[funded.alice]
    assert (account.threshold, len(account.keys), account.tier) == (2, 2, 2)


def test_bank_can_replace_only_its_own_customers_keys() -> None:
    funded = make_funded_ledger()
    ledger = funded.ledger
    root, other_root = ledger.root(BANK_A), ledger.root(BANK_B)
    (opened,) = ledger.execute(ledger.opens(BANK_A, "a", ["carol"]))
    reasons = [
        rejection_reason(outcome)
        for outcome in ledger.execute(
            build_replace_keys(ledger, "b", other_root, funded.alice, "thief"),
            build_replace_keys(ledger, "carol", opened.opened, funded.alice, "thief"),
            build_replace_keys(ledger, "alice", funded.alice, root, "thief"),
            build_replace_keys(ledger, "a", root, fake_hash("nobody")[:20], "thief"),
            build_replace_keys(ledger, "a", root, funded.alice, "new"),
            build_replace_keys(ledger, "a", root, root, "a2"),
        )
    ]
    assert reasons == [RejectReason.NOT_PERMITTED] * 4 + [None] * 2
    outcomes = ledger.execute(
        ledger.pays(funded.alice, funded.bob, 1, "new"),
        ledger.pays(root, funded.bob, 1, "a"),
        ledger.pays(root, funded.bob, 1, "a2"),
    )
    assert [rejection_reason(outcome) for outcome in outcomes] == [
        None,
        RejectReason.WRONG_KEYS,
        RejectReason.INSUFFICIENT_FUNDS,
    ]


def test_key_replacement_is_charged_per_key_and_leaves_parent_state_unchanged() -> None:
    funded = make_funded_ledger()
    ledger = funded.ledger
    one_key = build_replace_keys(ledger, "alice", funded.alice, funded.alice, "x")
    two_keys = build_replace_keys(ledger, "alice", funded.alice, funded.alice, "x", "y")
    assert work_of(two_keys) > work_of(one_key)
    old_account = ledger.accounts[funded.alice]
    assert check_block(ledger, ledger.block(one_key)) is None
    ledger.execute(one_key)
    assert old_account.keys != ledger.accounts[funded.alice].keys


def test_account_with_same_serial_at_other_bank_cannot_replace_keys() -> None:
    funded = make_funded_ledger()
    ledger = funded.ledger
    assert ledger.accounts[funded.alice].serial == ledger.accounts[funded.bob].serial
    transaction = build_replace_keys(ledger, "alice", funded.alice, funded.bob, "thief")
    assert rejection_reason(ledger.execute(transaction)[0]) is RejectReason.NOT_PERMITTED
    assert ParticipantId(ledger.accounts[funded.bob].participant) == BANK_B
