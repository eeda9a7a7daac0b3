"""Builds unsigned transactions: takes amounts as people write them, and returns minor units and checked fields.

Decided here: the fields of each transaction, and that none is out of bounds. Time and randomness come in
as arguments. Not here: signatures (`approvals`, `wallet.keys.signers`), whether the money is there (the ledger's answer).
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from types import MappingProxyType
from typing import Final, TypeVar, cast

import msgspec

from tallystick.network.proofs import payment_details
from tallystick.network.wire import bounds, money
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis, account_id, chain_of, genesis_hash
from tallystick.network.wire.ids import AccountId, NodeId, ParticipantId, PaymentId
from tallystick.network.wire.keys import check_spend_key
from tallystick.network.wire.membership import CheckpointKey, MemberEntry, SpareEntry
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    ActivateSpare,
    Appoint,
    Attest,
    Change,
    ChangeMembers,
    Decide,
    Issue,
    NewAsset,
    NewLimit,
    NewRole,
    NewTier,
    OpenAccount,
    Payment,
    RaiseLevel,
    ReplaceKeys,
    Transaction,
    Transfer,
)
from tallystick.network.wire.transactions.codec import decode, encode
from tallystick.network.wire.transactions.field_checks import field_fault
from tallystick.wallet.core.upgrade_readiness import Readiness
from tallystick.wallet.errors import own_errors

T = TypeVar(
    "T",
    Transfer,
    Issue,
    OpenAccount,
    ChangeMembers,
    ActivateSpare,
    ReplaceKeys,
    RaiseLevel,
    Change,
    Payment,
    Decide,
    Appoint,
    Attest,
)

VALID_FOR_MS: Final = 600_000
"""Ten minutes: longer than any fail-over, short enough that a lost payment soon has provably expired."""

id_from_uetr = own_errors(payment_details.id_from_uetr)
id_from_reference = own_errors(payment_details.id_from_reference)
parse_id = own_errors(payment_details.parse_id)
parse_account = own_errors(payment_details.parse_account)
uetr_of = payment_details.uetr_of


@dataclass(frozen=True, slots=True)
class Parts:
    """The lists of a `Change`, sorted."""

    limits: tuple[NewLimit, ...] = ()
    tiers: tuple[NewTier, ...] = ()
    assets: tuple[NewAsset, ...] = ()
    roles: tuple[NewRole, ...] = ()


@dataclass(frozen=True, slots=True)
class Terms:
    """What is needed to build transactions for a network. All of it follows from the genesis document."""

    chain: int
    lane: int
    genesis_hash: bytes
    max_validity_ms: int
    exponents: Mapping[str, int]
    """Asset code → decimal places."""

    @classmethod
    def of(cls, genesis: Genesis) -> "Terms":
        hash_ = genesis_hash(genesis)
        exponents = {asset.code: asset.exponent for asset in genesis.assets}
        return cls(
            chain_of(hash_),
            genesis.lane,
            hash_,
            genesis.parameters.max_validity_ms,
            MappingProxyType(exponents),
        )

    @own_errors
    def known_asset(self, asset: str) -> str:
        """Returns `asset`. `Refused(UNKNOWN_ASSET)` if the network does not have it."""
        if asset not in self.exponents:
            known = ", ".join(sorted(self.exponents)) or "none"
            raise Refused(
                RejectReason.UNKNOWN_ASSET,
                f"asset {asset!r} is not on this network (it has {known})",
            )
        return asset

    def with_assets(self, codes: Sequence[str]) -> "Terms":
        """The same network with the assets that were added since genesis."""
        added = {code: money.decimals_of(code) for code in codes}
        return replace(self, exponents=MappingProxyType(added | dict(self.exponents)))

    def decimals(self, asset: str) -> int:
        """Decimal places of an asset, also of one that was added since genesis."""
        return self.exponents.get(asset, money.decimals_of(asset))

    @own_errors
    def minor(self, amount: Decimal | str, asset: str) -> int:
        """Minor units. `Refused` for an unknown asset, too many decimals, zero, a sign or a float."""
        return payment_details.minor_of(amount, self.exponents[self.known_asset(asset)])

    def text(self, minor: int, asset: str) -> str:
        """The amount as people write it, with all of the asset's decimals."""
        return money.format_amount(minor, self.decimals(asset))

    def root_account(self, participant: ParticipantId) -> AccountId:
        """The participant's account of serial 0, which the genesis document opens."""
        return account_id(self.chain, participant, 0)


@own_errors
def transfer(
    terms: Terms,
    *,
    account: AccountId,
    creditor: AccountId,
    amount: Decimal | str,
    asset: str,
    id: PaymentId,  # noqa: A002
    now_ms: int,
    valid_for_ms: int | None = None,
    settle_by_ms: int = 0,
    payload_root: bytes = ZERO,
) -> Transfer:
    """An unsigned payment. `now_ms` and `settle_by_ms` in milliseconds since 1970; `Refused` if a field is out of bounds."""
    envelope = envelope_of(terms, account, id, now_ms, valid_for_ms, payload_root)
    check_account("creditor", creditor)
    if account == creditor:
        raise Refused(RejectReason.SAME_ACCOUNT)
    if settle_by_ms != 0 and settle_by_ms < now_ms:
        raise Refused(RejectReason.BAD_FIELD, "settle_by lies in the past")
    if settle_by_ms > bounds.TIME_MS_MAX:
        raise Refused(RejectReason.BAD_FIELD, "settle_by is no time in milliseconds")
    draft = Transfer(
        *envelope,
        creditor=creditor,
        asset=asset,
        amount_minor=terms.minor(amount, asset),
        settle_by_ms=settle_by_ms,
    )
    return sound(draft)


@own_errors
def issue(
    terms: Terms,
    *,
    account: AccountId,
    creditor: AccountId,
    amount: Decimal | str,
    asset: str,
    id: PaymentId,  # noqa: A002
    now_ms: int,
    valid_for_ms: int | None = None,
    payload_root: bytes = ZERO,
) -> Issue:
    """Unsigned: the asset's issuer (root account `account`) creates an amount in `creditor`."""
    envelope = envelope_of(terms, account, id, now_ms, valid_for_ms, payload_root)
    check_account("creditor", creditor)
    draft = Issue(
        *envelope,
        creditor=creditor,
        asset=asset,
        amount_minor=terms.minor(amount, asset),
    )
    return sound(draft)


@own_errors
def open_account(
    terms: Terms,
    *,
    account: AccountId,
    keys: Sequence[bytes],
    threshold: int,
    tier: int,
    seed: bytes,
    id: PaymentId,  # noqa: A002
    now_ms: int,
    valid_for_ms: int | None = None,
    payload_root: bytes = ZERO,
) -> OpenAccount:
    """Unsigned: a participant's root account opens an account. Keys are sorted here; `seed` is 16 random bytes, kept secret."""
    envelope = envelope_of(terms, account, id, now_ms, valid_for_ms, payload_root)
    ordered = account_keys(keys, threshold)
    if not 0 <= tier <= 3:
        raise Refused(RejectReason.BAD_FIELD, "tiers are 0 to 3")
    if len(seed) != 16:
        raise Refused(RejectReason.BAD_FIELD, "the seed has 16 bytes")
    draft = OpenAccount(
        *envelope,
        keys=ordered,
        threshold=threshold,
        tier=tier,
        seed=seed,
    )
    return sound(draft)


@own_errors
def replace_keys(
    terms: Terms,
    *,
    account: AccountId,
    holder: AccountId,
    keys: Sequence[bytes],
    threshold: int,
    id: PaymentId,  # noqa: A002
    now_ms: int,
    valid_for_ms: int | None = None,
    payload_root: bytes = ZERO,
) -> ReplaceKeys:
    """Unsigned: `holder` gets these keys, sorted here. `account` is the same, or the root account of its participant."""
    envelope = envelope_of(terms, account, id, now_ms, valid_for_ms, payload_root)
    check_account("holder", holder)
    return sound(ReplaceKeys(*envelope, holder, account_keys(keys, threshold), threshold))


@own_errors
def activate_spare(
    terms: Terms,
    *,
    account: AccountId,
    member: int,
    spare: int,
    vote_key: bytes,
    tls_key_hash: bytes,
    checkpoint_keys: Sequence[CheckpointKey] = (),
    id: PaymentId,  # noqa: A002
    now_ms: int,
    valid_for_ms: int | None = None,
) -> ActivateSpare:
    """Unsigned: a participant's root account puts its spare id with new keys in its member's place."""
    envelope = envelope_of(terms, account, id, now_ms, valid_for_ms)
    names = (NodeId(member), NodeId(spare), vote_key, tls_key_hash)
    draft = ActivateSpare(*envelope, *names, tuple(checkpoint_keys))
    return _without_fault(sound(draft))


@own_errors
def change_members(
    terms: Terms,
    *,
    account: AccountId,
    leaving: Sequence[int] = (),
    joining: Sequence[MemberEntry] = (),
    spares: Sequence[SpareEntry] = (),
    checkpoint_keys: Sequence[CheckpointKey] = (),
    id: PaymentId,  # noqa: A002
    now_ms: int,
    valid_for_ms: int | None = None,
) -> ChangeMembers:
    """Unsigned: the governor's root account changes the members of the next epoch. The lists are sorted here."""
    envelope = envelope_of(terms, account, id, now_ms, valid_for_ms)
    draft = ChangeMembers(
        *envelope,
        tuple(NodeId(each) for each in sorted(leaving)),
        tuple(sorted(joining, key=lambda entry: entry.id)),
        tuple(sorted(spares, key=lambda each: each.id)),
        tuple(sorted(checkpoint_keys, key=lambda each: each.member)),
    )
    return _without_fault(sound(draft))


@own_errors
def change(
    terms: Terms,
    parts: Parts,
    *,
    account: AccountId,
    id: PaymentId,  # noqa: A002
    now_ms: int,
    valid_for_ms: int | None = None,
) -> Change:
    """Unsigned: the holder of the role changes limits, tiers, assets or roles."""
    if valid_for_ms is None:
        valid_for_ms = _less_than_allowed(terms)
    envelope = envelope_of(terms, account, id, now_ms, valid_for_ms)
    lists = parts.limits, parts.tiers, parts.assets, parts.roles
    return _without_fault(sound(Change(*envelope, *lists)))


@own_errors
def raise_level(
    terms: Terms,
    *,
    account: AccountId,
    ready: Readiness,
    id: PaymentId,  # noqa: A002
    now_ms: int,
    valid_for_ms: int | None = None,
) -> RaiseLevel:
    """Unsigned: the governor's root account raises the level, with what the members signed. `Refused` if too few did.

    It is valid for as long as that counts, at most.
    """
    if not ready.enough:
        detail = f"{len(ready.ready)} members are ready for level {ready.level}, {ready.wanted} are needed"
        raise Refused(RejectReason.TOO_FEW_READY, detail)
    if valid_for_ms is None:
        valid_for_ms = _less_than_allowed(terms)
    envelope = envelope_of(terms, account, id, now_ms, valid_for_ms)
    draft = RaiseLevel(*envelope, ready.level, ready.meaning, ready.ready)
    until_ms = min(draft.valid_until_ms, ready.until_ms)
    return _without_fault(sound(msgspec.structs.replace(draft, valid_until_ms=until_ms)))


def _without_fault(draft: T) -> T:
    fault = field_fault(draft)
    if fault is not None:
        raise Refused(RejectReason.BAD_FIELD, fault)
    return draft


def same_intent(one: Transaction, other: Transaction) -> bool:
    """Whether two transactions mean the same, whatever their deadline, signatures, random seed and the values that they replace. A payment
    that may wait is the same as one that may not: whoever hears that the first one was rejected pays again."""
    if isinstance(one, Payment) or isinstance(other, Payment):
        one, other = _as_transfer(one), _as_transfer(other)
    return _bare(one) == _bare(other)


def _as_transfer(transaction: Transaction) -> Transaction:
    """Return a form in which a `Payment` and a `Transfer` can be compared.

    A `Payment` has no `settle_by_ms`, and names its request in a field of its own.
    """
    if isinstance(transaction, Payment) and ZERO in (transaction.request, transaction.payload_root):
        shared = set(Transfer.__struct_fields__) & set(Payment.__struct_fields__)
        values = {name: getattr(transaction, name) for name in shared}
        if transaction.request != ZERO:
            values["payload_root"] = transaction.request
        return Transfer(**values)
    if isinstance(transaction, Transfer):
        return msgspec.structs.replace(transaction, settle_by_ms=0)
    return transaction


def _bare(transaction: Transaction) -> Transaction:
    if isinstance(transaction, OpenAccount):
        transaction = msgspec.structs.replace(transaction, seed=bytes(16))
    if isinstance(transaction, Change):  # once it has settled, the same wish replaces other values
        lists = {
            name: tuple(
                msgspec.structs.replace(each, replaces=ZERO) for each in getattr(transaction, name)
            )
            for name in ("limits", "tiers", "roles")
        }
        transaction = msgspec.structs.replace(transaction, **lists)
    return msgspec.structs.replace(transaction, valid_until_ms=0, witnesses=())


def sound(draft: T) -> T:
    """The draft, encoded and decoded: msgspec checks bounds only when it decodes."""
    return cast("T", decode(encode(draft)))


@own_errors
def account_keys(keys: Sequence[bytes], threshold: int) -> tuple[bytes, ...]:
    """The keys as the ledger sorts them. `Refused` if an account cannot have them."""
    _check_key_types(keys)
    ordered = tuple(sorted(set(keys)))
    if len(ordered) != len(keys) or not 1 <= len(ordered) <= bounds.SIGNATURES_MAX:
        raise Refused(
            RejectReason.BAD_FIELD, f"an account has 1 to {bounds.SIGNATURES_MAX} different keys"
        )
    if not all(check_spend_key(key) for key in ordered):
        raise Refused(RejectReason.BAD_KEY)
    if not 1 <= threshold <= len(ordered):
        raise Refused(RejectReason.BAD_FIELD, "the threshold lies between 1 and the number of keys")
    return ordered


def _check_key_types(keys: object) -> None:
    """`Refused`, with a hint, if `keys` is not a list of public keys."""
    if isinstance(keys, bytes | str) or not isinstance(keys, Sequence):
        raise Refused(
            RejectReason.BAD_FIELD,
            f"keys are a list of public keys, not {payment_details.kind_of(keys)}",
        )
    for key in keys:
        if isinstance(key, bytes):
            continue
        advice = ""
        if isinstance(getattr(key, "key", None), bytes):
            advice = ": a signer's public key is its `key`"
        elif isinstance(key, str):
            advice = ": bytes.fromhex(…) makes bytes of hex"
        raise Refused(
            RejectReason.BAD_KEY,
            f"a public key is 33 bytes, not {payment_details.kind_of(key)}{advice}",
        )


def check_account(name: str, account: bytes) -> None:
    if len(account) != 20:
        raise Refused(RejectReason.BAD_FIELD, f"{name} has {len(account)} bytes, an account has 20")


def envelope_of(
    terms: Terms,
    account: AccountId,
    id_: PaymentId,
    now_ms: int,
    valid_for_ms: int | None,
    payload_root: bytes = ZERO,
) -> tuple[int, int, AccountId, PaymentId, int, bytes]:
    """The fields of `transactions.Envelope` in their order, checked."""
    check_account("account", account)
    if len(id_) != 32:
        raise Refused(RejectReason.BAD_FIELD, f"id has {len(id_)} bytes, it needs 32")
    if len(payload_root) != 32:
        raise Refused(
            RejectReason.BAD_FIELD, f"payload_root has {len(payload_root)} bytes, it needs 32"
        )
    until_ms = _deadline(terms, now_ms, valid_for_ms)
    return terms.chain, terms.lane, account, id_, until_ms, payload_root


def _less_than_allowed(terms: Terms) -> int:
    """The validity of kinds that a level brought. Nodes of 0.2.0 judge it by the ledger's last block, which may be some seconds old."""
    return min(VALID_FOR_MS, terms.max_validity_ms // 2)


def _deadline(terms: Terms, now_ms: int, valid_for_ms: int | None) -> int:
    """The time until which it may be ordered. `valid_for_ms` None: `VALID_FOR_MS`, or less if the network allows less."""
    if valid_for_ms is None:
        valid_for_ms = min(VALID_FOR_MS, terms.max_validity_ms)
    if not 1 <= valid_for_ms <= terms.max_validity_ms:
        raise Refused(
            RejectReason.TOO_FAR_DEADLINE,
            f"a validity of {valid_for_ms} ms is not within 1 … {terms.max_validity_ms} ms",
        )
    return now_ms + valid_for_ms
