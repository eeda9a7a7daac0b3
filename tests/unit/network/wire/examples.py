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
    SUITE_SECP256K1_EIP712,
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
    Priority,
    RaiseLevel,
    Ready,
    ReplaceKeys,
    Ruling,
    Subject,
    Transaction,
    Transfer,
    TwoAbove,
    Witness,
)

CHAIN = 1_234_567_890


def spend_key(number: int) -> PrivateKey:
    return PrivateKey(bytes([number]) * 32)


def vote_key(number: int) -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(bytes([number]) * 32)


def sign_spend(key: PrivateKey, digest: bytes) -> Witness:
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
            MemberEntry(NodeId(7), "bank-g", ParticipantId(5), _public(7), b"\x66" * 32),
            MemberEntry(NodeId(8), "bank-h", ParticipantId(6), _public(8), b"\x67" * 32),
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
        _public(9),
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


def waiting_payment() -> Payment:
    creditor = AccountId(b"\x44" * 20)
    return Payment(*_COMMON, creditor, "USD", 12_550, Priority.HIGH, b"\xc0" * 32)


def decide() -> Decide:
    return Decide(*_COMMON, b"\x77" * 32, AccountId(b"\x44" * 20), "USD", 12_550, Ruling.LET_GO)


def attest() -> Attest:
    return Attest(*_COMMON, Subject.SCORE, 120, b"\xba" * 32)


def appoint() -> Appoint:
    deciders = (AccountId(b"\x12" * 20), AccountId(b"\x13" * 20))
    above = (TwoAbove("EUR", 0), TwoAbove("USD", 100_000_000))
    return Appoint(*_COMMON, deciders, above, b"\x55" * 32)


@cache
def checkpoint_key(member: int) -> CheckpointKey:
    """Return a validator's checkpoint key with its proof of possession, derived from the
    validator's id.
    """
    secret = SecretKey((member + 1).to_bytes(32, "big"))
    return CheckpointKey(NodeId(member), secret.public_key, secret.prove_possession())


def _public(number: int) -> bytes:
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
    waiting_payment(),
    decide(),
    attest(),
    appoint(),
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
