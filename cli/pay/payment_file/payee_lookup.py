"""Shows the payees that were resolved through the bank's directory, and asks for confirmation.

Directory entries can change or be wrong, so the user must confirm the resolved accounts before
anything is paid. They confirm at the prompt, or by passing the code that a dry run printed. The
code changes whenever any resolved account changes.
"""

from typing import Final

import typer

from tallystick.cli.wallet_support.output import confirm_or_exit, is_interactive, show_table
from tallystick.wallet.core.display_text import escape_controls, format_timestamp
from tallystick.wallet.errors import BadFile
from tallystick.wallet.payment_files.payee_directory import Directory

SHOWN_MAX: Final = 200
"""Maximum number of payees printed to a terminal. --json lists all of them."""


def show_payees(directory: Directory) -> None:
    """Print the resolved payees as a table."""
    columns = ("named", "payee", "bank", "account", "since", "by")
    rows = [row | {"since": format_timestamp(row["since_ms"])[:16]} for row in directory.rows]
    show_table(columns, [[row[name] for name in columns] for row in rows[:SHOWN_MAX]])
    if len(rows) > SHOWN_MAX:
        typer.echo(f"… and {len(rows) - SHOWN_MAX} more; --json lists all")


def require_confirmation(directory: Directory, code: str, json: bool) -> None:
    """Require the user to confirm the resolved payees, by confirmation code or at the prompt.
    Otherwise exit without sending anything.
    """
    if not directory.rows or code.strip().lower() == directory.confirmation_code:
        return
    mismatch_note = "The confirmation code does not match these payees. " if code else ""
    if json or len(directory.rows) > SHOWN_MAX or not is_interactive():
        raise BadFile(
            f"{mismatch_note}The file uses payees from your bank's directory, and they have not "
            "been confirmed",
            hint="Review them with --dry-run, then pass the code that it prints as --payees "
            "CODE. Nothing was sent.",
        )
    for row in directory.rows:
        added_at = format_timestamp(row["since_ms"])[:16]  # without the seconds
        origin = f"in the directory since {added_at}, by {row['by']}"
        line = f"{row['named']}: {row['payee']}, {row['account']} at {row['bank']} ({origin})"
        typer.echo(escape_controls(line), err=True)
    confirm_or_exit(
        f"{mismatch_note}Are these the correct payees?",
        "Nothing was sent. Correct the file or the payee directory (tallystick payees).",
    )
