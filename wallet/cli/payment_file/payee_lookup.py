"""Payees whom a payment file names by name, by IBAN, or by bank and number: whom they are in the bank's directory, and whether a person has seen it.

A directory changes, and an entry may be wrong. So nothing is paid to a payee from it until somebody has seen the account that he stands
for: he says yes at the terminal, or repeats the code that the dry run showed. The code changes with every account behind the names.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from typing import TYPE_CHECKING, Any, Final

import typer

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.cli.output import USAGE, harmless, is_somebody_there, moment, show_table
from tallystick.wallet.errors import BadFile

if TYPE_CHECKING:
    from tallystick.network.wire.ids import AccountId
    from tallystick.wallet.history.payees import Meant

CODE_DIGITS: Final = 10
SHOWN_MAX: Final = 200
"""Payees on a terminal; whoever pays more of them reads them with --json."""
_NO_ACCOUNT: Final = (
    "{!r} is neither an account (40 hex digits) nor a payee of your bank's directory"
)


@dataclass(frozen=True, slots=True)
class Directory:
    """Whom the texts of one file mean."""

    meant: "Mapping[str, Meant]" = field(default_factory=dict)

    def account_of(self, text: str) -> "AccountId":
        """The account of a payee. `Refused` with a sentence if nobody is called so, or several are."""
        meant = self.meant.get(text)
        if meant is None or not meant.payees:
            why = f"{text!r} {meant.fault}" if meant and meant.fault else _NO_ACCOUNT.format(text)
            raise Refused(RejectReason.BAD_FIELD, why)
        if meant.account is None:
            several = " or ".join(each.own or each.party.account for each in meant.payees)
            sentence = f"{text!r} may be {several}: write the one that you mean"
            raise Refused(RejectReason.BAD_FIELD, sentence)
        return meant.account

    @property
    def rows(self) -> list[dict[str, Any]]:
        """Each text that means one payee, and who that is."""
        return [
            {
                "named": text,
                "payee": meant.payees[0].name,
                "bank": meant.payees[0].party.bank,
                "account": meant.account.hex(),
                "since_ms": meant.payees[0].added_ms,
                "by": meant.payees[0].author,
            }
            for text, meant in sorted(self.meant.items())
            if meant.account is not None
        ]

    @property
    def code(self) -> str:
        """Stands for these texts with these accounts, and no others; empty if there are none."""
        said = "\n".join(f"{row['account']} {row['named']}" for row in self.rows)
        return sha256(said.encode()).hexdigest()[:CODE_DIGITS] if said else ""

    def show(self) -> None:
        """Who is who, for the person who pays."""
        columns = ("named", "payee", "bank", "account", "since", "by")
        rows = [row | {"since": moment(row["since_ms"])[:16]} for row in self.rows]
        show_table(columns, [[row[name] for name in columns] for row in rows[:SHOWN_MAX]])
        if len(rows) > SHOWN_MAX:
            typer.echo(f"… and {len(rows) - SHOWN_MAX} more; --json lists all")

    def check_seen(self, code: str, json: bool) -> None:
        """Return if a person has seen these payees: the code is theirs, or he says so now. Else the command ends, and nothing is sent."""
        if not self.rows or code.strip().lower() == self.code:
            return
        changed = "These are not the payees that were seen. " if code else ""
        if json or len(self.rows) > SHOWN_MAX or not is_somebody_there():
            raise BadFile(
                f"{changed}The file names payees by your bank's directory, and nobody has seen whom that pays",
                hint="Look at them with --dry-run, which shows a code; then say --payees CODE. Nothing was sent.",
            )
        for row in self.rows:
            since = f"in the directory since {moment(row['since_ms'])[:16]}, by {row['by']}"
            said = f"{row['named']}: {row['payee']}, {row['account']} at {row['bank']} ({since})"
            typer.echo(harmless(said), err=True)
        if not typer.confirm(f"{changed}Are these the payees whom you mean?", err=True):
            typer.echo(
                "Nothing was sent. Correct the file, or the directory (tallystick payees).",
                err=True,
            )
            raise typer.Exit(USAGE)
