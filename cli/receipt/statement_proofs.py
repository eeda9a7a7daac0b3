"""Output of `tallystick receipt verify` for an account statement with proofs: each check, and the
totals for each asset.
"""

import re

import typer

from tallystick.cli.wallet_support.output import show_json, show_table
from tallystick.cli.wallet_support.verification_output import build_check_documents, show_checks
from tallystick.network.proofs.statement_file import (
    AssetTotals,
    compute_asset_totals,
    statement_from_bytes,
)
from tallystick.network.proofs.statement_verifier import verify_statement
from tallystick.network.wire.genesis import Genesis
from tallystick.wallet.core.tx_builder import Terms

COLUMNS = ("asset", "opening", "came_in", "went_out", "closing")
"""`came_in` and `went_out` are all changes of the balance, including reservations."""
TURNOVER_COLUMNS = ("received", "paid", "reserved_change")
"""Added if there are reservations. `received` and `paid` count only settled payments."""


def is_statement(content: bytes) -> bool:
    """Return whether a JSON file's leading `format` field identifies it as an account statement
    with proofs.
    """
    return re.match(rb'\s*{\s*"format"\s*:\s*"tallystick/statement"', content) is not None


def verify_saved_statement(content: bytes, genesis: Genesis, json: bool) -> int:
    """Verify a statement with proofs, print the result and return the exit code. Raises `Refused`
    if the statement is malformed.
    """
    statement = statement_from_bytes(content)
    result = verify_statement(statement, genesis)
    terms = Terms.of(genesis)
    assets = compute_asset_totals(statement) if result.ok else ()
    has_reservations = any(asset.reserved_change_minor or asset.returned_minor for asset in assets)
    columns = (*COLUMNS, *TURNOVER_COLUMNS) if has_reservations else COLUMNS
    rows = [_format_totals(asset, terms)[: len(columns)] for asset in assets]
    if json:
        totals = [dict(zip(columns, row, strict=True)) for row in rows]
        checks = build_check_documents(result.checks)
        show_json({"verified": result.ok, "checks": checks, "totals": totals})
        return result.exit_code
    show_checks(result.checks)
    if result.ok:
        typer.secho(f"VERIFIED: account {statement.account.hex()}", fg="green", bold=True)
        show_table(columns, rows)
    else:
        typer.secho("NOT VERIFIED: this file proves nothing.", fg="red", bold=True)
    return result.exit_code


def _format_totals(totals: AssetTotals, terms: Terms) -> tuple[str, ...]:
    credits_minor = totals.in_minor + totals.returned_minor
    debits_minor = totals.opening_minor + credits_minor - totals.closing_minor
    amounts = totals.opening_minor, credits_minor, debits_minor, totals.closing_minor
    turnover = totals.in_minor, totals.out_minor, totals.reserved_change_minor
    texts = (terms.text(minor, totals.asset) for minor in (*amounts, *turnover))
    return totals.asset, *texts
