"""The field types and the envelope that all transaction types share."""

from collections.abc import Iterable
from itertools import pairwise
from typing import Annotated, Any, ClassVar

from msgspec import Meta, Struct

from tallystick.network.wire import bounds
from tallystick.network.wire.ids import AccountId, NodeId, PaymentId
from tallystick.network.wire.text_checks import is_valid_code

Bytes16 = Annotated[bytes, Meta(min_length=16, max_length=16)]
Bytes20 = Annotated[AccountId, Meta(min_length=20, max_length=20)]
Bytes32 = Annotated[bytes, Meta(min_length=32, max_length=32)]
IdBytes = Annotated[PaymentId, Meta(min_length=32, max_length=32)]
KeyBytes = Annotated[bytes, Meta(min_length=33, max_length=33)]
SignatureBytes = Annotated[bytes, Meta(min_length=64, max_length=64)]
AssetCode = Annotated[
    str, Meta(min_length=3, max_length=bounds.ASSET_CODE_LENGTH_MAX, pattern=r"\A[A-Z][A-Z0-9]+\Z")
]
"""An asset code. The pattern ends in `\\\\Z`, because `$` would allow a trailing newline."""
Amount = Annotated[int, Meta(ge=1, le=bounds.AMOUNT_MINOR_MAX)]
TimeMs = Annotated[int, Meta(ge=0, le=bounds.TIME_MS_MAX)]
Chain = Annotated[int, Meta(ge=1, lt=2**52)]
Lane = Annotated[int, Meta(ge=0, lt=2**16)]
Height = Annotated[int, Meta(ge=0, le=2**63 - 1)]
MemberId = Annotated[NodeId, Meta(ge=0, le=bounds.MEMBER_ID_MAX)]

NO_ACCOUNT = AccountId(bytes(20))
"""The value of an optional account field that names no account."""

SUITE_SECP256K1_EIP712 = 0
"""The signature suite for a 64-byte low-s r‖s over the EIP-712 digest, with a compressed key."""


class Witness(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """A signature on a transaction, with the public key that verifies it."""

    suite: Annotated[int, Meta(ge=0, lt=256)]
    key: KeyBytes
    signature: SignatureBytes


Witnesses = Annotated[tuple[Witness, ...], Meta(max_length=bounds.WITNESSES_PARSED_MAX)]


class Envelope(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """The fields that every transaction starts with, and the properties that a type can override.

    Every transaction ends with `witnesses`. A type's EIP-712 form follows from its fields
    (`eip712_types`), and its name in files and API responses from its class name.
    """

    can_be_pending: ClassVar[bool] = False
    """Whether the transaction can have an interim outcome before its final outcome."""

    chain: Chain
    """The network's chain id; see `tallystick.network.wire.genesis.chain_of`."""
    lane: Lane
    account: Bytes20
    """The sending account, whose keys sign the transaction."""
    id: IdBytes
    """The idempotency key, chosen by the sender and unique per account."""
    valid_until_ms: TimeMs
    """The latest block time at which the transaction can be included in a block."""
    payload_root: Bytes32
    """A commitment to off-ledger data, such as an ISO 20022 message. All zeros if there is none."""

    @property
    def is_public(self) -> bool:
        """Whether all banks may see the settled transaction (see `network.proofs.audience`)."""
        return False

    @property
    def affected_accounts(self) -> tuple[bytes, ...]:
        """Accounts that are not parties to the transaction, but whose banks may see it after it
        settles.
        """
        return ()

    @property
    def is_authorization(self) -> bool:
        """Whether the transaction reserves funds for a later capture."""
        return False

    @property
    def counterparty(self) -> bytes | None:
        """The other debtor of a deal, or None if this is not a deal."""
        return None

    def totals_by_asset(self) -> dict[str, int]:
        """Return the sender's maximum debit in each asset, in minor units, sorted by asset code."""
        return {}

    def find_field_error(self) -> str | None:
        """Return a message for the first inconsistency between the fields, or None.

        An inconsistent transaction is refused with BAD_FIELD before it reaches a block. This method
        does not check elliptic curve points, deadlines or anything that depends on the ledger
        state.
        """
        return None


class PublicEnvelope(Envelope, frozen=True):
    """The base of the types that change the network itself, which every bank may see."""

    @property
    def is_public(self) -> bool:
        return True


def is_ascending(values: Iterable[Any]) -> bool:
    """Return whether the values are unique and sorted."""
    return all(left < right for left, right in pairwise(values))


def find_asset_code_error(transaction: Any) -> str | None:
    """Check the asset code of a directly constructed struct. Decoding checks the full pattern."""
    if is_valid_code(transaction.asset):
        return None
    return "the asset code must contain only capital letters and digits"


def get_single_debit(transaction: Any) -> dict[str, int]:
    """Return the `totals_by_asset` of a type that debits its sender by its one amount."""
    return {transaction.asset: transaction.amount_minor}


def find_keys_error(keys: tuple[bytes, ...], threshold: int) -> str | None:
    """Return an error message if an account's 33-byte keys or threshold are invalid, else None."""
    if not is_ascending(keys):
        return "keys must be sorted in ascending order, each key once"
    if threshold > len(keys):
        return f"threshold {threshold} exceeds the number of keys, {len(keys)}"
    return None
