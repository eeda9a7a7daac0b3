"""Reads and verifies the latest reserve statements in an exchange folder."""

from contextlib import suppress
from itertools import islice
from pathlib import Path

from tallystick.network.wire.bounds import ASSETS_MAX
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.wallet.core import reserve_statement
from tallystick.wallet.core.reserve_statement import STATEMENTS_FOLDER, ReserveReport
from tallystick.wallet.errors import BadFile
from tallystick.wallet.transport.network_file import read_size_limited_file


def read_reserve_reports(exchange: Path, genesis: Genesis) -> dict[str, ReserveReport | None]:
    """Return the report of each asset that has a statement, or None if that does not verify."""
    suffix = reserve_statement.format_statement_name("")
    reports = {}
    with suppress(OSError):
        paths = (exchange / STATEMENTS_FOLDER).glob(f"*{suffix}")
        undated = (path for path in paths if "-" not in path.name and path.is_file())
        for path in islice(undated, ASSETS_MAX):
            asset = path.name.removesuffix(suffix)
            reports[asset] = _read_report(path, asset, genesis)
    return reports


def _read_report(path: Path, asset: str, genesis: Genesis) -> ReserveReport | None:
    try:
        content = read_size_limited_file(path, reserve_statement.FILE_BYTES_MAX)
        statement = reserve_statement.decode_reserve_statement(content)
    except (BadFile, Refused):
        return None
    is_valid = reserve_statement.verify_reserve_statement(statement, genesis).ok
    return statement.report if is_valid and statement.report.asset == asset else None
