"""Lists accounts and reports how much of its AML limits each account has used.

The totals match those of the AML rules (`contracts.aml`). Each entry stores the account's
cumulative outflow, so a 24-hour total is the difference between two rows.
"""

from collections.abc import Iterable, Iterator
from fractions import Fraction
from typing import Final

from sqlalchemy import func, select

from tallystick.contracts.aml.active_limits import group_limits
from tallystick.contracts.aml.headroom import compute_headroom
from tallystick.contracts.aml.rolling_window import BUCKET_MS, BUCKETS, Window, hours_since_epoch
from tallystick.contracts.aml.rules.rolling_total import R04
from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX
from tallystick.network.wire.genesis import account_id, chain_of, genesis_hash
from tallystick.network.wire.ids import ParticipantId
from tallystick.services.database.queries.active_limits import get_current_limits
from tallystick.services.database.queries.index_ranges import (
    bank_condition,
    list_assets_with_entries,
    seizure_or_redemption_condition,
    settled_condition,
)
from tallystick.services.database.queries.name_lookup import (
    assets_by_number,
    bank_name,
    parties_by_number,
    require_readable_account,
    tier_expression,
)
from tallystick.services.database.queries.periods import find_first_position_from
from tallystick.services.database.queries.protocol_upgrades import find_upgrade_position
from tallystick.services.database.queries.running_totals import fetch_running_totals
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.unknown_entries import decode_known_findings
from tallystick.services.database.view_models import IndexedAccount, Usage
from tallystick.services.database.visibility import Viewer

ACCOUNTS_MAX: Final = 200
"""Maximum number of accounts per page."""
FINDINGS_SCANNED_MAX: Final = 1_000
"""Maximum number of payments with findings that are scanned for accounts near a limit."""
NEAR_LIMIT_SHARE: Final = Fraction(4, 5)
"""Fraction of its limit that an account must have used to count as near the limit."""


def list_accounts(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    participant: int | None = None,
    after: bytes | None = None,
    limit: int = 50,
) -> tuple[IndexedAccount, ...]:
    """Return one page of the accounts that the viewer may read, of one bank or of all banks.

    Each bank's root account comes first, followed by its other accounts in opening order. `after`
    is the last account of the previous page.
    """
    limit = max(1, min(limit, ACCOUNTS_MAX))
    if viewer.is_customer:
        accounts = load_accounts(snapshot, viewer.accounts)
        if after is not None:
            accounts = [account for account in accounts if account.account > after]
        return tuple(accounts[:limit])
    bank_ids = sorted(bank.id for bank in snapshot.banks)
    banks = [
        bank
        for bank in bank_ids
        if participant in (None, bank) and (viewer.everything or viewer.bank == bank)
    ]
    first_serial = 0
    if after is not None:
        cursor_matches = load_accounts(snapshot, (after,))
        if not cursor_matches:
            return ()
        cursor_account = cursor_matches[0]
        banks = [bank for bank in banks if bank >= cursor_account.participant]
        if banks and banks[0] == cursor_account.participant:
            first_serial = cursor_account.serial + 1
    accounts = []
    chain = chain_of(genesis_hash(snapshot.genesis))
    for bank in banks:
        # Account ids are derived from the bank and serial number, so no index by bank is needed.
        serials = range(first_serial, first_serial + limit - len(accounts))
        account_ids = [
            account_id(chain, ParticipantId(bank), account_serial) for account_serial in serials
        ]
        accounts += sorted(load_accounts(snapshot, account_ids), key=lambda account: account.serial)
        first_serial = 0
        if len(accounts) >= limit:
            break
    return tuple(accounts)


def load_accounts(snapshot: ReadSnapshot, account_ids: Iterable[bytes]) -> list[IndexedAccount]:
    """Return the accounts among `account_ids` that exist, sorted by id."""
    columns = snapshot.tables.accounts.c
    rows = snapshot.connection.execute(
        select(columns.account, columns.participant, columns.serial, tier_expression(snapshot))
        .where(
            columns.account.in_(list(account_ids)),
            columns.participant.is_not(None),
            columns.opened <= snapshot.last_position,
        )
        .order_by(columns.account)
    )
    return [
        IndexedAccount(account, bank, bank_name(snapshot, bank), serial, tier)
        for account, bank, serial, tier in rows
    ]


def get_limit_usage(snapshot: ReadSnapshot, viewer: Viewer, account: bytes) -> tuple[Usage, ...]:
    """Return the account's limit usage for each asset that it has ever held.

    Returns an empty tuple for a customer's token, because AML data is visible only to the bank.
    """
    account_number = require_readable_account(snapshot, viewer, account)
    if viewer.is_customer:
        return ()
    held_assets = assets_by_number(snapshot, list_assets_with_entries(snapshot, account_number))
    usages = _iter_limit_usages(snapshot, [(account_number, asset) for asset in held_assets])
    return tuple(sorted(usages, key=lambda entry: entry.asset.code))


def get_allowance(
    snapshot: ReadSnapshot, viewer: Viewer, account: bytes, code: str
) -> Usage | None:
    """Return how much of an asset the account may still send, or None if it has never held the
    asset.

    Customers may see this too: both limits are public, and the totals are their own payments.
    """
    account_number = require_readable_account(snapshot, viewer, account)
    held_assets = assets_by_number(snapshot, list_assets_with_entries(snapshot, account_number))
    pairs = [
        (account_number, asset)
        for asset, held_asset in held_assets.items()
        if held_asset.code == code
    ]
    return next(_iter_limit_usages(snapshot, pairs), None)


def find_accounts_near_limit(
    snapshot: ReadSnapshot, viewer: Viewer, limit: int = 20
) -> tuple[Usage, ...]:
    """Return the accounts that have used at least 80% of their 24-hour limit, highest usage first.

    Candidates come from the viewer's newest `FINDINGS_SCANNED_MAX` payments with AML findings.
    """
    if viewer.is_customer or viewer.has_no_account_access:
        return ()

    def used_share(usage: Usage) -> Fraction:
        return _used_fraction_of_limit(usage.used_minor, usage.limit_minor)

    candidates = _find_near_limit_candidates(snapshot, viewer, 2 * limit)
    usages = _iter_limit_usages(snapshot, candidates)
    near_limit = [usage for usage in usages if used_share(usage) >= NEAR_LIMIT_SHARE]
    near_limit.sort(key=used_share, reverse=True)
    return tuple(near_limit[:limit])


def _find_near_limit_candidates(
    snapshot: ReadSnapshot, viewer: Viewer, limit: int
) -> list[tuple[int, int]]:
    """Return (account, asset) for payers that were near a limit in the last 24 hours, nearest
    first.
    """
    payments = snapshot.tables.payments.c
    statement = (
        select(payments.payer, payments.asset, payments.findings)
        .where(
            payments.findings.is_not(None),
            payments.position.between(_find_window_start(snapshot), snapshot.last_position),
        )
        .order_by(payments.position.desc())
        .limit(FINDINGS_SCANNED_MAX)
    )
    if not viewer.everything:
        statement = statement.where(bank_condition(snapshot, payments.payer, viewer.bank or 0))
    highest_shares: dict[tuple[int, int], Fraction] = {}
    for payer, asset, findings in snapshot.connection.execute(statement):
        for finding in decode_known_findings(findings):
            if finding.rule == R04:
                share = _used_fraction_of_limit(finding.observed_minor, finding.threshold_minor)
                highest_shares[payer, asset] = max(share, highest_shares.get((payer, asset), share))
    return sorted(highest_shares, key=lambda pair: highest_shares[pair], reverse=True)[:limit]


def _iter_limit_usages(snapshot: ReadSnapshot, pairs: Iterable[tuple[int, int]]) -> Iterator[Usage]:
    """Yield the limit usage of each (account, asset) pair, as it would apply to the next
    payment.
    """
    pairs = list(pairs)
    parties = parties_by_number(snapshot, {party_number for party_number, _ in pairs})
    assets = assets_by_number(snapshot, {asset_number for _, asset_number in pairs})
    rules = group_limits(get_current_limits(snapshot))
    time_ms = snapshot.as_of.time_ms
    window_start = _find_window_start(snapshot)
    tiers = _load_tiers(snapshot, parties)
    for account, asset in pairs:
        before = fetch_running_totals(snapshot, account, asset, window_start - 1)
        after = fetch_running_totals(snapshot, account, asset, snapshot.last_position)
        sent_minor = after.out_minor - before.out_minor
        sent_minor -= _sum_uncounted_debits(snapshot, account, asset, window_start)
        sent_minor -= _sum_released_usage(snapshot, account, asset, window_start)
        window = Window(hours_since_epoch(time_ms), min(sent_minor, AMOUNT_MINOR_MAX), 0)
        headroom = compute_headroom(rules, tiers[account], window, assets[asset].code, time_ms)
        yield Usage(
            parties[account],
            assets[asset],
            headroom.sent_minor,
            headroom.limit_minor,
            headroom.cap_minor,
            headroom.headroom_minor,
        )


def _sum_uncounted_debits(snapshot: ReadSnapshot, account: int, asset: int, since: int) -> int:
    """Return by how much an account's debits since position `since` exceed what rule R04 counts.

    Seizures and redemptions never count. A queued payment counts when it enters the queue, but is
    debited when it settles. A review hold counts only from level 8, if it was within the basic
    limits and has not returned its funds.
    """
    waits = snapshot.tables.waits.c
    payments = snapshot.tables.payments.c
    end = snapshot.last_position
    pending_amounts = select(waits.amount_minor).where(waits.payer == account, waits.asset == asset)
    began_in_window = waits.position.between(since, end)
    is_queued = waits.state == int(PendingState.QUEUED)
    funded_payment = select(payments.position).where(
        payments.position == waits.ended, settled_condition(snapshot)
    )
    removed_amounts = select(payments.amount_minor).where(
        seizure_or_redemption_condition(snapshot),
        payments.position.between(since, end),
        payments.payer == account,
        payments.asset == asset,
        settled_condition(snapshot),
    )
    held_amounts = pending_amounts.where(began_in_window, waits.state == int(PendingState.REVIEW))
    upgrade = find_upgrade_position(
        snapshot.connection, snapshot.tables, lambda level: level.guards_pending
    )
    if upgrade is not None:
        is_spent = waits.ended.is_(None) | (waits.ended > end) | funded_payment.exists()
        held_amounts = held_amounts.where(
            ~(waits.is_within_limits & (waits.position > upgrade) & is_spent)
        )
    dequeued_amounts = pending_amounts.where(
        is_queued, waits.ended.between(since, end), funded_payment.exists()
    )
    queued_amounts = pending_amounts.where(is_queued, began_in_window)
    held_minor = sum(snapshot.connection.scalars(held_amounts))
    removed_minor = sum(snapshot.connection.scalars(removed_amounts))
    dequeued_minor = sum(snapshot.connection.scalars(dequeued_amounts))
    queued_minor = sum(snapshot.connection.scalars(queued_amounts))
    return int(held_minor + removed_minor + dequeued_minor - queued_minor)


def _sum_released_usage(snapshot: ReadSnapshot, account: int, asset: int, since: int) -> int:
    """Return what an account's authorizations, deals and queued payments since position `since`
    left unpaid when they ended. Rule R04 releases it if the payment began at level 7 or later.
    """
    upgrade = find_upgrade_position(
        snapshot.connection, snapshot.tables, lambda level: level.releases_limits
    )
    if upgrade is None:
        return 0
    waits = snapshot.tables.waits.c
    payments = snapshot.tables.payments.c
    paid_amount = select(payments.amount_minor).where(
        payments.position == waits.ended, payments.leg == waits.leg, settled_condition(snapshot)
    )
    unpaid_amount = waits.amount_minor - func.coalesce(paid_amount.scalar_subquery(), 0)
    window = max(since, upgrade), snapshot.last_position
    unpaid_amounts = select(unpaid_amount).where(
        waits.payer == account,
        waits.asset == asset,
        waits.state != int(PendingState.REVIEW),
        waits.position.between(*window),
        waits.ended.between(*window),
    )
    return int(sum(snapshot.connection.scalars(unpaid_amounts)))


def _load_tiers(snapshot: ReadSnapshot, numbers: Iterable[int]) -> dict[int, int]:
    columns = snapshot.tables.accounts.c
    rows = snapshot.connection.execute(
        select(columns.number, tier_expression(snapshot)).where(columns.number.in_(list(numbers)))
    )
    return {number: tier or 0 for number, tier in rows}


def _find_window_start(snapshot: ReadSnapshot) -> int:
    """Return the first position in the rolling 24-hour window."""
    begin_ms = (hours_since_epoch(snapshot.as_of.time_ms) - BUCKETS + 1) * BUCKET_MS
    return find_first_position_from(snapshot, begin_ms)


def _used_fraction_of_limit(used_minor: int, limit_minor: int | None) -> Fraction:
    return Fraction(used_minor, limit_minor) if limit_minor else Fraction(0)
