"""The optional dependencies (extras) that commands require, and how to install them."""

from dataclasses import dataclass
from importlib.util import find_spec
from typing import Final

import typer

from tallystick.common.install_hint import pip_install_command


@dataclass(frozen=True, slots=True)
class Extra:
    """Optional libraries that a command requires."""

    names: tuple[str, ...]
    """The extras that install the libraries."""
    modules: tuple[str, ...]
    description: str

    def is_installed(self) -> bool:
        """Return whether all the libraries are installed, without importing them."""
        return all(map(find_spec, self.modules))

    def install_hint(self) -> str:
        """Return the message that tells the user what is missing and how to install it."""
        return f"This command requires {self.description}\n    {pip_install_command(*self.names)}"

    def require(self) -> None:
        """Exit with installation instructions if a library is missing."""
        if not self.is_installed():
            typer.echo(self.install_hint(), err=True)
            raise typer.Exit(1)


BOOKS: Final = Extra(
    ("books",), ("sqlalchemy",), "the books service's database library. Install it with:"
)
EVENTS: Final = Extra(
    ("books", "events"), ("sqlalchemy", "aiokafka"), "the Kafka client library. Install it with:"
)
FRAUD: Final = Extra(
    ("books", "fraud"),
    ("sqlalchemy", "lightgbm", "river", "rapidfuzz"),
    "the fraud model libraries. Install them with:",
)
