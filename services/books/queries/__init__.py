"""Queries of the books service, shared by the HTTP API, the event streams and the web pages.

Each query is a plain function whose first argument is a read snapshot (`Look`).
"""

from tallystick.services.books.queries.account_balances import (
    HeldAccount,
    WantedAccounts,
    held_accounts,
)
from tallystick.services.books.queries.account_history import balances, history
from tallystick.services.books.queries.account_lookup import (
    accounts_of,
    allowance,
    near_limits,
    usage,
)
from tallystick.services.books.queries.active_limits import asset_codes, limits_now
from tallystick.services.books.queries.bank_positions import positions, supplies
from tallystick.services.books.queries.bank_totals import flows, refusals, throughput
from tallystick.services.books.queries.filters import LIMIT_MAX, Wanted
from tallystick.services.books.queries.governance_changes import WantedChanges, decisions, roles_now
from tallystick.services.books.queries.network_status import alarms, members
from tallystick.services.books.queries.payments import entries, payment, payments, touched
from tallystick.services.books.queries.periods import Period, between, height_at, period_of
from tallystick.services.books.queries.point_in_time import as_of
from tallystick.services.books.queries.statements import curve, statement

__all__ = [
    "LIMIT_MAX",
    "HeldAccount",
    "Period",
    "Wanted",
    "WantedAccounts",
    "WantedChanges",
    "accounts_of",
    "alarms",
    "allowance",
    "as_of",
    "asset_codes",
    "balances",
    "between",
    "curve",
    "decisions",
    "entries",
    "flows",
    "height_at",
    "held_accounts",
    "history",
    "limits_now",
    "members",
    "near_limits",
    "payment",
    "payments",
    "period_of",
    "positions",
    "refusals",
    "roles_now",
    "statement",
    "supplies",
    "throughput",
    "touched",
    "usage",
]
