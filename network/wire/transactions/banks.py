"""The transactions of protocol level 7 that change the member banks and the terms of an asset."""

from enum import IntEnum
from typing import Annotated, Final

from msgspec import Meta

from tallystick.network.wire import bounds
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.text_checks import has_recent_unicode, is_valid_name
from tallystick.network.wire.transactions.envelope import (
    NO_ACCOUNT,
    Amount,
    AssetCode,
    Bytes16,
    Bytes20,
    Bytes32,
    KeyBytes,
    PublicEnvelope,
    Witnesses,
    find_asset_code_error,
    find_keys_error,
)

BankId = Annotated[int, Meta(ge=0, lt=2**32)]

NO_SEED: Final = bytes(16)


class BankAction(IntEnum):
    """What a `ChangeBank` does. The governor sends it, unless the action names another sender."""

    ADMIT = 1
    SUSPEND = 2
    REINSTATE = 3
    START_LEAVING = 4
    CANCEL_LEAVING = 5
    COMPLETE_LEAVING = 6
    PROPOSE_KEYS = 7
    """Start the recovery of the bank's root account, or start it again with other keys."""
    WITHDRAW_PROPOSAL = 8
    COMPLETE_RECOVERY = 9
    OBJECT = 10
    """Sent by the bank's root account. The objection also stands against later proposals."""
    WITHDRAW_OBJECTION = 11
    """Sent by the bank's root account."""
    APPOINT_ENDORSER = 12
    """Sent by the bank's root account."""
    ENDORSE_KEYS = 13
    """Sent by the endorser of a suspended bank, to override the objection."""


STATUS_ACTIONS: Final = frozenset(
    (
        BankAction.SUSPEND,
        BankAction.REINSTATE,
        BankAction.START_LEAVING,
        BankAction.CANCEL_LEAVING,
        BankAction.COMPLETE_LEAVING,
    )
)
"""The actions that change an existing bank's entry in the `banks` record."""

_KEY_ACTIONS: Final = frozenset(
    (
        BankAction.ADMIT,
        BankAction.PROPOSE_KEYS,
        BankAction.COMPLETE_RECOVERY,
        BankAction.ENDORSE_KEYS,
    )
)


class ChangeBank(PublicEnvelope, frozen=True, tag=26):
    """A transaction that admits a bank, changes its status, or helps to recover its root account.

    Fields that do not apply to the chosen `action` must keep their default values.
    """

    bank: BankId
    action: Annotated[int, Meta(ge=1, le=13)]
    """A `BankAction`."""
    name: Annotated[str, Meta(max_length=64)] = ""
    """The name of the bank to admit."""
    keys: Annotated[tuple[KeyBytes, ...], Meta(max_length=bounds.SIGNATURES_MAX)] = ()
    """The root keys to admit the bank with, or to propose, endorse or install."""
    threshold: Annotated[int, Meta(ge=0, le=bounds.SIGNATURES_MAX)] = 0
    seed: Bytes16 = NO_SEED
    """The first seed of the admitted bank's root account. The bank should replace it."""
    endorser: Bytes20 = NO_ACCOUNT
    """The account to appoint as the bank's endorser, or `NO_ACCOUNT` to remove the endorser."""
    replaces: Bytes32 = ZERO
    """For a change of status, the digest of the bank's current entry (`bank_digest`)."""
    witnesses: Witnesses = ()

    def find_field_error(self) -> str | None:
        action = self.action
        is_admission = action == BankAction.ADMIT
        unused_fields = {
            "name": self.name and not is_admission,
            "keys": self.keys and action not in _KEY_ACTIONS,
            "seed": self.seed != NO_SEED and not is_admission,
            "endorser": self.endorser != NO_ACCOUNT and action != BankAction.APPOINT_ENDORSER,
            "replaces": self.replaces != ZERO and action not in STATUS_ACTIONS,
        }
        for field, is_set in unused_fields.items():
            if is_set:
                return f"this action does not use the field {field}"
        if action in _KEY_ACTIONS and not self.threshold:
            return "this action requires keys and a threshold of at least 1"
        name_error = _find_name_error(self.name) if is_admission else None
        return name_error or find_keys_error(self.keys, self.threshold)


class ChangeAsset(PublicEnvelope, frozen=True, tag=27):
    """A transaction with which the network's governor sets an asset's issuer and supply cap."""

    asset: AssetCode
    issuer: BankId
    supply_cap_minor: Amount
    replaces: Bytes32
    """The digest of the current issuer and supply cap (`asset_terms_digest`)."""
    witnesses: Witnesses = ()

    find_field_error = find_asset_code_error


def _find_name_error(name: str) -> str | None:
    if not name or not is_valid_name(name):
        return "the bank's name must be printable text with no leading or trailing space"
    if len(name.encode()) > bounds.BANK_NAME_BYTES_MAX:
        return f"the bank's name must be at most {bounds.BANK_NAME_BYTES_MAX} bytes in UTF-8"
    if has_recent_unicode(name):
        return "the bank's name contains characters that are newer than Unicode 14.0"
    return None
