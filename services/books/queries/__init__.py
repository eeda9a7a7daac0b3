"""Queries of the books service, shared by the HTTP API, the event streams and the web pages.

Each query is a plain function whose first argument is a read snapshot (`ReadSnapshot`).
"""

from tallystick.services.books.queries.account_balances import (
    AccountQuery,
    AccountWithBalances,
    accounts_with_balances,
)
from tallystick.services.books.queries.account_history import balances, history
from tallystick.services.books.queries.account_lookup import (
    accounts_of,
    allowance,
    near_limits,
    usage,
)
from tallystick.services.books.queries.active_limits import asset_codes, current_limits
from tallystick.services.books.queries.bank_positions import positions, supplies
from tallystick.services.books.queries.bank_totals import flows, rejection_counts, throughput
from tallystick.services.books.queries.filters import LIMIT_MAX, PaymentQuery
from tallystick.services.books.queries.governance_changes import (
    ChangeQuery,
    current_roles,
    governance_changes_page,
)
from tallystick.services.books.queries.network_status import alarms, members
from tallystick.services.books.queries.payments import affected_accounts, entries, payment, payments
from tallystick.services.books.queries.periods import Period, height_at, period_between, period_of
from tallystick.services.books.queries.point_in_time import as_of
from tallystick.services.books.queries.statements import curve, statement

__all__ = [
    "LIMIT_MAX",
    "AccountQuery",
    "AccountWithBalances",
    "ChangeQuery",
    "PaymentQuery",
    "Period",
    "accounts_of",
    "accounts_with_balances",
    "affected_accounts",
    "alarms",
    "allowance",
    "as_of",
    "asset_codes",
    "balances",
    "current_limits",
    "current_roles",
    "curve",
    "entries",
    "flows",
    "governance_changes_page",
    "height_at",
    "history",
    "members",
    "near_limits",
    "payment",
    "payments",
    "period_between",
    "period_of",
    "positions",
    "rejection_counts",
    "statement",
    "supplies",
    "throughput",
    "usage",
]
