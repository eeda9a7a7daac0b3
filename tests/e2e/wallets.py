"""Opens wallets on a running network, and reads the outcomes of their payments."""

from localnet.bulk_client import load_root_signer
from localnet.network import LocalNetwork
from tallystick import LocalSigner
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.outcomes import Rejected
from tallystick.testing import RunningNetwork
from tallystick.wallet.blocking import BlockingWallet
from tallystick.wallet.client import Wallet


def connect_new_customer(
    net: RunningNetwork, bank: str = "bank-a", tier: int = 1
) -> BlockingWallet:
    """Open a funded account, and connect with a token that is bound to it."""
    key = LocalSigner.generate()
    account = net.open_account(bank, key, tier)
    net.fund(account, "5000.00")
    return BlockingWallet.connect(net.file, key, account, net.account_token(bank, account))


def rejection_reason(outcome: object) -> RejectReason | None:
    return outcome.reason if isinstance(outcome, Rejected) else None


def open_wallet(network: LocalNetwork, participant: str) -> Wallet:
    return Wallet(
        network.folder, load_root_signer(network, participant), token=network.token(participant)
    )
