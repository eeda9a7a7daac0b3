"""The table of protocol levels, which describes as data how each level differs from the last.

A running network upgrades one level at a time (see `tallystick.contracts.upgrade`). To change block
execution, follow `CHANGING.md`.

A block is proposed, validated, executed and costed under the level of its parent state, regardless
of the release that a node runs. A level that a network has reached never changes; new behaviour
requires a new level. A level's `meaning` is a digest of its table entry, which includes the final
hash of its golden history. Two releases that implement a level differently therefore cannot both
report readiness for it.

Every network starts at level 1, where the ledger has no `level` record.
"""

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct
from msgspec.structs import astuple, replace

from tallystick.common.errors import fail_invariant
from tallystick.network.wire import bounds
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.errors import Refused

LEVEL_KEY: Final = b"level"
"""The key of the state record that holds the ledger's protocol level."""


class LevelRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The state record that holds the ledger's protocol level."""

    format: Literal[1]
    level: Annotated[int, Meta(ge=2, lt=2**16)]


LEVEL: Final = Codec(LevelRecord, bytes_max=16)


class Level(Struct, array_like=True, frozen=True):
    """The definition of one protocol level. Every field is covered by the level's digest.

    Code must test these fields and never compare level numbers. To introduce a new difference,
    append a field whose default is the behaviour of the earlier levels, so that their digests stay
    the same.
    """

    number: int
    kinds: tuple[tuple[int, str], ...]
    """The allowed transaction types, as (number, contract name in
    `tallystick.contracts.state_machine`).

    `RaiseLevel` is never listed: it is allowed at every level, so that even a faulty level can be
    upgraded.
    """
    records: tuple[tuple[str, int], ...]
    """The record types that blocks may write, as (key prefix, format version)."""
    leaf: int
    """The version of the receipts tree's leaves."""
    golden: str
    """The final hash of the level's golden history (`tests/vectors/levels`), in hex.

    It covers every byte that executing the history produces.
    """
    aml: int = 1
    """The version of the AML evaluation (see
    `tallystick.contracts.aml.evaluation.AML_EVALUATORS`).
    """
    limits: tuple[int, ...] = (1, 4)
    """The AML rules whose limits can be changed."""
    roles: tuple[str, ...] = ("compliance", "governor", "successor")
    """The roles that can be assigned."""
    lapses: bool = False
    """Whether held payments and attestations expire when their expiry window closes.

    If so, an upgrade block closes no windows, because it runs none of the level's logic.
    """
    measures: tuple[int, ...] = ()
    """The measures that limit rows can use (see `tallystick.contracts.aml.measures`)."""
    bank_roles: tuple[str, ...] = ()
    """The roles that each bank can assign to its own accounts."""
    controls: bool = False
    """Whether limit rows and restrictions apply, and new holds expire through the expiry index."""
    instructions: bool = False
    """Whether a pending or recently ended instruction keeps its id in use."""
    queues: bool = False
    """Whether banks' payments can be queued, and netting runs at the end of each block."""
    independent_approvals: bool = False
    """Whether two approvals must come from two people that only the appointing account chose."""
    binding_orders: bool = False
    """Whether the network's screening, limits and legal orders also bind a bank's own decisions."""
    binding_business_day: bool = False
    """Whether every interbank payment of a settlement account obeys the close and the queue."""
    netting: int = 1
    """The version of the netting pass and of the close (see `tallystick.contracts.queues`)."""
    cost: int = 1
    """The version of the execution cost. Version 2 meters execution (see
    `tallystick.contracts.execution_cost`).
    """
    releases_limits: bool = False
    """Whether money that a pending payment did not move stops counting towards amount limits."""
    expiry_by_bank: bool = False
    """Whether banks take turns in the expiry index."""
    pauses: bool = False
    """Whether a bank's attester can pause its pending payments and freeze its customers."""
    changes_banks: bool = False
    """Whether a bank's status restricts it, and blocks check the accounts of leaving banks."""
    rotates_validator_keys: bool = False
    """Whether validator ids can get new keys (see `tallystick.contracts.validator_keys`)."""
    checks_every_payee_bank: bool = False
    """Whether each bank's rows see its part of a payment, even if another bank stops it."""
    guards_pending: bool = False
    """Whether no way of ending a pending payment escapes a limit or a sanctions hit (see
    `tallystick.contracts.endings`, `hold_terms` and `blocked_amounts`).
    """
    binds_grants: bool = False
    """Whether authority is tied to the keys that granted and received it (see
    `tallystick.contracts.key_origins`).
    """
    shares_validator_changes: bool = False
    """Whether no bank's validator changes can defeat a removal or another bank's changes."""
    names_signers: bool = False
    """Whether an account can name the keys that may use its signing limits."""
    separates_duties: bool = False
    """Whether dual approval covers restrictions and links (see
    `tallystick.contracts.second_approvals`), and new keys delay a handover (`limit_author`).
    """
    blocks_only_funded: bool = False
    """Whether a hit on an unfunded payment blocks nothing on a bank's own account."""
    restricts_after_recovery: bool = False
    """Whether a suspended bank with recovered root keys can restrict and rekey its accounts."""
    keeps_blockable: bool = False
    """Whether the attester can still block a credit after the account's seed is replaced."""
    denies_late_hits: bool = False
    """Whether a late hit of the network's service denies a held payment and blocks its amount."""
    separates_blocks: bool = False
    """Whether a bank's own account stores further blocked amounts in separate records (see
    `tallystick.contracts.restriction_store`).
    """
    blocks_any_reference: bool = False
    """Whether the attester can block free funds of a screened account without a permission."""
    raises_pooled_holds: bool = False
    """Whether a bank's own account can have `bounds.POOLED_WAITING_MAX` held payments."""
    allows_plain_freeze: bool = False
    """Whether the attester can freeze a customer under the plain reference, which always fits."""


_FIRST_KINDS: Final = (
    (1, "open_account"),
    (2, "issue"),
    (3, "transfer"),
    (4, "change_members"),
    (5, "activate_spare"),
    (6, "replace_keys"),
)

_LEVEL_3: Final = Level(
    number=3,
    kinds=(
        *_FIRST_KINDS,
        (8, "change"),
        (9, "payment"),
        (10, "decide"),
        (11, "attest"),
        (12, "appoint"),
    ),
    records=(
        ("appointed", 1),
        ("asset", 1),
        ("assets", 1),
        ("attested", 1),
        ("level", 1),
        ("life", 1),
        ("members", 2),
        ("participant", 1),
        ("role", 1),
        ("rules", 2),
        ("tier", 1),
        ("waiting", 1),
        ("window", 1),
        ("windows", 1),
    ),
    leaf=2,
    golden="2d4492252bbeeb2d61fda2f187046295ae63a47ff42380f9fd759d20ec33cc68",
    limits=(1, 2, 4, 28),
    roles=(
        "compliance",
        "due-diligence",
        "governor",
        "score",
        "screening",
        "successor",
        "travel-rule",
    ),
    lapses=True,
)

_LEVEL_4: Final = replace(
    _LEVEL_3,
    number=4,
    kinds=(
        *_LEVEL_3.kinds,
        (14, "change_policy"),
        (15, "link_customer"),
        (16, "restrict"),
        (17, "seize"),
    ),
    records=(
        *(record for record in _LEVEL_3.records if record[0] != "waiting"),
        ("bank-limits", 1),
        ("bank-role", 1),
        ("controls", 1),
        ("controls-from", 1),
        ("customer", 1),
        ("due", 1),
        ("incoming-findings", 1),
        ("limits", 1),
        ("waiting", 2),
    ),
    golden="233cd14a3b6341fea778e7954d48dd2f9a2da70033644ce2b7810185adbf69f6",
    roles=(*_LEVEL_3.roles, "freeze-authority", "limit-author"),
    measures=(1, 2, 3, 4, 5, 6, 7, 8),
    bank_roles=("attester", "limit-author", "settlement-account"),
    controls=True,
)

_LEVEL_5: Final = replace(
    _LEVEL_4,
    number=5,
    kinds=(*_LEVEL_4.kinds, (18, "instruction"), (19, "resolve"), (20, "redeem")),
    records=(*_LEVEL_4.records, ("approval", 1), ("deal", 1), ("pending", 1)),
    golden="af6760d24a820286487198a827e315a17b41abe2012b8441b069c079d59c807c",
    instructions=True,
)

_LEVEL_6: Final = replace(
    _LEVEL_5,
    number=6,
    kinds=(*_LEVEL_5.kinds, (21, "manage_queue"), (22, "set_calendar"), (23, "extend_day")),
    records=(*_LEVEL_5.records, ("calendar", 1), ("netting", 1), ("queue", 1), ("queues", 1)),
    golden="f8af13620c26cf133d7449f42a2ff46e7ad616967e571457b9edb576c4240932",
    queues=True,
)

_LEVEL_7: Final = replace(
    _LEVEL_6,
    number=7,
    kinds=(
        *(kind for kind in _LEVEL_6.kinds if kind[1] != "attest"),
        (11, "attest_or_pause"),
        (24, "replace_seed"),
        (25, "set_signing_limits"),
        (26, "change_bank"),
        (27, "change_asset"),
        (28, "lift_epoch_limit"),
    ),
    records=(
        *(record for record in _LEVEL_6.records if record[0] != "netting"),
        ("netting", 2),
        ("approval-seeds", 1),
        ("authority-keys", 1),
        ("banks", 1),
        ("departure", 1),
        ("former-keys", 1),
        ("pause", 1),
        ("recovery", 1),
        ("epoch-limit-lifted", 1),
        ("rekeyed", 1),
        ("retired-key", 1),
        ("signing-limits", 1),
    ),
    golden="91d31c3e3a4bc7b3ab3e84046ea5a7ce36f4dc96818304a95af1feb76839351b",
    bank_roles=(*_LEVEL_6.bank_roles, "account-opener", "credential-signer", "issuer"),
    independent_approvals=True,
    binding_orders=True,
    binding_business_day=True,
    netting=2,
    cost=2,
    releases_limits=True,
    expiry_by_bank=True,
    pauses=True,
    changes_banks=True,
    rotates_validator_keys=True,
    checks_every_payee_bank=True,
)

_LEVEL_8: Final = replace(
    _LEVEL_7,
    number=8,
    records=(
        *_LEVEL_7.records,
        ("awaited-result", 1),
        ("blockable", 1),
        ("claimed-key", 1),
        ("former-settlement", 1),
        ("former-thresholds", 1),
        ("hold-terms", 1),
        ("key-origin", 1),
        ("moved", 1),
        ("rotations", 1),
    ),
    golden="bb9b808a60797f48739ef4d1bc9363a9ca1372dc63949adc5fb1dce50e8d8843",
    guards_pending=True,
    binds_grants=True,
    shares_validator_changes=True,
)

_LEVEL_9: Final = replace(
    _LEVEL_8,
    number=9,
    kinds=(*_LEVEL_8.kinds, (29, "set_limit_signers"), (30, "unlink_customer")),
    records=(
        *_LEVEL_8.records,
        ("blockable-seeds", 1),
        ("late-link", 1),
        ("limit-signers", 1),
        ("open-approvals", 1),
        ("recovered", 1),
    ),
    golden="267129efc7697fd18a8961d698acc17b5f0fedf3ce1266508b51b1e5760d9194",
    names_signers=True,
    separates_duties=True,
    blocks_only_funded=True,
    restricts_after_recovery=True,
    keeps_blockable=True,
    denies_late_hits=True,
)

_LEVEL_10: Final = replace(
    _LEVEL_9,
    number=10,
    records=(*_LEVEL_9.records, ("blocked-amount", 1), ("blocked-totals", 1)),
    golden="9dd506f4968461e4dc3e9792b8654427e96759047e6ad3ea73c3d22a3283a5dc",
    separates_blocks=True,
    blocks_any_reference=True,
    raises_pooled_holds=True,
    allows_plain_freeze=True,
)

LEVELS: Final = {
    level.number: level
    for level in (
        Level(
            number=1,
            kinds=_FIRST_KINDS,
            records=(
                ("asset", 1),
                ("members", 1),
                ("participant", 1),
                ("rules", 1),
                ("window", 1),
                ("windows", 1),
            ),
            leaf=1,
            golden="a47a19795f4e9681bb461ec7ea578f73df1c53641e44ffbc2069de1b449ba6f9",
        ),
        Level(
            number=2,
            kinds=(*_FIRST_KINDS, (8, "change")),
            records=(
                ("asset", 1),
                ("assets", 1),
                ("level", 1),
                ("life", 1),
                ("members", 2),
                ("participant", 1),
                ("role", 1),
                ("rules", 2),
                ("tier", 1),
                ("window", 1),
                ("windows", 1),
            ),
            leaf=2,
            golden="dc9660ed0d0b6df5ecfe26a5874f2180382d52191795178e4548d74145f5a980",
        ),
        _LEVEL_3,
        _LEVEL_4,
        _LEVEL_5,
        _LEVEL_6,
        _LEVEL_7,
        _LEVEL_8,
        _LEVEL_9,
        _LEVEL_10,
    )
}
"""All protocol levels that this release supports, by number."""

NEWEST: Final = max(LEVELS)

_LEVEL_DIGEST_TAG: Final = Tag(b"tallystick/level")
_LEVEL_CODEC: Final = Codec(Level, bytes_max=65_536)


def level_digest(level: Level) -> bytes:
    """Return the 32-byte digest of a protocol level's definition.

    The upgrade transaction and each validator's readiness statement include this digest.
    """
    fields = astuple(level)
    # Omit trailing fields that have their default value. Otherwise adding a field would change the
    # digest of every level.
    for default in reversed(level.__struct_defaults__):
        if fields[-1] != default:
            break
        fields = fields[:-1]
    return _LEVEL_DIGEST_TAG.hash(_LEVEL_CODEC.encode(fields))


def decode_level(record: bytes | None) -> Level:
    """Return the protocol level stored in a `level` record, or level 1 if `record` is None.

    Raises `InvariantError` if this release does not support the level, because it must not execute
    the next block.
    """
    if record is None:
        return LEVELS[1]
    try:
        number = LEVEL.decode(record).level
    except Refused as error:
        fail_invariant("cannot decode the protocol level record", detail=error.detail)
    return LEVELS.get(number) or fail_invariant(unsupported_level_message(number))


def unsupported_level_message(number: int) -> str:
    """Return the error message for a release that is too old for the network's protocol level."""
    return (
        f"this network is at protocol level {number}, but this release supports levels up to "
        f"{NEWEST}: install a newer release. No data is damaged"
    )


def get_record_format(level: Level, record_type: str) -> int:
    """Return the format version in which `level` writes the given record type."""
    return dict(level.records)[record_type]


def get_pooled_holds_max(level: Level) -> int:
    """Return how many held payments a bank's root account or settlement account can have."""
    return bounds.POOLED_WAITING_MAX if level.raises_pooled_holds else bounds.WAITING_MAX
