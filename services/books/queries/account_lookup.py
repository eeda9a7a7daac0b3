"""Lists accounts and reports how much of its AML limits each account has used.

The totals match those of the AML rules (`contracts.aml`). Each entry stores the account's
cumulative outflow, so a 24-hour total is the difference between two rows.
"""

from collections.abc import Iterable, Iterator
from fractions import Fraction
from typing import Final

from sqlalchemy import select

from tallystick.contracts.aml import Window, headroom
from tallystick.contracts.aml.active_limits import rules_of
from tallystick.contracts.aml.rolling_window import BUCKET_MS, BUCKETS, hour_of
from tallystick.contracts.aml.rules.rolling_total import R04
from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX
from tallystick.network.wire.genesis import account_id, chain_of, genesis_hash
from tallystick.network.wire.ids import ParticipantId
from tallystick.services.books.cursor import first_position_in, last_position_in
from tallystick.services.books.queries.active_limits import current_limits
from tallystick.services.books.queries.index_ranges import assets_held, of_bank, removals, settled
from tallystick.services.books.queries.name_lookup import (
    assets,
    bank_name,
    parties,
    require_readable_account,
    tier_at,
)
from tallystick.services.books.queries.periods import height_at
from tallystick.services.books.queries.running_totals import running_totals_at
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.unknown_entries import known_findings
from tallystick.services.books.view_models import KnownAccount, Usage
from tallystick.services.books.visibility import Viewer

ACCOUNTS_MAX: Final = 200
"""Maximum number of accounts per page."""
NOTED_MAX: Final = 1_000
"""Maximum number of payments with findings that are scanned for accounts near a limit."""
NEAR: Final = Fraction(4, 5)
"""Fraction of its limit that an account must have used to count as near the limit."""


def accounts_of(
    look: ReadSnapshot,
    viewer: Viewer,
    participant: int | None = None,
    after: bytes | None = None,
    limit: int = 50,
) -> tuple[KnownAccount, ...]:
    """Return one page of the accounts that the viewer may read, of one bank or of all banks.

    Each bank's root account comes first, followed by its other accounts in opening order. `after`
    is the last account of the previous page.
    """
    limit = max(1, min(limit, ACCOUNTS_MAX))
    if viewer.is_customer:
        found = _known(look, viewer.accounts)
        return tuple(each for each in found if after is None or each.account > after)[:limit]
    numbers = sorted(bank.id for bank in look.genesis.participants)
    banks = [
        bank
        for bank in numbers
        if participant in (None, bank) and (viewer.everything or viewer.bank == bank)
    ]
    serial = 0
    if after is not None:
        (last,) = _known(look, (after,)) or (None,)
        if last is None:
            return ()
        banks, serial = [bank for bank in banks if bank >= last.participant], last.serial + 1
        serial = serial if banks[:1] == [last.participant] else 0
    found = []
    chain = chain_of(genesis_hash(look.genesis))
    for bank in banks:
        # Account ids are derived from the bank and serial number, so no index by bank is needed.
        wanted = range(serial, serial + limit - len(found))
        ids = [account_id(chain, ParticipantId(bank), each) for each in wanted]
        found += sorted(_known(look, ids), key=lambda each: each.serial)
        serial = 0
        if len(found) >= limit:
            break
    return tuple(found)


def _known(look: ReadSnapshot, ids: Iterable[bytes]) -> list[KnownAccount]:
    """Return the accounts among `ids` that exist, sorted by id."""
    columns = look.tables.accounts.c
    rows = look.connection.execute(
        select(columns.account, columns.participant, columns.serial, tier_at(look))
        .where(
            columns.account.in_(list(ids)),
            columns.participant.is_not(None),
            columns.opened <= last_position_in(look.as_of.height),
        )
        .order_by(columns.account)
    )
    return [
        KnownAccount(account, bank, bank_name(look, bank), serial, tier)
        for account, bank, serial, tier in rows
    ]


def usage(look: ReadSnapshot, viewer: Viewer, account: bytes) -> tuple[Usage, ...]:
    """Return the account's limit usage for each asset that it has ever held.

    Returns an empty tuple for a customer's token, because AML data is visible only to the bank.
    """
    number = require_readable_account(look, viewer, account)
    if viewer.is_customer:
        return ()
    held = assets(look, assets_held(look, number))
    found = _usages(look, [(number, asset) for asset in held])
    return tuple(sorted(found, key=lambda each: each.asset.code))


def allowance(look: ReadSnapshot, viewer: Viewer, account: bytes, code: str) -> Usage | None:
    """Return how much of an asset the account may still send, or None if it has never held the
    asset.

    Customers may see this too: both limits are public, and the totals are their own payments.
    """
    number = require_readable_account(look, viewer, account)
    held = assets(look, assets_held(look, number))
    wanted = [(number, asset) for asset, found in held.items() if found.code == code]
    return next(_usages(look, wanted), None)


def near_limits(look: ReadSnapshot, viewer: Viewer, limit: int = 20) -> tuple[Usage, ...]:
    """Return the accounts that have used at least 80% of their 24-hour limit, highest usage first.

    Candidates come from the newest `NOTED_MAX` payments with AML findings.
    """
    if viewer.is_customer or viewer.sees_nothing:
        return ()
    found = list(_usages(look, _near_limit_candidates(look, viewer, 2 * limit)))
    near = [each for each in found if _share(each.used_minor, each.limit_minor) >= NEAR]
    near.sort(key=lambda each: _share(each.used_minor, each.limit_minor), reverse=True)
    return tuple(near[:limit])


def _near_limit_candidates(look: ReadSnapshot, viewer: Viewer, limit: int) -> list[tuple[int, int]]:
    """Return (account, asset) for payers that were near a limit in the last 24 hours, nearest
    first.
    """
    payments = look.tables.payments.c
    newest = (
        select(payments.position, payments.payer, payments.asset, payments.findings)
        .where(
            payments.findings.is_not(None),
            payments.position.between(_window_start(look), last_position_in(look.as_of.height)),
        )
        .order_by(payments.position.desc())
        .limit(NOTED_MAX)
        .subquery()
    )
    statement = select(newest.c.payer, newest.c.asset, newest.c.findings)
    if not viewer.everything:
        statement = statement.where(of_bank(look, newest.c.payer, viewer.bank or 0))
    nearest: dict[tuple[int, int], Fraction] = {}
    for payer, asset, findings in look.connection.execute(statement):
        for finding in known_findings(findings):
            if finding.rule == R04:
                share = _share(finding.observed_minor, finding.threshold_minor)
                nearest[payer, asset] = max(share, nearest.get((payer, asset), share))
    return sorted(nearest, key=lambda pair: nearest[pair], reverse=True)[:limit]


def _usages(look: ReadSnapshot, pairs: Iterable[tuple[int, int]]) -> Iterator[Usage]:
    """Yield the limit usage of each (account, asset) pair, as it would apply to the next
    payment.
    """
    pairs = list(pairs)
    people, codes = (
        parties(look, {each for each, _ in pairs}),
        assets(look, {each for _, each in pairs}),
    )
    rules = rules_of(current_limits(look))
    time_ms, since = look.as_of.time_ms, _window_start(look)
    tiers = _tiers(look, people)
    for account, asset in pairs:
        now = running_totals_at(look, account, asset, last_position_in(look.as_of.height))
        sent_minor = now.sent_since(running_totals_at(look, account, asset, since - 1))
        sent_minor -= _uncounted_total(look, account, asset, since)
        window = Window(hour_of(time_ms), min(sent_minor, AMOUNT_MINOR_MAX), 0)
        left = headroom(rules, tiers[account], window, codes[asset].code, time_ms)
        yield Usage(
            people[account],
            codes[asset],
            left.sent_minor,
            left.limit_minor,
            left.cap_minor,
            left.headroom_minor,
        )


def _uncounted_total(look: ReadSnapshot, account: int, asset: int, since: int) -> int:
    """Return by how much an account's debits since position `since` exceed what rule R04 counts.

    Review holds, seizures and redemptions never count. A queued payment counts when it enters the
    queue, but is debited when it settles.
    """
    waits, payments = look.tables.waits.c, look.tables.payments.c
    end = last_position_in(look.as_of.height)
    own = select(waits.amount_minor).where(waits.payer == account, waits.asset == asset)
    begun, is_queued = waits.position.between(since, end), waits.state == int(PendingState.QUEUED)
    funded = select(payments.position).where(payments.position == waits.ended, settled(look))
    removed = select(payments.amount_minor).where(
        removals(look),
        payments.position.between(since, end),
        payments.payer == account,
        payments.asset == asset,
        settled(look),
    )
    parts = (
        (1, own.where(begun, waits.state == int(PendingState.REVIEW))),
        (1, removed),
        (1, own.where(is_queued, waits.ended.between(since, end), funded.exists())),
        (-1, own.where(is_queued, begun)),
    )
    return sum(sign * sum(look.connection.scalars(amounts)) for sign, amounts in parts)


def _tiers(look: ReadSnapshot, numbers: Iterable[int]) -> dict[int, int]:
    columns = look.tables.accounts.c
    rows = look.connection.execute(
        select(columns.number, tier_at(look)).where(columns.number.in_(list(numbers)))
    )
    return {number: tier or 0 for number, tier in rows}


def _window_start(look: ReadSnapshot) -> int:
    """Return the first position in the rolling 24-hour window."""
    begin_ms = (hour_of(look.as_of.time_ms) - BUCKETS + 1) * BUCKET_MS
    return first_position_in(height_at(look, begin_ms - 1) + 1)


def _share(used_minor: int, limit_minor: int | None) -> Fraction:
    return Fraction(used_minor, limit_minor) if limit_minor else Fraction(0)
