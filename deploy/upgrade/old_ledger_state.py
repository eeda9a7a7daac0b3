"""Finds what an older protocol level or release left on the ledger that no upgrade corrects."""

from collections.abc import Awaitable, Callable
from typing import Final

from sqlalchemy import func, select

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import ParticipantId
from tallystick.services.database.queries.business_dates import (
    find_assets_with_calendar,
    load_current_calendar,
)
from tallystick.services.database.queries.protocol_upgrades import find_upgrade_position
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import WalletError
from tallystick.wallet.procedures.limit_rules import render_avoidable_rules_fix

_PUBLIC_SEED: Final = (
    "the root account's seed is public",
    "Other banks can work out its balances until you run `tallystick account replace-seed`.",
)
_AVOIDABLE_RULES: Final = (
    "a plain transfer avoids some of the network's AML rules",
    "`tallystick controls gaps` prints the change that the governor must apply.",
)
_RECOVERED_KEYS: Final = (
    "the bank's root keys have been recovered",
    "Below level 8, that kept every role. Remove unknown ones with `tallystick bank recovery revoke`.",
)
_OLD_HOLDS: Final = (
    "payments have been held since before level 8",
    "Clearing a sanctions hit does not settle such a payment, so reviewers must also release it.",
)
_OPEN_ENDED_CALENDAR: Final = (
    "an asset will settle around the clock when its calendar runs out",
    "Once every bank has upgraded, its issuer must renew it with `tallystick calendar set`.",
)


async def describe_old_ledger_state(wallet: Wallet, books: Books, bank: ParticipantId) -> list[str]:
    """Return one paragraph for each condition that holds, or that cannot be ruled out."""

    async def has_recovered_keys() -> bool:
        return (await wallet.bank_standing(bank)).recovered_ms is not None

    checks: dict[tuple[str, str], Callable[[], Awaitable[object]]] = {
        _PUBLIC_SEED: lambda: wallet.has_public_seed(wallet.terms.root_account(bank)),
        _AVOIDABLE_RULES: lambda: render_avoidable_rules_fix(wallet),
        _RECOVERED_KEYS: has_recovered_keys,
        _OLD_HOLDS: lambda: books.run_query(_count_old_holds, bank),
        _OPEN_ENDED_CALENDAR: lambda: books.run_query(_has_open_ended_calendar),
    }
    paragraphs = []
    for (condition, remedy), check in checks.items():
        try:
            if await check():
                paragraphs.append(f"{condition[0].upper()}{condition[1:]}. {remedy}")
        except (WalletError, Refused) as error:
            cause = (error.detail if isinstance(error, Refused) else error.message).rstrip(".")
            paragraphs.append(f"It is unknown whether {condition} ({cause}). If so: {remedy}")
    return paragraphs


def _has_open_ended_calendar(snapshot: ReadSnapshot) -> bool:
    assets = find_assets_with_calendar(snapshot)
    calendars = (load_current_calendar(snapshot, asset) for asset in assets)
    return any(
        snapshot.as_of.time_ms < calendar.until_ms and not calendar.ends_closed
        for calendar in calendars
    )


def _count_old_holds(snapshot: ReadSnapshot, bank: ParticipantId) -> int:
    connection, tables = snapshot.connection, snapshot.tables
    waits, payers = tables.waits, tables.accounts
    query = (
        select(func.count())
        .join_from(waits, payers, payers.c.number == waits.c.payer)
        .where(waits.c.ended.is_(None), payers.c.participant == bank)
    )
    upgrade = find_upgrade_position(connection, tables, lambda level: level.guards_pending)
    if upgrade is not None:
        query = query.where(waits.c.position < upgrade)
    return connection.execute(query).scalar_one()
