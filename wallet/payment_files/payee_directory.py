"""Resolves the payees that a payment file identifies by name, IBAN, or bank and account number."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, Final

from tallystick.network.wire.errors import bad_field_error
from tallystick.network.wire.ids import AccountId
from tallystick.wallet.history.payees import Meant

CODE_DIGITS: Final = 10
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
