"""Tracks the transactions that a command has sent, so that a later error never implies that nothing
was sent.

`command_wallet` updates the record before sending each transaction, and `output.report_errors`
reads it when a command fails. A process runs one command, so the record is global.
"""

from dataclasses import dataclass, field

from tallystick.cli.wallet_support.interrupts import ignore_interrupts
from tallystick.wallet.core.outcomes import Reference


@dataclass(slots=True)
class SentRecord:
    """The transactions that the current command has sent, and the exit code for their outcome."""

    references: list[Reference] = field(default_factory=list)
    rerun_hint: str = ""
    """Hint on how to rerun the command safely. Empty if the command sends nothing."""
    exit_code: int | None = None
    """Exit code for the outcome, or None while the outcome is unknown."""

    @property
    def single_transaction(self) -> Reference | None:
        """The sent transaction if there is exactly one, otherwise None."""
        return self.references[0] if len(self.references) == 1 else None

    def finish(self, exit_code: int) -> None:
        """Record the command's final exit code and ignore interrupts from now on. Call this before
        printing the outcome.
        """
        self.exit_code = exit_code
        ignore_interrupts()

    def clear(self) -> None:
        """Reset the record for a new command."""
        self.references, self.rerun_hint, self.exit_code = [], "", None


SENT_RECORD = SentRecord()
