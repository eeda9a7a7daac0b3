"""The EIP-712 fields of every transaction type. `eip712` computes digests from them."""

from typing import Final, TypeAlias

from tallystick.network.wire.transactions import (
    ActivateSpare,
    Appoint,
    Attest,
    Change,
    ChangeMembers,
    ChangePolicy,
    Decide,
    ExtendDay,
    Instruction,
    Issue,
    LinkCustomer,
    ManageQueue,
    OpenAccount,
    Payment,
    RaiseLevel,
    Redeem,
    ReplaceKeys,
    Resolve,
    Restrict,
    Seize,
    SetCalendar,
    Transaction,
    Transfer,
)

Field: TypeAlias = tuple[str, str]
"""A struct field as (EIP-712 type, field name)."""

_COMMON: Final[tuple[Field, ...]] = (
    ("uint16", "lane"),
    ("address", "account"),
    ("bytes32", "id"),
    ("uint64", "validUntilMs"),
    ("bytes32", "payloadRoot"),
)

_CLOSING: Final[tuple[Field, ...]] = (
    ("uint64", "customerCutoffMs"),
    ("uint64", "interbankCutoffMs"),
    ("uint64", "closeMs"),
)

TYPES: Final[dict[type[Transaction], tuple[Field, ...]]] = {
    OpenAccount: (
        *_COMMON,
        ("bytes[]", "keys"),
        ("uint8", "threshold"),
        ("uint8", "tier"),
        ("bytes16", "seed"),
    ),
    Issue: (*_COMMON, ("address", "creditor"), ("string", "asset"), ("uint64", "amountMinor")),
    Transfer: (
        *_COMMON,
        ("address", "creditor"),
        ("string", "asset"),
        ("uint64", "amountMinor"),
        ("uint64", "settleByMs"),
    ),
    ChangeMembers: (
        *_COMMON,
        ("uint16[]", "leaving"),
        ("Member[]", "joining"),
        ("Spare[]", "spares"),
        ("CheckpointKey[]", "checkpointKeys"),
    ),
    ActivateSpare: (
        *_COMMON,
        ("uint16", "member"),
        ("uint16", "spare"),
        ("bytes32", "voteKey"),
        ("bytes32", "tlsKeyHash"),
        ("CheckpointKey[]", "checkpointKeys"),
    ),
    ReplaceKeys: (
        *_COMMON,
        ("address", "holder"),
        ("bytes[]", "keys"),
        ("uint8", "threshold"),
    ),
    RaiseLevel: (*_COMMON, ("uint16", "level"), ("bytes32", "meaning"), ("Ready[]", "ready")),
    Change: (
        *_COMMON,
        ("NewLimit[]", "limits"),
        ("NewTier[]", "tiers"),
        ("NewAsset[]", "assets"),
        ("NewRole[]", "roles"),
    ),
    Payment: (
        *_COMMON,
        ("address", "creditor"),
        ("string", "asset"),
        ("uint64", "amountMinor"),
        ("uint8", "priority"),
        ("bytes32", "request"),
    ),
    Decide: (
        *_COMMON,
        ("bytes32", "payment"),
        ("address", "creditor"),
        ("string", "asset"),
        ("uint64", "amountMinor"),
        ("uint8", "verdict"),
    ),
    Attest: (*_COMMON, ("uint16", "subject"), ("uint64", "value"), ("bytes32", "basis")),
    Appoint: (
        *_COMMON,
        ("address[]", "deciders"),
        ("TwoAbove[]", "twoAbove"),
        ("bytes32", "replaces"),
    ),
    ChangePolicy: (
        *_COMMON,
        ("bool", "forBank"),
        ("NewLimit[]", "limits"),
        ("NewTier[]", "tiers"),
        ("NewAsset[]", "assets"),
        ("NewRole[]", "roles"),
        ("LimitSet[]", "limitSets"),
    ),
    LinkCustomer: (
        *_COMMON,
        ("bytes32", "customer"),
        ("address[]", "holders"),
    ),
    Restrict: (
        *_COMMON,
        ("address", "holder"),
        ("bool", "wholeCustomer"),
        ("bool", "byAuthority"),
        ("bytes32", "reference"),
        ("uint8", "add"),
        ("uint8", "lift"),
        ("string", "asset"),
        ("uint64", "amountMinor"),
    ),
    Seize: (
        *_COMMON,
        ("address", "holder"),
        ("address", "creditor"),
        ("string", "asset"),
        ("uint64", "amountMinor"),
        ("bool", "byAuthority"),
        ("bytes32", "reference"),
        ("address", "cosigner"),
    ),
    Instruction: (
        *_COMMON,
        ("Leg[]", "legs"),
        ("uint64", "settleByMs"),
        ("bytes32", "request"),
        ("address", "capturer"),
        ("uint8", "options"),
        ("uint8", "priority"),
        ("uint64", "earliestMs"),
    ),
    Resolve: (
        *_COMMON,
        ("address", "payer"),
        ("bytes32", "paymentId"),
        ("bytes32", "payment"),
        ("uint8", "action"),
        ("string", "asset"),
        ("uint64", "amountMinor"),
    ),
    Redeem: (
        *_COMMON,
        ("string", "asset"),
        ("uint64", "amountMinor"),
    ),
    ManageQueue: (
        *_COMMON,
        ("address", "payer"),
        ("bytes32", "paymentId"),
        ("bytes32", "payment"),
        ("uint8", "action"),
        ("uint8", "priority"),
    ),
    SetCalendar: (
        *_COMMON,
        ("string", "asset"),
        ("BusinessDay[]", "days"),
        ("bytes32", "replaces"),
    ),
    ExtendDay: (
        *_COMMON,
        ("string", "asset"),
        ("uint32", "date"),
        *_CLOSING,
        ("address", "cosigner"),
    ),
}
"""The signed fields of each transaction type: all but `chain` (in the domain) and the
signatures.
"""

PARTS: Final[dict[str, tuple[Field, ...]]] = {
    "Member": (
        ("uint16", "id"),
        ("string", "name"),
        ("uint32", "participant"),
        ("bytes32", "voteKey"),
        ("bytes32", "tlsKeyHash"),
    ),
    "Spare": (("uint16", "id"), ("uint32", "participant")),
    "CheckpointKey": (("uint16", "member"), ("bytes", "key"), ("bytes", "possession")),
    "Ready": (("uint16", "member"), ("uint64", "untilMs"), ("bytes", "signature")),
    "NewLimit": (
        ("uint8", "rule"),
        ("string", "asset"),
        ("uint8", "tier"),
        ("uint64", "limitMinor"),
        ("uint64", "fromHeight"),
        ("bytes32", "replaces"),
    ),
    "NewTier": (("address", "holder"), ("uint8", "tier"), ("bytes32", "replaces")),
    "NewAsset": (("string", "code"), ("uint32", "issuer"), ("uint64", "supplyCapMinor")),
    "NewRole": (
        ("string", "role"),
        ("address", "holder"),
        ("uint64", "afterMs"),
        ("bytes32", "replaces"),
    ),
    "TwoAbove": (("string", "asset"), ("uint64", "amountMinor")),
    "LimitSet": (
        ("string", "asset"),
        ("uint8", "tier"),
        ("address", "holder"),
        ("LimitRow[]", "rows"),
        ("bytes32", "replaces"),
    ),
    "LimitRow": (
        ("uint8", "measure"),
        ("uint8", "period"),
        ("bool", "perCustomer"),
        ("uint64", "threshold"),
        ("uint8", "action"),
        ("uint8", "ifMissing"),
        ("uint16", "waitMs"),
        ("bool", "visible"),
    ),
    "Leg": (
        ("address", "debtor"),
        ("address", "creditor"),
        ("string", "asset"),
        ("uint64", "amountMinor"),
    ),
    "BusinessDay": (("uint32", "date"), ("uint64", "openMs"), *_CLOSING),
}
"""The struct types that are nested in transactions."""
