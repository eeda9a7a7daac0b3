"""Maps the internal numbers used in the tables to accounts and assets, and back."""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Final

from sqlalchemy import ColumnElement, Select, Table, bindparam, func, select

from tallystick.network.wire.errors import Refused, bad_request_error
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.shard_access import require_bank
from tallystick.services.database.view_models import AsOf, Asset, Party
from tallystick.services.database.visibility import Viewer
from tallystick.services.sql.statements import read_rows

UNKNOWN_ACCOUNT_NUMBER: Final = -1
"""Internal number for an account that is not in the tables."""


class UnknownAccount(Refused):
    """Raised when an account does not exist as of the last indexed block (`as_of`).

    A later block may still open the account, and the caller may then own it.
    """

    def __init__(self, reason: RejectReason, detail: str, as_of: AsOf) -> None:
        super().__init__(reason, detail)
        self.as_of = as_of


def bank_name(snapshot: ReadSnapshot, participant: int | None) -> str:
    """Return the bank's name, or an empty string if `participant` is None."""
    return "" if participant is None else snapshot.banks.name_of(participant)


def parties_by_number(snapshot: ReadSnapshot, numbers: Iterable[int | None]) -> Mapping[int, Party]:
    """Return the account and bank for each internal account number, skipping None."""
    columns = "number", "account", "participant"
    rows = read_rows(snapshot.connection, snapshot.tables.accounts, columns, set(numbers) - {None})
    return {
        number: Party(account, participant, bank_name(snapshot, participant))
        for number, account, participant in rows
    }


def load_parties_by_account(
    snapshot: ReadSnapshot, account_ids: Iterable[bytes]
) -> Mapping[bytes, Party]:
    """Return the account and bank for each account id that is in the tables."""
    columns = "account", "participant"
    rows = read_rows(snapshot.connection, snapshot.tables.accounts, columns, set(account_ids))
    return {account: Party(account, bank, bank_name(snapshot, bank)) for account, bank in rows}


def assets_by_number(snapshot: ReadSnapshot, numbers: Iterable[int | None]) -> Mapping[int, Asset]:
    """Return the asset for each internal asset number, skipping None."""
    columns = "number", "code", "exponent"
    rows = read_rows(snapshot.connection, snapshot.tables.assets, columns, set(numbers) - {None})
    return {number: Asset(code, exponent or 0) for number, code, exponent in rows}


def load_assets_by_code(snapshot: ReadSnapshot, codes: Iterable[str]) -> Mapping[str, Asset]:
    """Return the asset for each code that is in the tables."""
    rows = read_rows(snapshot.connection, snapshot.tables.assets, ("code", "exponent"), set(codes))
    return {code: Asset(code, exponent or 0) for code, exponent in rows}


def lookup_account_number(snapshot: ReadSnapshot, account: bytes) -> int:
    """Return an account's internal number, or `UNKNOWN_ACCOUNT_NUMBER` if no transaction has
    mentioned it.
    """
    accounts = snapshot.tables.accounts.c
    number = snapshot.connection.execute(
        select(accounts.number).where(accounts.account == account)
    ).scalar()
    return UNKNOWN_ACCOUNT_NUMBER if number is None else number


def lookup_account_bank(snapshot: ReadSnapshot, account: bytes) -> int | None:
    """Return the id of the account's bank, or None if the account does not exist."""
    columns = "account", "participant"
    rows = read_rows(snapshot.connection, snapshot.tables.accounts, columns, [account])
    return rows[0].participant if rows else None


def require_readable_account(snapshot: ReadSnapshot, viewer: Viewer, account: bytes) -> int:
    """Check that the viewer may read an account, and return its internal number.

    Raises `Refused(FOREIGN_ACCOUNT)` if not, without revealing whether the account exists.
    Otherwise raises `Refused(NOT_FOUND)` if it does not exist, or WRONG_SHARD if another shard has
    it.
    """
    row = snapshot.connection.execute(
        _select_account(snapshot.tables.accounts), {"named": account}
    ).one_or_none()
    participant = None if row is None else row.participant
    if not viewer.owns(account, participant):
        if participant is None and viewer.bank is not None:
            raise UnknownAccount(RejectReason.FOREIGN_ACCOUNT, "", snapshot.as_of)
        raise Refused(RejectReason.FOREIGN_ACCOUNT)
    if row is None or participant is None:
        message = "The account was not found on the certified ledger."
        raise UnknownAccount(RejectReason.NOT_FOUND, message, snapshot.as_of)
    require_bank(snapshot, participant)
    number: int = row.number
    return number


@lru_cache(maxsize=4)
def _select_account(accounts: Table) -> Select[tuple[int, int | None]]:
    """Build the query for an account's number and bank. It is cached because most requests run
    it.
    """
    condition = accounts.c.account == bindparam("named")
    return select(accounts.c.number, accounts.c.participant).where(condition)


def lookup_asset_number(snapshot: ReadSnapshot, code: str) -> int:
    """Return the internal number of an asset code.

    Invalid codes that a transaction has used also have numbers. For any other code, raises
    `Refused(BAD_REQUEST)` with a list of the valid assets.
    """
    table = snapshot.tables.assets.c
    number: int | None = snapshot.connection.execute(
        select(table.number).where(table.code == code)
    ).scalar()
    if number is None:
        known_codes = ", ".join(sorted(asset.code for asset in snapshot.genesis.assets)) or "none"
        raise bad_request_error(f"Unknown asset {code!r}. Assets on this network: {known_codes}.")
    return number


def asset_exists(snapshot: ReadSnapshot, asset: int) -> bool:
    """Return whether this number belongs to a real asset, not to an invalid code from a
    transaction.
    """
    table = snapshot.tables.assets.c
    query = select(table.exponent).where(table.number == asset)
    return snapshot.connection.execute(query).scalar() is not None


def tier_expression(snapshot: ReadSnapshot) -> ColumnElement[int]:
    """Return a SQL expression for an account's tier at the snapshot's height.

    This is the value before the first later tier change, or the current tier if there is none.
    """
    accounts, tiers = snapshot.tables.accounts.c, snapshot.tables.tiers.c
    earlier_tier = (
        select(tiers.before)
        .where(
            tiers.account == accounts.number,
            tiers.position > snapshot.last_position,
        )
        .order_by(tiers.position)
        .limit(1)
        .correlate(snapshot.tables.accounts)
        .scalar_subquery()
    )
    return func.coalesce(earlier_tier, accounts.tier)
