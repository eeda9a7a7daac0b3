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
    ChangeMembers,
    ChangePolicy,
    Decide,
    Instruction,
    Issue,
    Leg,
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
    Transaction,
    Transfer,
    TwoAbove,
    Witness,
)
from tallystick.network.wire.transactions.controls import LimitRow, LimitSet
from tallystick.network.wire.transactions.queues import (
    BusinessDay,
    ExtendDay,
    ManageQueue,
    SetCalendar,
)


def exactly(size: int) -> st.SearchStrategy[bytes]:
    edges = st.sampled_from([bytes(size), b"\xff" * size, bytes(size - 1) + b"\x01"])
    return st.one_of(st.binary(min_size=size, max_size=size), edges)


def between(low: int, high: int) -> st.SearchStrategy[int]:
    return st.one_of(st.integers(low, high), st.sampled_from([low, high]))


ACCOUNTS = exactly(20).map(AccountId)
IDS = exactly(32).map(PaymentId)
TIMES = between(0, bounds.TIME_MS_MAX)
ASSETS = st.from_regex(
    rf"\A[A-Z][A-Z0-9]{{2,{bounds.ASSET_CODE_LENGTH_MAX - 1}}}\Z",
    alphabet=st.characters(codec="ascii"),
)
AMOUNTS = between(1, bounds.AMOUNT_MINOR_MAX)
CHAINS = between(1, 2**52 - 1)
LANES = between(0, 2**16 - 1)
KEYS = exactly(33)
WITNESSES = st.lists(
    st.builds(Witness, between(0, 255), KEYS, exactly(64)), max_size=bounds.SIGNATURES_MAX
).map(tuple)

_COMMON = {
    "chain": CHAINS,
    "lane": LANES,
    "account": ACCOUNTS,
    "id": IDS,
    "valid_until_ms": TIMES,
    "payload_root": exactly(32),
    "witnesses": WITNESSES,
}

OPENINGS: st.SearchStrategy[OpenAccount] = st.builds(
    OpenAccount,
    **_COMMON,
    keys=st.lists(KEYS, min_size=1, max_size=bounds.SIGNATURES_MAX).map(tuple),
    threshold=between(1, bounds.SIGNATURES_MAX),
    tier=between(0, 3),
    seed=exactly(16),
)
ISSUES: st.SearchStrategy[Issue] = st.builds(
    Issue, **_COMMON, creditor=ACCOUNTS, asset=ASSETS, amount_minor=AMOUNTS
)
TRANSFERS: st.SearchStrategy[Transfer] = st.builds(
    Transfer, **_COMMON, creditor=ACCOUNTS, asset=ASSETS, amount_minor=AMOUNTS, settle_by_ms=TIMES
)
MEMBER_IDS = between(0, bounds.MEMBER_ID_MAX).map(NodeId)
ENTRY_IDS = between(0, 2**16 - 1).map(NodeId)
PARTICIPANTS = between(0, 2**32 - 1).map(ParticipantId)
_FEW = 4
CHANGES: st.SearchStrategy[ChangeMembers] = st.builds(
    ChangeMembers,
    **_COMMON,
    leaving=st.lists(MEMBER_IDS, max_size=_FEW).map(tuple),
    joining=st.lists(
        st.builds(
            MemberEntry,
            ENTRY_IDS,
            st.text(alphabet=st.characters(exclude_categories=["Cs"]), min_size=1, max_size=64),
            PARTICIPANTS,
            exactly(32),
            exactly(32),
        ),
        max_size=_FEW,
    ).map(tuple),
    spares=st.lists(st.builds(SpareEntry, ENTRY_IDS, PARTICIPANTS), max_size=_FEW).map(tuple),
)
ACTIVATIONS: st.SearchStrategy[ActivateSpare] = st.builds(
    ActivateSpare,
    **_COMMON,
    member=MEMBER_IDS,
    spare=MEMBER_IDS,
    vote_key=exactly(32),
    tls_key_hash=exactly(32),
)
ROTATIONS: st.SearchStrategy[ReplaceKeys] = st.builds(
    ReplaceKeys,
    **_COMMON,
    holder=exactly(20),
    keys=st.lists(KEYS, min_size=1, max_size=bounds.SIGNATURES_MAX).map(tuple),
    threshold=between(1, bounds.SIGNATURES_MAX),
)
RAISES: st.SearchStrategy[RaiseLevel] = st.builds(
    RaiseLevel,
    **_COMMON,
    level=between(2, 2**16 - 1),
    meaning=exactly(32),
    ready=st.lists(st.builds(Ready, MEMBER_IDS, TIMES, exactly(64)), max_size=_FEW).map(tuple),
)
DECISIONS: st.SearchStrategy[Change] = st.builds(
    Change,
    **_COMMON,
    limits=st.lists(
        st.builds(NewLimit, between(1, 30), ASSETS, between(0, 3), between(0, 2**63 - 1), between(0, 2**63 - 1), exactly(32)),
        max_size=_FEW,
    ).map(tuple),
    tiers=st.lists(st.builds(NewTier, ACCOUNTS, between(0, 3), exactly(32)), max_size=_FEW).map(tuple),
    assets=st.lists(st.builds(NewAsset, ASSETS, between(0, 2**32 - 1), AMOUNTS), max_size=_FEW).map(tuple),
    roles=st.lists(
        st.builds(NewRole, st.from_regex(r"\A[a-z]{1,9}(-[a-z]{1,4}){0,2}\Z"), ACCOUNTS, TIMES, exactly(32)),
        max_size=_FEW,
    ).map(tuple),
)  # fmt: skip
PAYMENTS: st.SearchStrategy[Payment] = st.builds(
    Payment,
    **_COMMON,
    creditor=ACCOUNTS,
    asset=ASSETS,
    amount_minor=AMOUNTS,
    priority=between(0, 2),
    request=exactly(32),
)
RULINGS: st.SearchStrategy[Decide] = st.builds(
    Decide,
    **_COMMON,
    payment=exactly(32),
    creditor=ACCOUNTS,
    asset=ASSETS,
    amount_minor=AMOUNTS,
    verdict=between(1, 3),
)
ATTESTATIONS: st.SearchStrategy[Attest] = st.builds(
    Attest,
    **_COMMON,
    subject=between(1, 2**16 - 1),
    value=between(0, 2**63 - 1),
    basis=exactly(32),
)
APPOINTMENTS: st.SearchStrategy[Appoint] = st.builds(
    Appoint,
    **_COMMON,
    deciders=st.lists(ACCOUNTS, max_size=_FEW).map(tuple),
    two_above=st.lists(st.builds(TwoAbove, ASSETS, between(0, 2**63 - 1)), max_size=_FEW).map(
        tuple
    ),
    replaces=exactly(32),
)
QUANTITIES = between(0, bounds.AMOUNT_MINOR_MAX)
_MONEY = {"asset": ASSETS, "amount_minor": AMOUNTS}
_GROUNDS = {"holder": ACCOUNTS, "by_authority": st.booleans(), "reference": exactly(32)}
LIMIT_ROWS = st.builds(
    LimitRow,
    measure=between(1, 49),
    period=between(0, 4),
    per_customer=st.booleans(),
    threshold=QUANTITIES,
    action=between(1, 3),
    if_missing=between(0, 3),
    wait_ms=between(0, bounds.ASSESSMENT_WAIT_MS_MAX),
    visible=st.booleans(),
)
LIMIT_SETS = st.builds(
    LimitSet,
    ASSETS,
    between(0, 3),
    ACCOUNTS,
    st.lists(LIMIT_ROWS, max_size=_FEW).map(tuple),
    exactly(32),
)


def _with_sets(change: Change, for_bank: bool, sets: list[LimitSet]) -> ChangePolicy:
    return ChangePolicy(**asdict(change), for_bank=for_bank, limit_sets=tuple(sets))


POLICIES = st.builds(_with_sets, DECISIONS, st.booleans(), st.lists(LIMIT_SETS, max_size=_FEW))
LINKS: st.SearchStrategy[LinkCustomer] = st.builds(
    LinkCustomer,
    **_COMMON,
    customer=exactly(32),
    holders=st.lists(ACCOUNTS, min_size=1, max_size=_FEW).map(tuple),
)
RESTRICTIONS: st.SearchStrategy[Restrict] = st.builds(
    Restrict,
    **_COMMON,
    **_GROUNDS,
    whole_customer=st.booleans(),
    add=between(0, 31),
    lift=between(0, 31),
    asset=st.just("") | ASSETS,
    amount_minor=QUANTITIES,
)
SEIZURES: st.SearchStrategy[Seize] = st.builds(
    Seize, **_COMMON, **_GROUNDS, **_MONEY, creditor=ACCOUNTS, cosigner=ACCOUNTS
)
LEGS = st.builds(Leg, ACCOUNTS, ACCOUNTS, ASSETS, AMOUNTS)
INSTRUCTIONS: st.SearchStrategy[Instruction] = st.builds(
    Instruction,
    **_COMMON,
    legs=st.lists(LEGS, min_size=1, max_size=_FEW).map(tuple),
    settle_by_ms=TIMES,
    request=exactly(32),
    capturer=ACCOUNTS,
    options=between(0, 7),
    priority=between(0, 2),
    earliest_ms=TIMES,
)
RESOLUTIONS: st.SearchStrategy[Resolve] = st.builds(
    Resolve,
    **_COMMON,
    **_MONEY,
    payer=ACCOUNTS,
    payment_id=exactly(32),
    payment=exactly(32),
    action=between(1, 5),
)
REDEMPTIONS: st.SearchStrategy[Redeem] = st.builds(Redeem, **_COMMON, **_MONEY)
REORDERINGS: st.SearchStrategy[ManageQueue] = st.builds(
    ManageQueue,
    **_COMMON,
    payer=ACCOUNTS,
    payment_id=exactly(32),
    payment=exactly(32),
    action=between(1, 3),
    priority=between(0, 2),
)
_CLOSING = {
    "date": between(1970_01_01, 9999_12_31),
    "customer_cutoff_ms": TIMES,
    "interbank_cutoff_ms": TIMES,
    "close_ms": TIMES,
}
CALENDARS: st.SearchStrategy[SetCalendar] = st.builds(
    SetCalendar,
    **_COMMON,
    asset=ASSETS,
    days=st.lists(st.builds(BusinessDay, open_ms=TIMES, **_CLOSING), max_size=_FEW).map(tuple),
    replaces=exactly(32),
)
EXTENSIONS: st.SearchStrategy[ExtendDay] = st.builds(
    ExtendDay, **_COMMON, **_CLOSING, asset=ASSETS, cosigner=ACCOUNTS
)
SEED_REPLACEMENTS: st.SearchStrategy[ReplaceSeed] = st.builds(
    ReplaceSeed, **_COMMON, holder=ACCOUNTS, seed=exactly(16)
)
TRANSACTIONS: st.SearchStrategy[Transaction] = st.one_of(
    OPENINGS,
    ISSUES,
    TRANSFERS,
    CHANGES,
    ACTIVATIONS,
    ROTATIONS,
    RAISES,
    DECISIONS,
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
)
