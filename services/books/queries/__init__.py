"""Queries of the books service, shared by the HTTP API, the event streams and the web pages.

Each query is a plain function whose first argument is a read snapshot (`ReadSnapshot`).
"""

from tallystick.services.books.queries.account_balances import (
    AccountQuery,
    AccountWithBalances,
    list_accounts_with_balances,
)
from tallystick.services.books.queries.account_history import history, read_balances
from tallystick.services.books.queries.account_lookup import (
    find_accounts_near_limit,
    get_allowance,
    get_limit_usage,
    list_accounts,
)
from tallystick.services.books.queries.active_limits import get_current_limits, list_asset_codes
from tallystick.services.books.queries.bank_positions import (
    list_asset_supplies,
    list_bank_positions,
)
from tallystick.services.books.queries.bank_totals import (
    count_rejections,
    list_bank_flows,
    list_throughput,
)
from tallystick.services.books.queries.filters import LIMIT_MAX, PaymentQuery
from tallystick.services.books.queries.governance_changes import (
    ChangeQuery,
    get_current_roles,
    list_governance_changes,
)
from tallystick.services.books.queries.network_status import (
    list_open_alerts,
    list_validator_statuses,
)
from tallystick.services.books.queries.payments import (
    find_affected_accounts,
    get_payment,
    list_entries,
    list_payments,
)
from tallystick.services.books.queries.periods import (
    Period,
    find_height_at,
    parse_named_period,
    resolve_period,
)
from tallystick.services.books.queries.point_in_time import snapshot_as_of
from tallystick.services.books.queries.statements import fetch_balance_curve, fetch_statement_totals

__all__ = [
    "LIMIT_MAX",
    "AccountQuery",
    "AccountWithBalances",
    "ChangeQuery",
    "PaymentQuery",
    "Period",
    "count_rejections",
    "fetch_balance_curve",
    "fetch_statement_totals",
    "find_accounts_near_limit",
    "find_affected_accounts",
    "find_height_at",
    "get_allowance",
    "get_current_limits",
    "get_current_roles",
    "get_limit_usage",
    "get_payment",
    "history",
    "list_accounts",
    "list_accounts_with_balances",
    "list_asset_codes",
    "list_asset_supplies",
    "list_bank_flows",
    "list_bank_positions",
    "list_entries",
    "list_governance_changes",
    "list_open_alerts",
    "list_payments",
    "list_throughput",
    "list_validator_statuses",
    "parse_named_period",
    "read_balances",
    "resolve_period",
    "snapshot_as_of",
]
