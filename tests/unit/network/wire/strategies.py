"""Hypothesis strategies for every transaction type, including the extreme values of each field."""

from hypothesis import strategies as st
from msgspec.structs import asdict

from tallystick.network.wire import bounds
from tallystick.network.wire.ids import AccountId, NodeId, ParticipantId, PaymentId
from tallystick.network.wire.membership import MemberEntry, SpareEntry
from tallystick.network.wire.transactions import (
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
    RaiseLevel,
    Ready,
    Redeem,
    ReplaceKeys,
    ReplaceSeed,
    Resolve,
    Restrict,
    Seize,
    SetLimitSigners,
    SetSigningLimits,
    SigningLimit,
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


def bytes_of_size(size: int) -> st.SearchStrategy[bytes]:
    edges = st.sampled_from([bytes(size), b"\xff" * size, bytes(size - 1) + b"\x01"])
    return st.one_of(st.binary(min_size=size, max_size=size), edges)


def integers_between(low: int, high: int) -> st.SearchStrategy[int]:
    return st.one_of(st.integers(low, high), st.sampled_from([low, high]))


ACCOUNTS = bytes_of_size(20).map(AccountId)
IDS = bytes_of_size(32).map(PaymentId)
TIMES = integers_between(0, bounds.TIME_MS_MAX)
ASSETS = st.from_regex(
    rf"\A[A-Z][A-Z0-9]{{2,{bounds.ASSET_CODE_LENGTH_MAX - 1}}}\Z",
    alphabet=st.characters(codec="ascii"),
)
AMOUNTS = integers_between(1, bounds.AMOUNT_MINOR_MAX)
CHAINS = integers_between(1, 2**52 - 1)
LANES = integers_between(0, 2**16 - 1)
KEYS = bytes_of_size(33)
WITNESSES = st.lists(
    st.builds(Witness, integers_between(0, 255), KEYS, bytes_of_size(64)),
    max_size=bounds.SIGNATURES_MAX,
).map(tuple)

_COMMON = {
    "chain": CHAINS,
    "lane": LANES,
    "account": ACCOUNTS,
    "id": IDS,
    "valid_until_ms": TIMES,
    "payload_root": bytes_of_size(32),
    "witnesses": WITNESSES,
}

OPENINGS: st.SearchStrategy[OpenAccount] = st.builds(
    OpenAccount,
    **_COMMON,
    keys=st.lists(KEYS, min_size=1, max_size=bounds.SIGNATURES_MAX).map(tuple),
    threshold=integers_between(1, bounds.SIGNATURES_MAX),
    tier=integers_between(0, 3),
    seed=bytes_of_size(16),
)
ISSUES: st.SearchStrategy[Issue] = st.builds(
    Issue, **_COMMON, creditor=ACCOUNTS, asset=ASSETS, amount_minor=AMOUNTS
)
TRANSFERS: st.SearchStrategy[Transfer] = st.builds(
    Transfer, **_COMMON, creditor=ACCOUNTS, asset=ASSETS, amount_minor=AMOUNTS, settle_by_ms=TIMES
)
MEMBER_IDS = integers_between(0, bounds.MEMBER_ID_MAX).map(NodeId)
ENTRY_IDS = integers_between(0, 2**16 - 1).map(NodeId)
PARTICIPANTS = integers_between(0, 2**32 - 1).map(ParticipantId)
_LIST_SIZE_MAX = 4
MEMBER_CHANGES: st.SearchStrategy[ChangeMembers] = st.builds(
    ChangeMembers,
    **_COMMON,
    leaving=st.lists(MEMBER_IDS, max_size=_LIST_SIZE_MAX).map(tuple),
    joining=st.lists(
        st.builds(
            MemberEntry,
            ENTRY_IDS,
            st.text(alphabet=st.characters(exclude_categories=["Cs"]), min_size=1, max_size=64),
            PARTICIPANTS,
            bytes_of_size(32),
            bytes_of_size(32),
        ),
        max_size=_LIST_SIZE_MAX,
    ).map(tuple),
    spares=st.lists(st.builds(SpareEntry, ENTRY_IDS, PARTICIPANTS), max_size=_LIST_SIZE_MAX).map(
        tuple
    ),
)
ACTIVATIONS: st.SearchStrategy[ActivateSpare] = st.builds(
    ActivateSpare,
    **_COMMON,
    member=MEMBER_IDS,
    spare=MEMBER_IDS,
    vote_key=bytes_of_size(32),
    tls_key_hash=bytes_of_size(32),
)
ROTATIONS: st.SearchStrategy[ReplaceKeys] = st.builds(
    ReplaceKeys,
    **_COMMON,
    holder=bytes_of_size(20),
    keys=st.lists(KEYS, min_size=1, max_size=bounds.SIGNATURES_MAX).map(tuple),
    threshold=integers_between(1, bounds.SIGNATURES_MAX),
)
UPGRADES: st.SearchStrategy[RaiseLevel] = st.builds(
    RaiseLevel,
    **_COMMON,
    level=integers_between(2, 2**16 - 1),
    meaning=bytes_of_size(32),
    ready=st.lists(
        st.builds(Ready, MEMBER_IDS, TIMES, bytes_of_size(64)), max_size=_LIST_SIZE_MAX
    ).map(tuple),
)
GOVERNANCE_CHANGES: st.SearchStrategy[Change] = st.builds(
    Change,
    **_COMMON,
    limits=st.lists(
        st.builds(
            NewLimit,
            integers_between(1, 30),
            ASSETS,
            integers_between(0, 3),
            integers_between(0, 2**63 - 1),
            integers_between(0, 2**63 - 1),
            bytes_of_size(32),
        ),
        max_size=_LIST_SIZE_MAX,
    ).map(tuple),
    tiers=st.lists(
        st.builds(NewTier, ACCOUNTS, integers_between(0, 3), bytes_of_size(32)),
        max_size=_LIST_SIZE_MAX,
    ).map(tuple),
    assets=st.lists(
        st.builds(NewAsset, ASSETS, integers_between(0, 2**32 - 1), AMOUNTS),
        max_size=_LIST_SIZE_MAX,
    ).map(tuple),
    roles=st.lists(
        st.builds(
            NewRole,
            st.from_regex(r"\A[a-z]{1,9}(-[a-z]{1,4}){0,2}\Z"),
            ACCOUNTS,
            TIMES,
            bytes_of_size(32),
        ),
        max_size=_LIST_SIZE_MAX,
    ).map(tuple),
)
PAYMENTS: st.SearchStrategy[Payment] = st.builds(
    Payment,
    **_COMMON,
    creditor=ACCOUNTS,
    asset=ASSETS,
    amount_minor=AMOUNTS,
    priority=integers_between(0, 2),
    request=bytes_of_size(32),
)
RULINGS: st.SearchStrategy[Decide] = st.builds(
    Decide,
    **_COMMON,
    payment=bytes_of_size(32),
    creditor=ACCOUNTS,
    asset=ASSETS,
    amount_minor=AMOUNTS,
    verdict=integers_between(1, 3),
)
ATTESTATIONS: st.SearchStrategy[Attest] = st.builds(
    Attest,
    **_COMMON,
    subject=integers_between(1, 2**16 - 1),
    value=integers_between(0, 2**63 - 1),
    basis=bytes_of_size(32),
)
APPOINTMENTS: st.SearchStrategy[Appoint] = st.builds(
    Appoint,
    **_COMMON,
    deciders=st.lists(ACCOUNTS, max_size=_LIST_SIZE_MAX).map(tuple),
    two_above=st.lists(
        st.builds(TwoAbove, ASSETS, integers_between(0, 2**63 - 1)), max_size=_LIST_SIZE_MAX
    ).map(tuple),
    replaces=bytes_of_size(32),
)
QUANTITIES = integers_between(0, bounds.AMOUNT_MINOR_MAX)
_MONEY = {"asset": ASSETS, "amount_minor": AMOUNTS}
_ORDER_FIELDS = {"holder": ACCOUNTS, "by_authority": st.booleans(), "reference": bytes_of_size(32)}
LIMIT_ROWS = st.builds(
    LimitRow,
    measure=integers_between(1, 49),
    period=integers_between(0, 4),
    per_customer=st.booleans(),
    threshold=QUANTITIES,
    action=integers_between(1, 3),
    if_missing=integers_between(0, 3),
    wait_ms=integers_between(0, bounds.ASSESSMENT_WAIT_MS_MAX),
    visible=st.booleans(),
)
LIMIT_SETS = st.builds(
    LimitSet,
    ASSETS,
    integers_between(0, 3),
    ACCOUNTS,
    st.lists(LIMIT_ROWS, max_size=_LIST_SIZE_MAX).map(tuple),
    bytes_of_size(32),
)


def _build_change_policy(
    change: Change, for_bank: bool, limit_sets: list[LimitSet]
) -> ChangePolicy:
    return ChangePolicy(**asdict(change), for_bank=for_bank, limit_sets=tuple(limit_sets))


POLICIES = st.builds(
    _build_change_policy,
    GOVERNANCE_CHANGES,
    st.booleans(),
    st.lists(LIMIT_SETS, max_size=_LIST_SIZE_MAX),
)
LINKS: st.SearchStrategy[LinkCustomer] = st.builds(
    LinkCustomer,
    **_COMMON,
    customer=bytes_of_size(32),
    holders=st.lists(ACCOUNTS, min_size=1, max_size=_LIST_SIZE_MAX).map(tuple),
)
RESTRICTIONS: st.SearchStrategy[Restrict] = st.builds(
    Restrict,
    **_COMMON,
    **_ORDER_FIELDS,
    whole_customer=st.booleans(),
    add=integers_between(0, 31),
    lift=integers_between(0, 31),
    asset=st.just("") | ASSETS,
    amount_minor=QUANTITIES,
)
SEIZURES: st.SearchStrategy[Seize] = st.builds(
    Seize, **_COMMON, **_ORDER_FIELDS, **_MONEY, creditor=ACCOUNTS, cosigner=ACCOUNTS
)
LEGS = st.builds(Leg, ACCOUNTS, ACCOUNTS, ASSETS, AMOUNTS)
INSTRUCTIONS: st.SearchStrategy[Instruction] = st.builds(
    Instruction,
    **_COMMON,
    legs=st.lists(LEGS, min_size=1, max_size=_LIST_SIZE_MAX).map(tuple),
    settle_by_ms=TIMES,
    request=bytes_of_size(32),
    capturer=ACCOUNTS,
    options=integers_between(0, 7),
    priority=integers_between(0, 2),
    earliest_ms=TIMES,
)
RESOLUTIONS: st.SearchStrategy[Resolve] = st.builds(
    Resolve,
    **_COMMON,
    **_MONEY,
    payer=ACCOUNTS,
    payment_id=bytes_of_size(32),
    payment=bytes_of_size(32),
    action=integers_between(1, 5),
)
REDEMPTIONS: st.SearchStrategy[Redeem] = st.builds(Redeem, **_COMMON, **_MONEY)
REORDERINGS: st.SearchStrategy[ManageQueue] = st.builds(
    ManageQueue,
    **_COMMON,
    payer=ACCOUNTS,
    payment_id=bytes_of_size(32),
    payment=bytes_of_size(32),
    action=integers_between(1, 3),
    priority=integers_between(0, 2),
)
_CLOSING = {
    "date": integers_between(1970_01_01, 9999_12_31),
    "customer_cutoff_ms": TIMES,
    "interbank_cutoff_ms": TIMES,
    "close_ms": TIMES,
}
CALENDARS: st.SearchStrategy[SetCalendar] = st.builds(
    SetCalendar,
    **_COMMON,
    asset=ASSETS,
    days=st.lists(st.builds(BusinessDay, open_ms=TIMES, **_CLOSING), max_size=_LIST_SIZE_MAX).map(
        tuple
    ),
    replaces=bytes_of_size(32),
)
EXTENSIONS: st.SearchStrategy[ExtendDay] = st.builds(
    ExtendDay, **_COMMON, **_CLOSING, asset=ASSETS, cosigner=ACCOUNTS
)
SIGNING_LIMIT_CHANGES: st.SearchStrategy[SetSigningLimits] = st.builds(
    SetSigningLimits,
    **_COMMON,
    limits=st.lists(st.builds(SigningLimit, ASSETS, AMOUNTS, AMOUNTS), max_size=3).map(tuple),
)
SEED_REPLACEMENTS: st.SearchStrategy[ReplaceSeed] = st.builds(
    ReplaceSeed, **_COMMON, holder=ACCOUNTS, seed=bytes_of_size(16)
)
BANK_CHANGES: st.SearchStrategy[ChangeBank] = st.builds(
    ChangeBank,
    **_COMMON,
    bank=st.integers(0, 2**32 - 1),
    action=st.integers(1, 13),
    name=st.text(max_size=64),
    keys=st.lists(bytes_of_size(33), max_size=3).map(tuple),
    threshold=st.integers(0, 3),
    seed=bytes_of_size(16),
    endorser=ACCOUNTS,
    replaces=bytes_of_size(32),
)
ASSET_CHANGES: st.SearchStrategy[ChangeAsset] = st.builds(
    ChangeAsset,
    **_COMMON,
    asset=ASSETS,
    issuer=st.integers(0, 2**32 - 1),
    supply_cap_minor=AMOUNTS,
    replaces=bytes_of_size(32),
)
TRANSACTIONS: st.SearchStrategy[Transaction] = st.one_of(
    OPENINGS,
    ISSUES,
    TRANSFERS,
    MEMBER_CHANGES,
    ACTIVATIONS,
    ROTATIONS,
    UPGRADES,
    GOVERNANCE_CHANGES,
    PAYMENTS,
    RULINGS,
    ATTESTATIONS,
    APPOINTMENTS,
    POLICIES,
    LINKS,
    RESTRICTIONS,
    SEIZURES,
    INSTRUCTIONS,
    RESOLUTIONS,
    REDEMPTIONS,
    REORDERINGS,
    CALENDARS,
    EXTENSIONS,
    SEED_REPLACEMENTS,
    SIGNING_LIMIT_CHANGES,
    BANK_CHANGES,
    ASSET_CHANGES,
    st.builds(LiftEpochLimit, **_COMMON),
    st.builds(SetLimitSigners, **_COMMON, keys=st.lists(KEYS, max_size=3).map(tuple)),
    st.builds(UnlinkCustomer, **_COMMON, holder=ACCOUNTS),
)
