"""Resolves Ethereum addresses to ledger accounts. See `docs/guides/web3.md` for the user's view.

Every account has one permanent address. If the account was opened with a single key whose address
no earlier account has, that is its address; otherwise the 20-byte account id is used. A key's
address also resolves to the accounts that the key can currently spend from on its own.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from coincurve import PublicKey

from tallystick.network.ethereum import hex_encoding
from tallystick.network.ethereum.erc20 import revert_error
from tallystick.network.ethereum.errors import REFUSED, RpcError
from tallystick.network.wire.eip712 import keccak


def derive_address(key: bytes) -> bytes:
    """Return the 20-byte Ethereum address of a compressed public key."""
    return keccak(PublicKey(key).format(compressed=False)[1:])[-20:]


@dataclass(frozen=True, slots=True)
class Holder:
    """A ledger account and its permanent Ethereum address."""

    account: bytes
    address: bytes
    """The account's permanent address, as used in logs and receipts."""


class Directory(Protocol):
    """The interface for looking up accounts by Ethereum address."""

    def find_address_holder(self, address: bytes) -> Holder | None:
        """Return the account whose permanent address or id is `address`, or None."""
        ...

    def list_spendable_accounts(self, address: bytes) -> Sequence[Holder]:
        """Return the accounts that the key with this Ethereum address can pay from without a
        co-signer.

        The oldest account comes first.
        """
        ...


def resolve_address(directory: Directory, address: bytes) -> Holder | None:
    """Return the account for an Ethereum address, or None. Raises `RpcError` if it is ambiguous."""
    holder = directory.find_address_holder(address)
    if holder is not None:
        return holder
    spendable = directory.list_spendable_accounts(address)
    if len(spendable) > 1:
        raise ambiguous_address_error(address, spendable)
    return spendable[0] if spendable else None


def resolve_payee(directory: Directory, address: bytes) -> Holder:
    """Return the account that receives payments sent to an Ethereum address.

    Raises `RpcError` if there is none or the address is ambiguous. It is also ambiguous if the key
    behind an account's permanent address now controls only other accounts, because the payer might
    mean one of those.
    """
    payee = resolve_address(directory, address)
    if payee is None:
        message = (
            f"No account has the address {hex_encoding.format_address(address)}. The payee must "
            "ask their bank to open an account for this key. On a confidential network, pay "
            "another bank's customer by account id."
        )
        raise revert_error(message)
    is_key_address = address == payee.address and address != payee.account
    if is_key_address:
        spendable_accounts = directory.list_spendable_accounts(address)
        # the key was replaced on this account and now controls others
        if spendable_accounts and payee not in spendable_accounts:
            raise ambiguous_address_error(address, [payee, *spendable_accounts])
    return payee


def resolve_payer(directory: Directory, address: bytes) -> Holder:
    """Return the account that the key with this Ethereum address pays from.

    If the key controls several accounts, the one whose permanent address matches is used. Raises
    `RpcError` if the key controls no account or the choice is ambiguous.
    """
    spendable_accounts = directory.list_spendable_accounts(address)
    if len(spendable_accounts) == 1:
        return spendable_accounts[0]
    own_accounts = [holder for holder in spendable_accounts if holder.address == address]
    if own_accounts:
        return own_accounts[0]
    if spendable_accounts:
        raise ambiguous_address_error(address, spendable_accounts)
    raise RpcError(
        REFUSED,
        f"The key of {hex_encoding.format_address(address)} is not the sole signer of any "
        "account. Ask your bank to open an account for it.",
    )


def ambiguous_address_error(address: bytes, holders: Sequence[Holder]) -> RpcError:
    """Return the error for an address that matches more than one account."""
    examples = ", ".join(hex_encoding.format_address(holder.address) for holder in holders[:5])
    return RpcError(
        REFUSED,
        f"{hex_encoding.format_address(address)} matches {len(holders)} accounts. Use the address of one of "
        f"them, such as {examples}.",
    )
