"""Builds the most expensive transactions that we know for each transaction type.

A builder may first append blocks to the ledger, and then yields more transactions than one block
can hold.
"""

from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from functools import partial
from itertools import count, cycle, islice
from typing import Any, Final, TypeAlias

from msgspec.structs import replace

from benches.crafted_ledger import (
    BANK,
    CUSTOMER_SECRET,
    HOUR_MS,
    MEASURED_MS,
    ROOT_SECRET,
    CraftedLedger,
)
from tallystick.contracts.state import ASSET, asset_key
from tallystick.network.proofs.bank_records import asset_terms_digest
from tallystick.network.proofs.governance_records import AppointmentRecord, setting_digest
from tallystick.network.wire import bounds
from tallystick.network.wire import transactions as tx
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.ids import AccountId, NodeId, ParticipantId
from tallystick.network.wire.transactions.banks import BankAction
from tallystick.network.wire.transactions.controls import LimitRow, LimitSet, RestrictionFlag
from tallystick.network.wire.transactions.instructions import InstructionOption, ResolveAction
from tallystick.network.wire.transactions.queues import BusinessDay, QueueAction, date_to_number
from tallystick.node.core.events import CheckedBody
from vectors.examples import make_checkpoint_entry, make_member_entry, make_spend_key

Bodies: TypeAlias = Iterable[CheckedBody]
Builder: TypeAlias = Callable[[CraftedLedger], Bodies]

_DAY_MS: Final = 24 * HOUR_MS
_LATER_MS: Final = MEASURED_MS + _DAY_MS
_TEN_SECRETS: Final = tuple(range(ROOT_SECRET, ROOT_SECRET + bounds.SIGNATURES_MAX))
_TEN_KEYS: Final = tuple(
    sorted(make_spend_key(secret).public_key.format() for secret in _TEN_SECRETS)
)
_NO_CHANGE: Final = {"limits": (), "tiers": (), "assets": (), "roles": ()}


def add_backlog(crafted: CraftedLedger) -> None:
    """Leave expiries and timed payments that fall due in the measured block."""
    pairs = islice(crafted.iter_account_groups(2), min(600, len(crafted.accounts)))
    crafted.append_blocks(
        [_build_authorization(crafted, pair, MEASURED_MS - HOUR_MS) for pair in pairs]
    )
    crafted.append_blocks(_build_queued_payments(crafted, MEASURED_MS - 1))


def _build_legs(crafted: CraftedLedger, payer: AccountId, *payees: AccountId) -> tuple[tx.Leg, ...]:
    assets = cycle(crafted.assets)
    return tuple(tx.Leg(payer, payee, next(assets), 1) for payee in payees)


def _build_authorization(
    crafted: CraftedLedger, pair: tuple[AccountId, ...], deadline_ms: int
) -> CheckedBody:
    payer, payee = pair
    legs = _build_legs(crafted, payer, payee)
    return crafted.sign(tx.Instruction, payer, legs=legs, capturer=payee, settle_by_ms=deadline_ms)


def _build_queued_payments(crafted: CraftedLedger, earliest_ms: int) -> list[CheckedBody]:
    options = {"options": InstructionOption.MAY_QUEUE.value, "earliest_ms": earliest_ms}
    return [
        crafted.sign(
            tx.Instruction,
            crafted.root,
            legs=_build_legs(crafted, crafted.root, payee),
            settle_by_ms=_LATER_MS,
            **options,
        )
        for payee in crafted.accounts[: bounds.QUEUE_PAYMENTS_MAX - 1]
    ]


def _build_restriction(crafted: CraftedLedger, holder: bytes, flags: int) -> CheckedBody:
    fields = {"whole_customer": False, "by_authority": False, "reference": ZERO, "lift": 0}
    return crafted.sign(tx.Restrict, crafted.root, holder=holder, add=int(flags), **fields)


def _repeat_transaction(
    crafted: CraftedLedger, kind: type[tx.Transaction], **fields: Any
) -> Bodies:
    return (crafted.sign(kind, crafted.root, **fields) for _ in count())


def _build_for_each_account(
    crafted: CraftedLedger, kind: type[tx.Transaction], name: str, **fields: Any
) -> Bodies:
    """Yield the root account's transactions that name each account in turn in the field `name`."""
    for account_id in cycle(crafted.accounts):
        yield crafted.sign(kind, crafted.root, **{name: account_id}, **fields)


def _build_payments(
    crafted: CraftedLedger, kind: type[tx.Transaction], **fields: Any
) -> Iterator[CheckedBody]:
    for (payer, payee), asset in zip(
        crafted.iter_account_groups(2), cycle(crafted.assets), strict=False
    ):
        yield crafted.sign(kind, payer, creditor=payee, amount_minor=1, **{"asset": asset} | fields)


def build_transfers(crafted: CraftedLedger) -> Bodies:
    return _build_payments(crafted, tx.Transfer)


def _build_splits(crafted: CraftedLedger, **fields: Any) -> Iterator[CheckedBody]:
    for payer, *payees in crafted.iter_account_groups(1 + bounds.LEGS_MAX):
        yield crafted.sign(
            tx.Instruction, payer, legs=_build_legs(crafted, payer, *payees), **fields
        )


def _hold_payments(crafted: CraftedLedger, payments: Bodies) -> list[CheckedBody]:
    """Put the payers under review, and order as many payments as a block has decisions for."""
    held = list(islice(payments, min(700, len(crafted.accounts))))
    payers = dict.fromkeys(body.transaction.account for body in held)
    crafted.append_blocks(
        [_build_restriction(crafted, payer, RestrictionFlag.REVIEW) for payer in payers]
    )
    crafted.append_blocks(held)
    return held


def _build_decisions(crafted: CraftedLedger) -> Bodies:
    for body in _hold_payments(
        crafted, _build_payments(crafted, tx.Payment, priority=0, request=ZERO)
    ):
        payment: Any = body.transaction
        payment_fields = {"creditor": payment.creditor, "asset": payment.asset, "amount_minor": 1}
        yield crafted.sign(
            tx.Decide, crafted.root, payment=body.digest, verdict=1, **payment_fields
        )


def _build_resolution(
    crafted: CraftedLedger, sender: bytes, body: CheckedBody, action: int
) -> CheckedBody:
    instruction: Any = body.transaction
    asset = instruction.legs[0].asset
    fields = {"payer": instruction.account, "payment_id": instruction.id, "payment": body.digest}
    fields |= {"asset": asset, "amount_minor": instruction.totals_by_asset()[asset]}
    return crafted.sign(tx.Resolve, sender, action=int(action), **fields)


def _build_releases(crafted: CraftedLedger) -> Bodies:
    splits = _build_splits(
        crafted, options=InstructionOption.MAY_HOLD.value, settle_by_ms=_LATER_MS
    )
    held = _hold_payments(crafted, islice(splits, len(crafted.accounts) // 5))
    return [_build_resolution(crafted, crafted.root, body, ResolveAction.RELEASE) for body in held]


def _build_voids(crafted: CraftedLedger) -> Bodies:
    pairs = list(islice(crafted.iter_account_groups(2), min(600, len(crafted.accounts))))
    bodies = [_build_authorization(crafted, pair, _LATER_MS) for pair in pairs]
    crafted.append_blocks(bodies)
    for (_, payee), body in zip(pairs, bodies, strict=True):
        yield _build_resolution(crafted, payee, body, ResolveAction.VOID)


def _build_seizures(crafted: CraftedLedger) -> Bodies:
    blocked_account, *holders = crafted.accounts[:1_000]
    restrictions = [
        _build_restriction(crafted, holder, RestrictionFlag.NO_DEBITS)
        for holder in (blocked_account, *holders)
    ]
    keys = tuple(sorted(make_spend_key(secret).public_key.format() for secret in _TEN_SECRETS[:2]))
    rekey = crafted.sign(tx.ReplaceKeys, crafted.root, holder=crafted.root, keys=keys, threshold=2)
    crafted.append_blocks([*restrictions, rekey])
    fields = {
        "creditor": blocked_account,
        "asset": crafted.assets[0],
        "amount_minor": 1,
        "reference": ZERO,
    }
    fields |= {"by_authority": False, "secrets": _TEN_SECRETS[:2]}
    return (crafted.sign(tx.Seize, crafted.root, holder=holder, **fields) for holder in holders)


def _build_limit_sets(crafted: CraftedLedger) -> Bodies:
    rows = (LimitRow(1, 4, True, 2**62, 3),) * bounds.LIMIT_ROWS_MAX
    for holders in crafted.iter_account_groups(bounds.LIMIT_SETS_CHANGED_MAX):
        limit_sets = tuple(
            LimitSet(crafted.assets[0], 0, holder, rows, crafted.limit_set_digest)
            for holder in holders
        )
        fields = _NO_CHANGE | {"for_bank": True, "limit_sets": limit_sets}
        yield crafted.sign(tx.ChangePolicy, crafted.root, **fields)


def _build_links(crafted: CraftedLedger, size: int) -> Bodies:
    for number, holders in enumerate(crafted.iter_account_groups(size)):
        customer = (1 + number * size // bounds.CUSTOMER_ACCOUNTS_MAX).to_bytes(32, "big")
        yield crafted.sign(tx.LinkCustomer, crafted.root, customer=customer, holders=holders)


def _build_unlinks(crafted: CraftedLedger) -> Bodies:
    """Yield links that the root account and the last of many reviewers then undo."""
    reviewers = tuple(sorted(crafted.accounts[: bounds.DECIDERS_MAX]))
    yield crafted.sign(tx.Appoint, crafted.root, deciders=reviewers, two_above=(), replaces=ZERO)
    for holder in cycle(crafted.accounts[bounds.DECIDERS_MAX :]):
        yield crafted.sign(tx.LinkCustomer, crafted.root, customer=b"u" * 32, holders=(holder,))
        for sender in (reviewers[-1], crafted.root):
            yield crafted.sign(tx.UnlinkCustomer, sender, holder=holder)


def _build_changes(crafted: CraftedLedger, with_limits: bool) -> Bodies:
    limits = [tx.NewLimit(2, code, 0, 1, 0, ZERO) for code in crafted.assets if with_limits]
    for holders in crafted.iter_account_groups(bounds.TIERS_CHANGED_MAX):
        tiers = tuple(tx.NewTier(holder, 3, ZERO) for holder in holders)
        fields = _NO_CHANGE | {"tiers": tiers, "limits": tuple(limits)}
        yield crafted.sign(tx.Change, crafted.root, **fields)


def _build_member_changes(crafted: CraftedLedger) -> Bodies:
    """Yield changes that fail at their last proof of possession, so that each verifies all."""
    numbers = range(10, 10 + bounds.MEMBERS_CHANGED_MAX)
    joining = tuple(
        make_member_entry(number, ParticipantId(BANK), f"n{number}") for number in numbers
    )
    *keys, last_key = map(make_checkpoint_entry, numbers)
    keys.append(replace(last_key, possession=keys[0].possession))
    fields = {"leaving": (), "spares": (), "joining": joining, "checkpoint_keys": tuple(keys)}
    return _repeat_transaction(crafted, tx.ChangeMembers, **fields)


def _build_calendars(crafted: CraftedLedger) -> Bodies:
    days = tuple(_build_business_day(number) for number in range(bounds.CALENDAR_DAYS_MAX))
    for asset in cycle(crafted.assets):
        yield crafted.sign(tx.SetCalendar, crafted.root, asset=asset, days=days, replaces=ZERO)


def _build_business_day(number: int) -> BusinessDay:
    open_ms = MEASURED_MS - 1 + number * _DAY_MS
    date = date_to_number(datetime.fromtimestamp(open_ms // 1000, UTC).date())
    return BusinessDay(date, open_ms, *(open_ms + hours * HOUR_MS for hours in (6, 7, 8)))


def _build_extensions(crafted: CraftedLedger) -> Bodies:
    keys = tuple(sorted(make_spend_key(secret).public_key.format() for secret in _TEN_SECRETS[:2]))
    rekey = crafted.sign(tx.ReplaceKeys, crafted.root, holder=crafted.root, keys=keys, threshold=2)
    crafted.append_blocks([*islice(_build_calendars(crafted), len(crafted.assets)), rekey])
    day = _build_business_day(0)
    for close_ms, asset in zip(count(day.close_ms + 1), cycle(crafted.assets), strict=False):
        times = dict.fromkeys(("customer_cutoff_ms", "interbank_cutoff_ms", "close_ms"), close_ms)
        fields = {"asset": asset, "date": day.date, "secrets": _TEN_SECRETS[:2]}
        yield crafted.sign(tx.ExtendDay, crafted.root, **fields, **times)


def _build_reorderings(crafted: CraftedLedger) -> Bodies:
    body = _build_queued_payments(crafted, _LATER_MS)[0]
    crafted.append_blocks([body])
    fields = {"payer": crafted.root, "payment_id": body.transaction.id, "payment": body.digest}
    return _repeat_transaction(
        crafted, tx.ManageQueue, action=int(QueueAction.MOVE_TO_FRONT), **fields
    )


def _build_appointments(crafted: CraftedLedger) -> Bodies:
    two_above = tuple(tx.TwoAbove(code, 1) for code in crafted.assets)
    current = None
    for reviewers in crafted.iter_account_groups(bounds.DECIDERS_MAX):
        fields = {
            "deciders": reviewers,
            "two_above": two_above,
            "replaces": setting_digest(current),
        }
        body = crafted.sign(tx.Appoint, crafted.root, **fields)
        origin = crafted.ledger.height + 1, crafted.root, body.transaction.id
        current = AppointmentRecord(1, reviewers, two_above, *origin)
        yield body


def _build_signing_limits(crafted: CraftedLedger, names_keys: bool = False) -> Bodies:
    """Yield changes of the longest list of signing limits, each followed by a debit under it."""
    payer, payee = crafted.accounts[:2]
    secrets = CUSTOMER_SECRET, CUSTOMER_SECRET + 1
    keys = tuple(sorted(make_spend_key(secret).public_key.format() for secret in secrets))
    yield crafted.sign(tx.ReplaceKeys, payer, holder=payer, keys=keys, threshold=2)
    assets = crafted.assets[: bounds.SIGNING_LIMITS_MAX]
    limits = tuple(tx.SigningLimit(asset, 2**40, 2**40) for asset in assets)
    while True:
        yield crafted.sign(tx.SetSigningLimits, payer, limits=limits, secrets=secrets)
        if names_keys:
            yield crafted.sign(tx.SetLimitSigners, payer, keys=keys, secrets=secrets)
        yield crafted.sign(tx.Transfer, payer, creditor=payee, asset=assets[0], amount_minor=1)


def _build_admissions(crafted: CraftedLedger) -> Bodies:
    for bank in count(1_000):
        fields = {"bank": bank, "action": BankAction.ADMIT.value, "name": f"{bank}".ljust(64, "ß")}
        yield crafted.sign(tx.ChangeBank, crafted.root, **fields, **_NEW_KEYS)


def _build_asset_changes(crafted: CraftedLedger) -> Bodies:
    for code in cycle(crafted.assets):
        asset = ASSET.decode(crafted.ledger.state.record(asset_key(code)) or b"")
        terms = {"issuer": asset.issuer, "supply_cap_minor": asset.supply_cap_minor}
        replaces = asset_terms_digest(code, **terms)
        yield crafted.sign(tx.ChangeAsset, crafted.root, asset=code, replaces=replaces, **terms)


_SPARE: Final = {"member": NodeId(2), "spare": NodeId(101), "vote_key": ZERO, "tls_key_hash": ZERO}
_NEW_KEYS: Final = {"keys": _TEN_KEYS, "threshold": 1}

BUILDERS: Final[dict[type[tx.Transaction], tuple[Builder, ...]]] = {
    tx.OpenAccount: (
        lambda c: _repeat_transaction(c, tx.OpenAccount, tier=0, seed=bytes(16), **_NEW_KEYS),
    ),
    tx.Issue: (
        lambda c: _build_for_each_account(
            c, tx.Issue, "creditor", asset=c.assets[0], amount_minor=1
        ),
    ),
    tx.Transfer: (
        build_transfers,
        lambda c: _build_payments(c, tx.Transfer, asset="UNKNOWN"),
        lambda c: _build_payments(c, tx.Transfer, secrets=_TEN_SECRETS),
    ),
    tx.ChangeMembers: (_build_member_changes,),
    tx.ActivateSpare: (lambda c: _repeat_transaction(c, tx.ActivateSpare, **_SPARE),),
    tx.ReplaceKeys: (lambda c: _build_for_each_account(c, tx.ReplaceKeys, "holder", **_NEW_KEYS),),
    tx.Change: (lambda c: _build_changes(c, True), lambda c: _build_changes(c, False)),
    tx.Payment: (lambda c: _build_payments(c, tx.Payment, priority=0, request=ZERO),),
    tx.Decide: (_build_decisions,),
    tx.Attest: (lambda c: _repeat_transaction(c, tx.Attest, subject=6, value=0, basis=ZERO),),
    tx.Appoint: (_build_appointments,),
    tx.ChangePolicy: (_build_limit_sets,),
    tx.LinkCustomer: tuple(partial(_build_links, size=size) for size in (2, 32)),
    tx.Restrict: (lambda c: (_build_restriction(c, holder, 1) for holder in cycle(c.accounts)),),
    tx.Seize: (_build_seizures,),
    tx.Instruction: (
        _build_splits,
        lambda c: (_build_authorization(c, pair, _LATER_MS) for pair in c.iter_account_groups(2)),
    ),
    tx.Resolve: (_build_releases, _build_voids),
    tx.Redeem: (lambda c: _repeat_transaction(c, tx.Redeem, asset=c.assets[0], amount_minor=1),),
    tx.ManageQueue: (_build_reorderings,),
    tx.SetCalendar: (_build_calendars,),
    tx.ExtendDay: (_build_extensions,),
    tx.ReplaceSeed: (
        lambda c: _build_for_each_account(c, tx.ReplaceSeed, "holder", seed=b"s" * 16),
    ),
    tx.SetSigningLimits: (_build_signing_limits,),
    tx.ChangeBank: (_build_admissions,),
    tx.SetLimitSigners: (partial(_build_signing_limits, names_keys=True),),
    tx.UnlinkCustomer: (_build_unlinks,),
    tx.LiftEpochLimit: (lambda c: _repeat_transaction(c, tx.LiftEpochLimit),),
    tx.ChangeAsset: (_build_asset_changes,),
}
"""The builders for each transaction type. `RaiseLevel` is always alone in its block."""
