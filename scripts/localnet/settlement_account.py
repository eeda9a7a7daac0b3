"""Opens a bank's settlement account in the form that `bank setup` gives it."""

from collections.abc import Sequence
from typing import Final

from localnet.errors import ScriptError
from tallystick.common.errors import require_present
from tallystick.deploy.bank.ledger_plan import SETTLEMENT_THRESHOLD, SETTLEMENT_TIER
from tallystick.network.proofs.governance_records import SETTLEMENT_ACCOUNT
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.transactions import Transaction
from tallystick.wallet.blocking import BlockingWallet
from tallystick.wallet.core import approvals
from tallystick.wallet.core.outcomes import Outcome, Settled
from tallystick.wallet.keys.signers import LocalSigner

SIGNING_LIMITS: Final = ("1000000000", "1000000000000")
"""What the gateway's key may pay alone, per payment and per day. No test needs an approver."""


def open_settlement_account(root: BlockingWallet, signers: Sequence[LocalSigner]) -> AccountId:
    """Open an account that needs two of `signers`, and give it the bank's settlement role."""
    keys = [signer.key for signer in signers]
    outcome = require_settled(root.open_account(keys, SETTLEMENT_THRESHOLD, SETTLEMENT_TIER))
    account = require_present(outcome.opened, "an opened account has no id")
    require_settled(root.assign_bank_role(SETTLEMENT_ACCOUNT, account))
    return account


def send_jointly(
    wallet: BlockingWallet, transaction: Transaction, signers: Sequence[LocalSigner]
) -> None:
    """Send a transaction of the settlement account with the signatures of all its keys."""
    keys = tuple(signer.key for signer in signers)
    approval = approvals.create_approval(
        transaction, wallet.wallet.digester, keys, SETTLEMENT_THRESHOLD
    )
    for signer in signers:
        approval = approvals.sign(approval, signer)
    require_settled(wallet.send(approvals.build_signed_transaction(approval)))


def require_settled(outcome: Outcome) -> Settled:
    if not isinstance(outcome, Settled):
        raise ScriptError(f"could not set up the settlement account: {outcome}")
    return outcome
