"""Customers of bank B for the web3 tests to pay."""

from web3 import Web3

from tallystick import BlockingWallet
from tallystick.testing import RunningNetwork
from tallystick.wallet.keys.signers import LocalSigner


def create_customer(network: RunningNetwork) -> str:
    """Open an account for a new customer, and return its id as an address."""
    return Web3.to_checksum_address(network.open_account("bank-b", LocalSigner.generate()))


def pay_with_key(network: RunningNetwork, account: bytes, signer: LocalSigner) -> str:
    """Fund an account with a cent and spend it. Return the key's address, which is then payable."""
    network.fund(account, "0.01")
    with BlockingWallet.connect(network.folder, signer, account, network.token("bank-b")) as wallet:
        assert wallet.pay(network.account("bank-b"), "0.01", "USD")
    network.fund(network.account("bank-b"), "0.01")  # returns once the books have the payment
    return Web3.to_checksum_address(signer.address)


def create_paying_customer(network: RunningNetwork) -> str:
    """Open an account from which its key has paid, and return that key's address."""
    signer = LocalSigner.generate()
    return pay_with_key(network, network.open_account("bank-b", signer), signer)
