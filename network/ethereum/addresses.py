"""Resolves Ethereum addresses to ledger accounts. See `docs/guides/web3.md` for the user's view.

Every account has one permanent address. If the account was opened with a single key whose address
no earlier account has, that is its address; otherwise the 20-byte account id is used. A key's
address also matches the accounts that the key can currently spend from on its own.

Any bank can open an account with any public key, so a match does not show that the key's owner
chose the account. Only the key's signature does, and a payment to a key's address requires one.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from coincurve import PublicKey

from tallystick.network.ethereum import hex_encoding
from tallystick.network.ethereum.erc20 import revert_error
from tallystick.network.ethereum.errors import REFUSED, RpcError
from tallystick.network.wire.eip712 import keccak

MATCHES_MAX: Final = 16
"""A key with more accounts is ambiguous, because each search for its signature reads blocks."""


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

    def has_paid_from(self, address: bytes, holder: Holder) -> bool:
        """Return whether the key with this address is known to have signed a payment that debited
        the account.
        """
        ...

    def is_callers(self, holder: Holder) -> bool:
        """Return whether the caller's token covers the account."""
        ...


def resolve_address(directory: Directory, address: bytes) -> Holder | None:
    """Return the account whose balance and events an Ethereum address shows, or None.

    This is the payee if `resolve_payee` finds one. Raises `RpcError` if the address is ambiguous.
    """
    matches = _list_matches(directory, address)
    if len(matches) <= 1:
        return next(iter(matches), None)
    holder = _find_used_account(directory, address, matches)
    if holder is None and matches[0].address != address:
        raise ambiguous_address_error(address, matches)
    return holder or matches[0]


def resolve_payee(directory: Directory, address: bytes) -> Holder:
    """Return the account that receives payments sent to an Ethereum address.

    The address must be an account id, or belong to a key that has paid from exactly one of its
    accounts and has not left it for another. Raises `RpcError` otherwise.
    """
    matches = _list_matches(directory, address)
    written = hex_encoding.format_address(address)
    if not matches:
        raise revert_error(
            f"No account has the address {written}. Ask the payee for their account id, and use it "
            "as the address."
        )
    if matches[0].account == address:
        return matches[0]
    if (payee := _find_used_account(directory, address, matches)) is None:
        raise revert_error(
            f"The key of {written} is not known to have paid from exactly one account. Ask the "
            "payee for their account id, and use it as the address."
        )
    if len(matches) > 1 and payee not in directory.list_spendable_accounts(address):
        raise revert_error(
            f"The key of {written} has moved to an account from which it has not paid. Ask the "
            "payee for their account id, and use it as the address."
        )
    return payee


def resolve_payer(directory: Directory, address: bytes) -> Holder:
    """Return the account that the key with this Ethereum address pays from.

    The caller's own accounts come first, so that the key never signs for one that another bank has
    opened with it. Among several, the one whose permanent address matches is used. Raises
    `RpcError` if the key controls no account or the choice is ambiguous.
    """
    spendable_accounts = directory.list_spendable_accounts(address)
    candidates = list(filter(directory.is_callers, spendable_accounts)) or spendable_accounts
    if len(candidates) == 1:
        return candidates[0]
    for holder in candidates:
        if holder.address == address:
            return holder
    if candidates:
        raise ambiguous_address_error(address, candidates)
    raise RpcError(
        REFUSED,
        f"The key of {hex_encoding.format_address(address)} is not the sole signer of any "
        "account. Ask your bank to open an account for it.",
    )


def _list_matches(directory: Directory, address: bytes) -> list[Holder]:
    """Return the accounts that an address may mean, starting with the one that has the address."""
    holder = directory.find_address_holder(address)
    if holder is not None and holder.account == address:
        return [holder]
    spendable_accounts = directory.list_spendable_accounts(address)
    return list(dict.fromkeys([holder, *spendable_accounts] if holder else spendable_accounts))


def _find_used_account(
    directory: Directory, address: bytes, matches: Sequence[Holder]
) -> Holder | None:
    """Return the account from which the address's key has paid, if there is exactly one."""
    if len(matches) > MATCHES_MAX:
        return None
    used = [holder for holder in matches if directory.has_paid_from(address, holder)]
    return used[0] if len(used) == 1 else None


def ambiguous_address_error(address: bytes, holders: Sequence[Holder]) -> RpcError:
    """Return the error for an address that matches more than one account."""
    examples = ", ".join(hex_encoding.format_address(holder.address) for holder in holders[:5])
    return RpcError(
        REFUSED,
        f"{hex_encoding.format_address(address)} matches {len(holders)} accounts. Use the address of one of "
        f"them, such as {examples}.",
    )
