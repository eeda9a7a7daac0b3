"""Sends each transaction type and provokes each rejection reason that came after level 6.

Every function acts as bank A, and returns an outcome that shows its addition.
"""

import secrets
import time
from collections.abc import Callable
from typing import Final

from tallystick import BlockingWallet, LocalSigner, Outcome, RestrictionFlag
from tallystick.network.wire import bounds
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.transactions import (
    ActivateSpare,
    Issue,
    LiftEpochLimit,
    SetLimitSigners,
)
from tallystick.testing import RunningNetwork
from tallystick.wallet.core import approvals
from tallystick.wallet.core.tx_builder import Terms, build_envelope
from tests.e2e.releases.later_bank_changes import BANK_SCENARIOS
from tests.unit.public_api.validator_commands import rotate
from tests.vectors.levels.history_builder import vote_key

Scenario = Callable[[RunningNetwork, BlockingWallet, AccountId], Outcome]
"""Takes the network, the wallet of bank A's root account, and a funded customer of that bank."""


def replace_seeds(_: RunningNetwork, bank: BlockingWallet, customer: AccountId) -> Outcome:
    assert bank.replace_seed(holder=customer)
    return bank.replace_seed()


def set_signing_limits(network: RunningNetwork, bank: BlockingWallet, _: AccountId) -> Outcome:
    signers = LocalSigner.generate(), LocalSigner.generate()
    keys = tuple(signer.key for signer in signers)
    account = network.open_account("bank-a", signers[0])
    assert bank.replace_keys(keys, 2, holder=account)
    with network.blocking_wallet("bank-a", account, signers[0]) as wallet:
        change = wallet.plan_signing_limits({"USD": ("1.00", "5.00")})
        approval = approvals.create_approval(change, wallet.wallet.digester, keys, 2)
        for signer in signers:
            approval = approvals.sign(approval, signer)
        return wallet.send(approvals.build_signed_transaction(approval))


def set_limit_signers(_: RunningNetwork, bank: BlockingWallet, __: AccountId) -> Outcome:
    """The root account has one key, so this is rejected."""
    return bank.send(bank.sign(SetLimitSigners(*_build_envelope(bank), ())))


def unlink_alone(network: RunningNetwork, bank: BlockingWallet, _: AccountId) -> Outcome:
    account = network.open_account("bank-a", LocalSigner.generate())
    assert bank.link_customer(b"\x02" * 32, [account])
    return bank.unlink_customer(account)


def exceed_seizure_limit(
    network: RunningNetwork, bank: BlockingWallet, customer: AccountId
) -> Outcome:
    blocked = network.open_account("bank-a", LocalSigner.generate(), tier=2)
    reviewer_key = LocalSigner.generate()
    reviewer_id = network.open_account("bank-a", reviewer_key)
    rule = {"asset": "USD", "tier": 2, "measure": "amount received", "per": "payment"}
    with network.blocking_wallet("central-bank") as governor:
        assert governor.change({"rule": [rule | {"threshold": "1.00", "action": "reject"}]})
    assert bank.appoint([reviewer_id])
    for account in (customer, blocked):
        assert bank.restrict(account, RestrictionFlag.NO_DEBITS)
    seizure = bank.plan_seizure(customer, blocked, "2.00", "USD", cosigner=reviewer_id)
    with network.blocking_wallet("bank-a", reviewer_id, reviewer_key) as reviewer:
        assert reviewer.endorse(seizure)
    return bank.seize(seizure)


def link_too_many_counters(network: RunningNetwork, bank: BlockingWallet, _: AccountId) -> Outcome:
    count = bounds.LINKED_COUNTERS_MAX // bounds.CUSTOMER_ACCOUNTS_MAX + 1
    codes = [f"TOKEN{number}" for number in range(count)]
    holders = [
        network.open_account("bank-a", LocalSigner.generate(), tier=0)
        for _ in range(bounds.CUSTOMER_ACCOUNTS_MAX)
    ]
    terms = Terms.of(network.file.genesis)
    limits = {"one_payment": "100", "in_24_hours": "100"}
    rule = {"tier": 0, "measure": "amount received", "per": "day", "threshold": "100"}
    with network.blocking_wallet("central-bank") as issuer:
        for code in codes:
            asset = {"code": code, "issuer": "central-bank", "supply_cap": "1000"}
            tiers = [{"asset": code, "tier": tier, **limits} for tier in range(4)]
            assert issuer.change({"asset": [asset], "limit": tiers})
        rules = [rule | {"asset": code, "action": "reject"} for code in codes]
        assert issuer.change({"rule": rules})

        def draft_issue(holder: AccountId, code: str) -> Issue:
            id_ = PaymentId(secrets.token_bytes(32))
            envelope = build_envelope(terms, issuer.account, id_, time.time_ns() // 1_000_000, None)
            return Issue(*envelope, holder, code, 1)

        issues = [issuer.sign(draft_issue(holder, code)) for holder in holders for code in codes]
        assert all(outcome.paid for outcome in issuer.submit_many(issues))
    return bank.link_customer(b"\x01" * 32, holders)


def pay_behind_urgent_payment(
    network: RunningNetwork, bank: BlockingWallet, _: AccountId
) -> Outcome:
    payee = network.account("bank-b")
    bank.queue_payment(payee, "900.00", "USD", priority="urgent")
    return bank.pay_split({payee: "1.00"}, "USD")


def lift_epoch_limit(_: RunningNetwork, bank: BlockingWallet, __: AccountId) -> Outcome:
    """Bank A is not the governor, so this is rejected. It could not read the governor's receipt."""
    return bank.send(bank.sign(LiftEpochLimit(*_build_envelope(bank))))


def rotate_keys_twice(network: RunningNetwork, bank: BlockingWallet, _: AccountId) -> Outcome:
    assert rotate(network, "bank-a")[0] == 0
    (member,) = network.file.genesis.members
    keys = vote_key(1).public_key().public_bytes_raw(), member.tls_key_hash
    return bank.send(bank.sign(ActivateSpare(*_build_envelope(bank), member.id, member.id, *keys)))


def _build_envelope(sender: BlockingWallet) -> tuple[int, int, AccountId, PaymentId, int, bytes]:
    wallet, id_ = sender.wallet, PaymentId(secrets.token_bytes(32))
    return build_envelope(wallet.terms, wallet.account, id_, wallet.now_ms(), None)


SCENARIOS: Final[dict[str, Scenario]] = {
    "REPLACE_SEED": replace_seeds,
    "SET_SIGNING_LIMITS": set_signing_limits,
    "SET_LIMIT_SIGNERS": set_limit_signers,
    "UNLINK_CUSTOMER": unlink_alone,
    "SECOND_APPROVAL_NEEDED": unlink_alone,
    "SEIZURE_OVER_LIMIT": exceed_seizure_limit,
    "TOO_MANY_COUNTERS": link_too_many_counters,
    "LIFT_EPOCH_LIMIT": lift_epoch_limit,
    "ROTATION_TOO_SOON": rotate_keys_twice,
    **BANK_SCENARIOS,
    "BLOCKED_BY_QUEUE": pay_behind_urgent_payment,
}
"""By the name of the transaction type, reason, status or cause."""
