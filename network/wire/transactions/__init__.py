"""The transaction types and their fields.

A transaction is encoded as a MessagePack array of its type number, the envelope, its own fields and
its signatures (`witnesses`). The sender signs the EIP-712 digest
(`tallystick.network.wire.eip712`), which covers every field except the signatures; the chain is
part of the EIP-712 domain. Permissions and balances are checked in `tallystick.contracts`.

The other modules of this package define further types. Type number 13 is never assigned, because
the published receipt vectors use it as an example of an unknown type.
"""

from enum import IntEnum
from typing import Annotated, TypeAlias, get_args

from msgspec import Meta, Struct

from tallystick.network.wire import bounds
from tallystick.network.wire.transactions.banks import ChangeAsset, ChangeBank
from tallystick.network.wire.transactions.controls import (
    ChangePolicy,
    LinkCustomer,
    Restrict,
    Seize,
    UnlinkCustomer,
)
from tallystick.network.wire.transactions.envelope import (
    NO_ACCOUNT,
    SUITE_SECP256K1_EIP712,
    Amount,
    AssetCode,
    Bytes16,
    Bytes20,
    Bytes32,
    Chain,
    Envelope,
    Height,
    IdBytes,
    KeyBytes,
    Lane,
    MemberId,
    SignatureBytes,
    TimeMs,
    Witness,
    Witnesses,
    find_asset_code_error,
    find_keys_error,
    get_single_debit,
    is_ascending,
)
from tallystick.network.wire.transactions.governance import (
    Change,
    NewAsset,
    NewLimit,
    NewRole,
    NewTier,
)
from tallystick.network.wire.transactions.instructions import Instruction, Leg, Redeem, Resolve
from tallystick.network.wire.transactions.queues import ExtendDay, ManageQueue, SetCalendar
from tallystick.network.wire.transactions.signing_limits import (
    SetLimitSigners,
    SetSigningLimits,
    SigningLimit,
)
from tallystick.network.wire.transactions.validators import (
    ActivateSpare,
    ChangeMembers,
    LiftEpochLimit,
    RaiseLevel,
    Ready,
)

__all__ = [
    "KINDS",
    "NO_ACCOUNT",
    "SUITE_SECP256K1_EIP712",
    "ActivateSpare",
    "Amount",
    "Appoint",
    "AssetCode",
    "Attest",
    "Bytes16",
    "Bytes20",
    "Bytes32",
    "Chain",
    "Change",
    "ChangeAsset",
    "ChangeBank",
    "ChangeMembers",
    "ChangePolicy",
    "Decide",
    "Envelope",
    "ExtendDay",
    "Height",
    "IdBytes",
    "Instruction",
    "Issue",
    "KeyBytes",
    "Lane",
    "Leg",
    "LiftEpochLimit",
    "LinkCustomer",
    "ManageQueue",
    "MemberId",
    "MovesMoney",
    "NewAsset",
    "NewLimit",
    "NewRole",
    "NewTier",
    "OpenAccount",
    "Payment",
    "Priority",
    "RaiseLevel",
    "Ready",
    "Redeem",
    "ReplaceKeys",
    "ReplaceSeed",
    "Resolve",
    "Restrict",
    "Ruling",
    "Seize",
    "SetCalendar",
    "SetLimitSigners",
    "SetSigningLimits",
    "SignatureBytes",
    "SigningLimit",
    "Subject",
    "TimeMs",
    "Transaction",
    "Transfer",
    "TwoAbove",
    "UnlinkCustomer",
    "Witness",
    "Witnesses",
    "all_parties",
    "sender_and_payee",
]


class OpenAccount(Envelope, frozen=True, tag=1):
    """A transaction that opens an account, sent by a bank's root account or its account opener.

    The ledger assigns the new account's id.
    """

    keys: Annotated[tuple[KeyBytes, ...], Meta(min_length=1, max_length=bounds.SIGNATURES_MAX)]
    threshold: Annotated[int, Meta(ge=1, le=bounds.SIGNATURES_MAX)]
    tier: Annotated[int, Meta(ge=0, le=3)]
    seed: Bytes16
    """16 random bytes that blind the account's leaf in state proofs for neighbouring accounts."""
    witnesses: Witnesses = ()

    def find_field_error(self) -> str | None:
        return find_keys_error(self.keys, self.threshold)


class Issue(Envelope, frozen=True, tag=2):
    """A transaction in which an asset's issuer creates new units and credits them to an account."""

    creditor: Bytes20
    asset: AssetCode
    amount_minor: Amount
    witnesses: Witnesses = ()

    find_field_error = find_asset_code_error


class Transfer(Envelope, frozen=True, tag=3):
    """A payment that is settled or rejected in the block that includes it, and is never held.

    It moves funds from `account` to `creditor`.
    """

    creditor: Bytes20
    asset: AssetCode
    amount_minor: Amount
    settle_by_ms: TimeMs = 0
    """The latest block time at which the payment can settle, or 0 for no such deadline."""
    witnesses: Witnesses = ()

    find_field_error = find_asset_code_error
    totals_by_asset = get_single_debit


class ReplaceKeys(Envelope, frozen=True, tag=6):
    """A transaction that replaces an account's keys, effective from the next transaction.

    It is sent by the account itself or by its participant's root account.
    """

    holder: Bytes20
    """The account whose keys are replaced."""
    keys: Annotated[tuple[KeyBytes, ...], Meta(min_length=1, max_length=bounds.SIGNATURES_MAX)]
    threshold: Annotated[int, Meta(ge=1, le=bounds.SIGNATURES_MAX)]
    witnesses: Witnesses = ()

    def find_field_error(self) -> str | None:
        return find_keys_error(self.keys, self.threshold)


class ReplaceSeed(Envelope, frozen=True, tag=24):
    """A transaction that replaces the secret seed that blinds an account's records and findings.

    It is sent by the account itself or by its participant's root account. Every root account needs
    one, because its first seed is in the genesis document.
    """

    holder: Bytes20
    """The account whose seed is replaced."""
    seed: Bytes16
    """16 secret random bytes. The ledger derives the new seed from them and the old seed."""
    witnesses: Witnesses = ()


class Priority(IntEnum):
    """The order in which a bank's payments settle when funds do not cover all of them."""

    NORMAL = 0
    HIGH = 1
    URGENT = 2


class Payment(Envelope, frozen=True, tag=9):
    """A payment that can be held for manual review until `valid_until_ms`, with its funds reserved.

    Otherwise it behaves like a `Transfer`. It omits data that only the payer's bank needs
    (customer, country, purpose), because the payee and every validator can see these bytes.
    """

    creditor: Bytes20
    asset: AssetCode
    amount_minor: Amount
    priority: Annotated[int, Meta(ge=0, le=2)]
    request: Bytes32
    """A commitment to the payment request that is being paid. All zeros if there is none."""
    witnesses: Witnesses = ()

    can_be_pending = True
    find_field_error = find_asset_code_error
    totals_by_asset = get_single_debit


class Ruling(IntEnum):
    """A decision on a held payment."""

    LET_GO = 1
    """The payer's bank releases the payment, and it settles."""
    DENY = 2
    """The payer's bank denies the payment, and it is rejected."""
    CANCEL = 3
    """The payer cancels the payment, and it is rejected."""


class Decide(Envelope, frozen=True, tag=10):
    """A transaction that releases, denies or cancels a held payment.

    A reviewer at the payer's bank can release or deny; the payer can only cancel. The payee and
    amount are repeated so that a signing device can display them, and the ledger rejects the
    decision if they do not match the payment.
    """

    payment: Bytes32
    """The digest of the held payment."""
    creditor: Bytes20
    asset: AssetCode
    amount_minor: Amount
    verdict: Annotated[int, Meta(ge=1, le=3)]
    """The decision, as a `Ruling` value."""
    witnesses: Witnesses = ()

    find_field_error = find_asset_code_error


class Subject(IntEnum):
    """The kind of check that a service attests to for a payment, such as sanctions screening.

    It determines how the attested value is read. Add new numbers only at the end.
    """

    SCREENING = 1
    """Sanctions screening: 0 if no party is listed, 1 for a possible match."""
    SCORE = 2
    """The likelihood of fraud in basis points, from 0 to 10,000."""
    TRAVEL_RULE = 3
    """1 if the payee's bank has the data that the travel rule requires."""
    DUE_DILIGENCE = 4
    """1 if enhanced due diligence was performed."""
    ASSESSMENT = 5
    """From level 4: score, screening and monitoring results together (`controls.Assessment`)."""
    ENDORSEMENT = 6
    """From level 4: the sender is the author or second signer of the transaction with this
    digest. The value is ignored.
    """
    PAUSE = 7
    """From level 7: a `controls.PauseAction` on a pending payment of the sender's bank. The id is
    arbitrary. For a held `Payment`, `basis` is its digest. For an `Instruction`, `basis` is its id
    and `payload_root` is its payer, padded on the left with zeros.
    """


class Attest(Envelope, frozen=True, tag=11):
    """A transaction in which an approved service attests to a fact about one payment.

    The attestation is valid until `valid_until_ms`. Its `id` is the payment's digest, so a service
    can attest only once per payment.
    """

    subject: Annotated[int, Meta(ge=1, lt=2**16)]
    """What is attested, as a `Subject` value."""
    value: Annotated[int, Meta(ge=0, le=2**63 - 1)]
    basis: Bytes32
    """The digest of the source that the service used, such as a sanctions list or a model."""
    witnesses: Witnesses = ()


class TwoAbove(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """A dual approval threshold: releasing more than this amount of the asset requires two
    reviewers.
    """

    asset: AssetCode
    amount_minor: Annotated[int, Meta(ge=0, le=bounds.AMOUNT_MINOR_MAX)]


class Appoint(Envelope, frozen=True, tag=12):
    """A transaction in which a bank's root account appoints additional reviewers for held
    payments.
    """

    deciders: Annotated[tuple[Bytes20, ...], Meta(max_length=bounds.DECIDERS_MAX)]
    """The reviewers' accounts, in ascending order. They must belong to the bank."""
    two_above: Annotated[tuple[TwoAbove, ...], Meta(max_length=bounds.ASSETS_MAX)]
    """The dual approval thresholds, sorted by asset.

    If empty, one reviewer is always enough. Otherwise every payment in an unlisted asset needs two.
    """
    replaces: Bytes32
    """The digest of the current appointment (see `tallystick.network.proofs.governance_records`),
    or zeros if there is none.
    """
    witnesses: Witnesses = ()

    def find_field_error(self) -> str | None:
        if not is_ascending(self.deciders):
            return "deciders must be unique and sorted in ascending order"
        if not is_ascending(threshold.asset for threshold in self.two_above):
            return "two_above must be sorted by asset, with no duplicates"
        return None


Transaction: TypeAlias = (
    OpenAccount
    | Issue
    | Transfer
    | ChangeMembers
    | ActivateSpare
    | ReplaceKeys
    | RaiseLevel
    | Change
    | Payment
    | Decide
    | Attest
    | Appoint
    | ChangePolicy
    | LinkCustomer
    | Restrict
    | Seize
    | Instruction
    | Resolve
    | Redeem
    | ManageQueue
    | SetCalendar
    | ExtendDay
    | ReplaceSeed
    | SetSigningLimits
    | ChangeBank
    | ChangeAsset
    | LiftEpochLimit
    | SetLimitSigners
    | UnlinkCustomer
)

MovesMoney: TypeAlias = Transfer | Issue | Payment
"""The transaction types that have a creditor, an asset and an amount."""

KINDS: tuple[type[Transaction], ...] = get_args(Transaction)


def sender_and_payee(transaction: Transaction) -> tuple[bytes, bytes]:
    """Return a transaction's sender and payee. A transaction without a payee gives the sender
    twice.

    The payee named in a `Decide` is not a party, because seeing its receipt would tip them off.
    """
    if type(transaction) is Decide:
        return transaction.account, transaction.account
    return transaction.account, getattr(transaction, "creditor", transaction.account)


def all_parties(transaction: Transaction) -> tuple[bytes, ...]:
    """Return every account that may see a transaction's receipt, each once, the sender first.

    The account that a `Restrict`, `LinkCustomer` or `ChangePolicy` names is not a party, because
    seeing the receipt would tip off its owner. Nor is the account that a `ReplaceSeed` names,
    because the receipt contains a secret.
    """
    parties: tuple[bytes, ...] = sender_and_payee(transaction)
    if isinstance(transaction, Seize):
        parties += (transaction.holder,)
    elif isinstance(transaction, Instruction):
        parties += tuple(
            account for leg in transaction.legs for account in (leg.debtor, leg.creditor)
        )
        if transaction.is_authorization:
            parties += (transaction.capturer,)
    return tuple(dict.fromkeys(parties))
