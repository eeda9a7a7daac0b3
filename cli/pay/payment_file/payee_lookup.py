"""Resolution and confirmation of payees that a payment file identifies by name, IBAN, or bank and
account number.

Directory entries can change or be wrong, so the user must confirm the resolved accounts before
anything is paid. They confirm at the prompt, or by passing the code that a dry run printed. The
code changes whenever any resolved account changes.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, Final

import typer

from tallystick.cli.wallet_support.output import confirm_or_exit, is_interactive, show_table
from tallystick.network.wire.errors import bad_field_error
from tallystick.network.wire.ids import AccountId
from tallystick.wallet.core.display_text import escape_controls, format_timestamp
from tallystick.wallet.errors import BadFile
from tallystick.wallet.history.payees import Meant

CODE_DIGITS: Final = 10
SHOWN_MAX: Final = 200
"""Maximum number of payees printed to a terminal. --json lists all of them."""
_NO_ACCOUNT: Final = (
    "{!r} is neither an account id (40 hex digits) nor a payee in your bank's directory"
)


@dataclass(frozen=True, slots=True)
class Directory:
    """Results of looking up one payment file's payees in the bank's directory."""

    matches: Mapping[str, Meant] = field(default_factory=dict)

    def resolve_account(self, text: str) -> AccountId:
        """Return the account of the payee named `text`. Raises `Refused` if no payee or more than
        one matches.
        """
        match = self.matches.get(text)
        if match is None or not match.payees:
            reason = (
                f"{text!r} {match.fault}" if match and match.fault else _NO_ACCOUNT.format(text)
            )
            raise bad_field_error(reason)
        if match.account is None:
            candidates = " or ".join(payee.own or payee.party.account for payee in match.payees)
            message = f"{text!r} is ambiguous; specify one of {candidates}"
            raise bad_field_error(message)
        return match.account

    @property
    def rows(self) -> list[dict[str, Any]]:
        """One row of payee details for each name that resolves to exactly one payee."""
        rows = []
        for text, match in sorted(self.matches.items()):
            if match.account is None:
                continue
            payee = match.payees[0]
            row = {
                "named": text,
                "payee": payee.name,
                "bank": payee.party.bank,
                "account": match.account.hex(),
                "since_ms": payee.added_ms,
                "by": payee.author,
            }
            rows.append(row)
        return rows

    @property
    def confirmation_code(self) -> str:
        """Confirmation code derived from the payee names and their resolved accounts. Empty if
        there are none.
        """
        text = "\n".join(f"{row['account']} {row['named']}" for row in self.rows)
        return sha256(text.encode()).hexdigest()[:CODE_DIGITS] if text else ""

    def show(self) -> None:
        """Print the resolved payees as a table."""
        columns = ("named", "payee", "bank", "account", "since", "by")
        rows = [row | {"since": format_timestamp(row["since_ms"])[:16]} for row in self.rows]
        show_table(columns, [[row[name] for name in columns] for row in rows[:SHOWN_MAX]])
        if len(rows) > SHOWN_MAX:
            typer.echo(f"… and {len(rows) - SHOWN_MAX} more; --json lists all")

    def require_confirmation(self, code: str, json: bool) -> None:
        """Require the user to confirm the resolved payees, by confirmation code or at the prompt.
        Otherwise exit without sending anything.
        """
        if not self.rows or code.strip().lower() == self.confirmation_code:
            return
        mismatch_note = "The confirmation code does not match these payees. " if code else ""
        if json or len(self.rows) > SHOWN_MAX or not is_interactive():
            raise BadFile(
                f"{mismatch_note}The file uses payees from your bank's directory, and they have not "
                "been confirmed",
                hint="Review them with --dry-run, then pass the code that it prints as --payees "
                "CODE. Nothing was sent.",
            )
        for row in self.rows:
            added_at = format_timestamp(row["since_ms"])[:16]  # without the seconds
            origin = f"in the directory since {added_at}, by {row['by']}"
            line = f"{row['named']}: {row['payee']}, {row['account']} at {row['bank']} ({origin})"
            typer.echo(escape_controls(line), err=True)
        confirm_or_exit(
            f"{mismatch_note}Are these the correct payees?",
            "Nothing was sent. Correct the file or the payee directory (tallystick payees).",
        )
