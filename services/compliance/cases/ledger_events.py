"""Lists what the ledger has recorded about a case, and who signed it.

The ledger knows the signers, however a decision was submitted. The history has the reasons.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Any, Final

from sqlalchemy import Row, select

from tallystick.common.errors import InvariantError
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Restrict, Seize
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND, decode
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.compliance.cases.views import LedgerEvent, LedgerEventKind, Signer
from tallystick.services.compliance.holds import load_holds
from tallystick.services.database.blocks.receipts import build_receipt_at
from tallystick.services.database.cursor import decode_position
from tallystick.services.database.queries.bank_accounts import list_pooled_accounts
from tallystick.services.database.queries.name_lookup import load_assets_by_code
from tallystick.services.database.queries.payee_names import load_account_names
from tallystick.services.database.queries.periods import find_first_position_from, get_block_time_ms
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.controls import reference_end
from tallystick.services.database.view_models import Asset
from tallystick.services.database.visibility import Officer
from tallystick.services.sql.batches import batched

ACCOUNT_CHANGES_MAX: Final = 200
"""Maximum number of changes to the customer's other restrictions. The newest are listed."""
_HOLD_ENDINGS: Final = {
    RejectReason.DENIED: LedgerEventKind.HOLD_DENIED,
    RejectReason.CANCELLED: LedgerEventKind.HOLD_CANCELLED,
}


def list_ledger_events(
    snapshot: ReadSnapshot,
    officer: Officer,
    *,
    references: Collection[bytes],
    holds: Collection[bytes],
    accounts: Collection[bytes],
    from_ms: int,
) -> tuple[LedgerEvent, ...]:
    """Return a case's events, oldest first.

    Args:
        references: Those of the restrictions that the case's hits cause.
        holds: The digests of its held payments.
        accounts: The customer's accounts, whose other restrictions are listed since `from_ms`.
    """
    events = [
        *_iter_hit_events(snapshot, officer.bank, references),
        *_iter_account_events(snapshot, officer.bank, accounts, references, from_ms),
        *_iter_hold_events(snapshot, officer, holds),
    ]
    signers = {signer.account for event in events for signer in event.signers}
    names = load_account_names(snapshot, officer.viewer, signers) if signers else {}
    named = {account: Signer(account, names.get(account, "")) for account in signers}
    return tuple(
        replace(event, signers=tuple(named[signer.account] for signer in event.signers))
        for event in sorted(events, key=lambda event: event.place.position)
    )


def _iter_hit_events(
    snapshot: ReadSnapshot, bank: int, references: Collection[bytes]
) -> Iterator[LedgerEvent]:
    table = snapshot.tables.controls.restrictions
    query = select(table).filter_by(by_authority=False).where(table.c.bank + 0 == bank)
    rows = [
        row
        for batch in batched(references)
        for row in snapshot.connection.execute(
            query.where(
                reference_end(table).in_([reference[-8:] for reference in batch]),
                table.c.reference.in_(batch),
            )
        )
    ]
    assets = load_assets_by_code(snapshot, (row.asset for row in rows))
    amounts_by_restriction: dict[tuple[bytes, bytes], dict[str, int]] = {}
    for row in sorted(rows, key=lambda row: (row.position, row.step)):
        blocked = amounts_by_restriction.setdefault((row.subject, row.reference), {})
        if not row.asset and not blocked:
            event = _describe_flags(snapshot, row)
        elif row.kind == NUMBER_BY_KIND[Seize]:
            event, code = _describe_seizure(snapshot, row)
            blocked[code] = row.amount_minor
            if not row.amount_minor:
                del blocked[code]
        elif row.asset:
            blocked[row.asset] = row.amount_minor
            continue
        else:
            code = next(iter(blocked))  # A release writes one row for each asset.
            amount = assets.get(code), blocked.pop(code)
            event = _build_event(snapshot, row, LedgerEventKind.RELEASED, [row.actor], *amount)
        yield replace(event, is_for_hit=True)


def _iter_account_events(
    snapshot: ReadSnapshot,
    bank: int,
    accounts: Collection[bytes],
    references: Collection[bytes],
    from_ms: int,
) -> Iterator[LedgerEvent]:
    """Yield the seizures and changed flags that no hit of the case caused."""
    if not (accounts := set(accounts) - list_pooled_accounts(snapshot, bank)):
        return
    table, links = snapshot.tables.controls.restrictions, snapshot.tables.controls.customers.c
    customers = select(links.customer).where(links.account.in_(accounts))
    query = select(table).where(
        table.c.subject.in_({*accounts, *snapshot.connection.scalars(customers)}),
        table.c.bank + 0 == bank,
        table.c.kind.in_([NUMBER_BY_KIND[Restrict], NUMBER_BY_KIND[Seize]]),
        table.c.position >= find_first_position_from(snapshot, from_ms),
    )
    query = query.order_by(table.c.position.desc()).limit(ACCOUNT_CHANGES_MAX)
    for row in snapshot.connection.execute(query).all():
        if row.reference in references and not row.by_authority:
            continue
        if row.kind == NUMBER_BY_KIND[Seize]:
            yield _describe_seizure(snapshot, row)[0]
        elif (row.flags ^ row.flags_before) & ~int(RestrictionFlag.BLOCK_AMOUNT):
            yield _describe_flags(snapshot, row)


def _iter_hold_events(
    snapshot: ReadSnapshot, officer: Officer, digests: Collection[bytes]
) -> Iterator[LedgerEvent]:
    """Yield the reviewers' decisions. Only the last one can have denied or cancelled a payment."""
    for hold in load_holds(snapshot, officer.viewer, digests):
        reason, asset = hold.ended and hold.ended.reason, hold.payment.asset
        legs = (leg for leg in hold.legs or [hold.payment] if leg.asset == asset)
        amount_minor = sum(leg.asked_minor or 0 for leg in legs)
        for decision in hold.decisions:
            kind = LedgerEventKind.HOLD_APPROVED
            if reason and decision is hold.decisions[-1]:
                kind = _HOLD_ENDINGS.get(reason, kind)
            signers = (Signer(decision.officer.account, ""),)
            yield LedgerEvent(kind, decision.time_ms, decision.place, asset, amount_minor, signers)


def _describe_flags(snapshot: ReadSnapshot, row: Row[Any]) -> LedgerEvent:
    is_added = row.flags & ~row.flags_before or (row.flags and row.flags == row.flags_before)
    if (row.flags ^ row.flags_before or row.flags) & RestrictionFlag.NO_DEBITS:
        kind = LedgerEventKind.FROZEN if is_added else LedgerEventKind.UNFROZEN
    else:
        kind = LedgerEventKind.RESTRICTED if is_added else LedgerEventKind.UNRESTRICTED
    return _build_event(snapshot, row, kind, [row.actor])


def _describe_seizure(snapshot: ReadSnapshot, row: Row[Any]) -> tuple[LedgerEvent, str]:
    """Return the event and the code of its asset. Only the transaction names the cosigner."""
    receipt = build_receipt_at(snapshot.connection, decode_position(row.position))
    seizure = decode(receipt.transaction)
    if not isinstance(seizure, Seize):
        raise InvariantError("a seizure's position holds another transaction")
    asset = load_assets_by_code(snapshot, [seizure.asset]).get(seizure.asset)
    signers = [account for account in (seizure.cosigner, seizure.account) if any(account)]
    kind = LedgerEventKind.SEIZED
    return _build_event(snapshot, row, kind, signers, asset, seizure.amount_minor), seizure.asset


def _build_event(
    snapshot: ReadSnapshot,
    row: Row[Any],
    kind: LedgerEventKind,
    signers: Sequence[bytes],
    asset: Asset | None = None,
    amount_minor: int = 0,
) -> LedgerEvent:
    place = decode_position(row.position)
    time_ms = get_block_time_ms(snapshot, place.height)
    unnamed = tuple(Signer(account, "") for account in signers if account)
    return LedgerEvent(kind, time_ms, place, asset, amount_minor, unnamed)
