"""Records what the command has sent, so that no later error looks as if nothing had been sent.

`command_wallet` writes it before each transaction is sent; `output.telling` reads it when a command fails. One process
runs one command, so there is one record.
"""

from dataclasses import dataclass, field

from tallystick.wallet.cli.interrupts import ignore_interrupts
from tallystick.wallet.core.outcomes import Reference


@dataclass(slots=True)
class Handover:
    """The transactions that were sent, and the exit code of their outcome."""

    references: list[Reference] = field(default_factory=list)
    again: str = ""
    """How the same command is run again without doing anything twice; empty for one that sends nothing."""
    exit_code: int | None = None
    """Of the outcome, once it is known."""

    @property
    def one(self) -> Reference | None:
        """The transaction, if it is the only one."""
        return self.references[0] if len(self.references) == 1 else None

    def end(self, exit_code: int) -> None:
        """The outcome is known, and nothing changes the command's exit code any more. Call it before anything is shown of it."""
        self.exit_code = exit_code
        ignore_interrupts()

    def clear(self) -> None:
        """A new command begins."""
        self.references, self.again, self.exit_code = [], "", None


HANDOVER = Handover()
