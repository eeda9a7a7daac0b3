"""Example values shared by several tests."""

from functools import cache

from coincurve import PrivateKey
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from tallystick.network.wire.bls import SecretKey
from tallystick.network.wire.genesis import (
    AssetEntry,
    Genesis,
    Parameters,
    ParticipantEntry,
    RuleEntry,
)
from tallystick.network.wire.ids import AccountId, NodeId, ParticipantId, PaymentId
from tallystick.network.wire.membership import CheckpointKey, MemberEntry, SpareEntry
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    SUITE_SECP256K1_EIP712,
    ActivateSpare,
    Appoint,
    Attest,
    Change,
    ChangeAsset,
    ChangeBank,
    ChangeMembers,
    ChangePolicy,
    Decide,
    Instruction,
    Issue,
    Leg,
    LiftEpochLimit,
    LinkCustomer,
    NewAsset,
    NewLimit,
    NewRole,
    NewTier,
    OpenAccount,
    Payment,
    Priority,
    RaiseLevel,
    Ready,
    Redeem,
    ReplaceKeys,
    ReplaceSeed,
    Resolve,
    Restrict,
    Ruling,
    Seize,
    SetLimitSigners,
    SetSigningLimits,
    SigningLimit,
    Subject,
    Transaction,
    Transfer,
    TwoAbove,
    UnlinkCustomer,
    Witness,
)
from tallystick.network.wire.transactions.controls import LimitRow, LimitSet
from tallystick.network.wire.transactions.queues import (
    BusinessDay,
    ExtendDay,
    ManageQueue,
    SetCalendar,
)

CHAIN = 1_234_567_890


def spend_key(number: int) -> PrivateKey:
    return PrivateKey(bytes([number]) * 32)


def vote_key(number: int) -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(bytes([number]) * 32)


def sign_digest(key: PrivateKey, digest: bytes) -> Witness:
    signature = key.sign_recoverable(digest, hasher=None)[:64]
    return Witness(SUITE_SECP256K1_EIP712, key.public_key.format(), signature)


def transfer(amount_minor: int = 12_550) -> Transfer:
    return Transfer(
        chain=CHAIN,
        lane=0,
        account=AccountId(b"\x11" * 20),
        id=PaymentId(b"\x22" * 32),
        valid_until_ms=1_700_000_060_000,
        payload_root=b"\x33" * 32,
        creditor=AccountId(b"\x44" * 20),
        asset="USD",
        amount_minor=amount_minor,
        settle_by_ms=0,
    )


def issue() -> Issue:
    return Issue(
        CHAIN,
        0,
        AccountId(b"\x11" * 20),
        PaymentId(b"\x22" * 32),
        1_700_000_060_000,
        bytes(32),
        AccountId(b"\x44" * 20),
        "EUR",
        10**12,
    )


def opening() -> OpenAccount:
    keys = tuple(sorted(spend_key(number).public_key.format() for number in (1, 2, 3)))
    return OpenAccount(
        CHAIN,
        0,
        AccountId(b"\x11" * 20),
        PaymentId(b"\x22" * 32),
        1_700_000_060_000,
        bytes(32),
        keys,
        2,
        1,
        b"\x55" * 16,
    )


def change_members() -> ChangeMembers:
    return ChangeMembers(
        CHAIN,
        0,
        AccountId(b"\x11" * 20),
        PaymentId(b"\x22" * 32),
        1_700_000_060_000,
        bytes(32),
        (NodeId(1), NodeId(3)),
        (
            MemberEntry(NodeId(7), "bank-g", ParticipantId(5), _public_vote_key(7), b"\x66" * 32),
            MemberEntry(NodeId(8), "bank-h", ParticipantId(6), _public_vote_key(8), b"\x67" * 32),
        ),
        (SpareEntry(NodeId(107), ParticipantId(5)),),
        (checkpoint_key(7), checkpoint_key(8)),
    )


def activate_spare() -> ActivateSpare:
    return ActivateSpare(
        CHAIN,
        0,
        AccountId(b"\x11" * 20),
        PaymentId(b"\x22" * 32),
        1_700_000_060_000,
        bytes(32),
        NodeId(2),
        NodeId(102),
        _public_vote_key(9),
        b"\x66" * 32,
        (checkpoint_key(102),),
    )


def replace_keys() -> ReplaceKeys:
    keys = tuple(sorted(spend_key(number).public_key.format() for number in (4, 5)))
    return ReplaceKeys(
        CHAIN,
        0,
        AccountId(b"\x11" * 20),
        PaymentId(b"\x22" * 32),
        1_700_000_060_000,
        bytes(32),
        AccountId(b"\x12" * 20),
        keys,
        2,
    )


def raise_level() -> RaiseLevel:
    return RaiseLevel(
        CHAIN,
        0,
        AccountId(b"\x11" * 20),
        PaymentId(b"\x22" * 32),
        1_700_000_060_000,
        bytes(32),
        2,
        b"\x77" * 32,
        tuple(Ready(NodeId(member), 1_700_003_600_000, b"\x88" * 64) for member in (0, 2, 3)),
    )


def change() -> Change:
    return Change(
        CHAIN,
        0,
        AccountId(b"\x11" * 20),
        PaymentId(b"\x22" * 32),
        1_700_000_060_000,
        bytes(32),
        (NewLimit(1, "GBP", 2, 5_000_00, 0, bytes(32)), NewLimit(4, "USD", 2, 0, 77, b"\x55" * 32)),
        (NewTier(AccountId(b"\x12" * 20), 3, bytes(32)),),
        (NewAsset("GBP", 1, 2**62),),
        (NewRole("successor", AccountId(b"\x13" * 20), 2_592_000_000, b"\x66" * 32),),
    )


_COMMON = (
    CHAIN,
    0,
    AccountId(b"\x11" * 20),
    PaymentId(b"\x22" * 32),
    1_700_000_060_000,
    b"\x33" * 32,
)


def holdable_payment() -> Payment:
    creditor = AccountId(b"\x44" * 20)
    return Payment(*_COMMON, creditor, "USD", 12_550, Priority.HIGH, b"\xc0" * 32)


def decide() -> Decide:
    return Decide(*_COMMON, b"\x77" * 32, AccountId(b"\x44" * 20), "USD", 12_550, Ruling.LET_GO)


def attest() -> Attest:
    return Attest(*_COMMON, Subject.SCORE, 120, b"\xba" * 32)


def appoint() -> Appoint:
    reviewers = (AccountId(b"\x12" * 20), AccountId(b"\x13" * 20))
    thresholds = (TwoAbove("EUR", 0), TwoAbove("USD", 100_000_000))
    return Appoint(*_COMMON, reviewers, thresholds, b"\x55" * 32)


_HOLDER, _PAYEE = AccountId(b"\x12" * 20), AccountId(b"\x44" * 20)


def change_policy() -> ChangePolicy:
    rows = (LimitRow(1, 4, True, 15_000, 3, visible=True), LimitRow(6, 0, False, 7_000, 2, 1, 250))
    limit_sets = (
        LimitSet("GBP", 1, NO_ACCOUNT, rows, bytes(32)),
        LimitSet("USD", 2, NO_ACCOUNT, (), b"\x55" * 32),
    )
    base_change = change()
    return ChangePolicy(
        *_COMMON,
        False,
        base_change.limits,
        base_change.tiers,
        base_change.assets,
        base_change.roles,
        limit_sets,
    )


def link_customer() -> LinkCustomer:
    return LinkCustomer(*_COMMON, b"\xc1" * 32, (_HOLDER, _PAYEE))


def restrict() -> Restrict:
    return Restrict(*_COMMON, _HOLDER, False, True, b"\x0d" * 32, 18, 1, "USD", 12_550)


def seize() -> Seize:
    return Seize(
        *_COMMON, _HOLDER, _PAYEE, "USD", 12_550, True, b"\x0d" * 32, AccountId(b"\x13" * 20)
    )


def instruction() -> Instruction:
    legs = (Leg(_COMMON[2], _PAYEE, "USD", 99_850_000), Leg(_PAYEE, _COMMON[2], "BOND27", 1_000))
    return Instruction(*_COMMON, legs, 1_700_086_400_000, b"\xc0" * 32)


def resolve() -> Resolve:
    return Resolve(*_COMMON, _HOLDER, b"\x23" * 32, b"\x77" * 32, 4, "USD", 9_500)


def redeem() -> Redeem:
    return Redeem(*_COMMON, "EUR", 10**12)


_CLOSING_MS = 1_699_977_600_000, 1_699_981_200_000, 1_699_983_900_000


def manage_queue() -> ManageQueue:
    return ManageQueue(*_COMMON, _HOLDER, b"\x23" * 32, b"\x77" * 32, 1, 2)


def set_calendar() -> SetCalendar:
    day = BusinessDay(2023_11_14, 1_699_941_600_000, *_CLOSING_MS)
    return SetCalendar(*_COMMON, "EUR", (day,), b"\x55" * 32)


def extend_day() -> ExtendDay:
    return ExtendDay(*_COMMON, "EUR", 2023_11_14, *_CLOSING_MS, _HOLDER)


def set_signing_limits() -> SetSigningLimits:
    return SetSigningLimits(*_COMMON, (SigningLimit("EUR", 100_000, 500_000),))


def admit_bank() -> ChangeBank:
    return ChangeBank(*_COMMON, 5, 1, "Bank É", (b"\x02" * 33,), 1, b"\x5f" * 16)


def change_asset() -> ChangeAsset:
    return ChangeAsset(*_COMMON, "EUR", 5, 10**12, b"\x5d" * 32)


def replace_seed() -> ReplaceSeed:
    return ReplaceSeed(*_COMMON, _HOLDER, b"\x5e" * 16)


@cache
def checkpoint_key(member: int) -> CheckpointKey:
    """Return a validator's checkpoint key with its proof of possession, derived from the
    validator's id.
    """
    secret = SecretKey((member + 1).to_bytes(32, "big"))
    return CheckpointKey(NodeId(member), secret.public_key, secret.prove_possession())


def _public_vote_key(number: int) -> bytes:
    return vote_key(number).public_key().public_bytes_raw()


EVERY_KIND: tuple[Transaction, ...] = (
    opening(),
    issue(),
    transfer(),
    change_members(),
    activate_spare(),
    replace_keys(),
    raise_level(),
    change(),
    holdable_payment(),
    decide(),
    attest(),
    appoint(),
    change_policy(),
    link_customer(),
    restrict(),
    seize(),
    instruction(),
    resolve(),
    redeem(),
    manage_queue(),
    set_calendar(),
    extend_day(),
    replace_seed(),
    set_signing_limits(),
    admit_bank(),
    change_asset(),
    LiftEpochLimit(*_COMMON),
    SetLimitSigners(*_COMMON, admit_bank().keys),
    UnlinkCustomer(*_COMMON, _HOLDER),
)


def genesis() -> Genesis:
    """Return a valid genesis document with four validators, five participants, two assets and three
    rules.
    """
    participants = tuple(
        ParticipantEntry(
            ParticipantId(number),
            name,
            (spend_key(number).public_key.format(),),
            1,
            bytes([number]) * 16,
        )
        for number, name in enumerate(
            ("central-bank", "bank-a", "bank-b", "bank-c", "bank-d"), start=1
        )
    )
    members = tuple(
        MemberEntry(
            NodeId(number),
            f"bank-{letter}",
            ParticipantId(number + 2),
            vote_key(number + 1).public_key().public_bytes_raw(),
            bytes([number + 1]) * 32,
        )
        for number, letter in enumerate("abcd")
    )
    return Genesis(
        version=1,
        name="example",
        lane=0,
        engine="pbft",
        created_ms=1_700_000_000_000,
        parameters=Parameters(),
        members=members,
        participants=participants,
        assets=(
            AssetEntry("USD", 2, ParticipantId(1), 10**15),
            AssetEntry("EUR", 2, ParticipantId(1), 10**15),
        ),
        rules=(
            RuleEntry(1, 1, "USD", 0, 100_000_000),
            RuleEntry(4, 1, "USD", 0, 500_000_000),
            RuleEntry(1, 1, "EUR", 0, 100_000_000),
        ),
    )
