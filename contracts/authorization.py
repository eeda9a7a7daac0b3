"""Authorization checks: an account's signature threshold and the privileges of root accounts.

Network-wide roles are in `tallystick.contracts.roles` and reviewers in
`tallystick.contracts.reviewers`. Signatures are verified cryptographically on admission, in
`tallystick.node.core`.
"""

from typing import Final

from tallystick.contracts.state import Account, Asset
from tallystick.network.wire.transactions import Witness

ROOT_SERIAL: Final = 0
"""The serial number of a participant's root account."""

ROOT_TIER: Final = 3
"""The tier of every root account. Participants have passed enhanced due diligence."""


def meets_threshold(account: Account, witnesses: tuple[Witness, ...]) -> bool:
    """Return whether exactly `threshold` distinct keys of the account, and no other key, signed.

    An extra signature fails the check just as a missing one does.
    """
    threshold = account.threshold
    if len(witnesses) != threshold:
        return False
    if threshold == 1:
        return witnesses[0].key in account.keys
    signers = {witness.key for witness in witnesses}
    return len(signers) == threshold and signers.issubset(account.keys)


def has_single_signer(account: Account, witnesses: tuple[Witness, ...]) -> bool:
    """Return whether exactly one key signed, and it is one of the account's."""
    return len(witnesses) == 1 and witnesses[0].key in account.keys


def may_replace_keys(account: Account, holder: Account) -> bool:
    """Return whether `account` may replace the keys of `holder`.

    An account can replace its own keys. A root account can also replace the keys of any account of
    the same participant, so that a bank can help customers who have lost theirs.
    """
    if account.participant != holder.participant:
        return False
    return account.serial in (holder.serial, ROOT_SERIAL)


def is_issuer_root(account: Account, asset: Asset) -> bool:
    return account.serial == ROOT_SERIAL and account.participant == asset.issuer
