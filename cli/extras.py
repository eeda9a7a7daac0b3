"""The optional dependencies (extras) that commands require, and how to install them."""

from dataclasses import dataclass
from importlib.util import find_spec
from typing import Final

from tallystick.common.install_hint import pip_install_command

PLYVEL_INSTALL_HINT: Final = """\
This needs a node's database, plyvel, which is not installed. Where Python has no wheel of it (3.13 and later), it is compiled:
    sudo apt-get install g++ libleveldb-dev python3-dev        # on Debian
    pip install "plyvel<2"\
"""


class MissingLibrary(Exception):
    """A command cannot load a library. The message says how to install it."""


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
        """Raise `MissingLibrary` if a library is missing."""
        if not self.is_installed():
            raise MissingLibrary(self.install_hint())


BOOKS: Final = Extra(
    ("books",), ("sqlalchemy",), "the books service's database library. Install it with:"
)
EVENTS: Final = Extra(
    ("books", "events"), ("sqlalchemy", "aiokafka"), "the Kafka client library. Install it with:"
)
FRAUD: Final = Extra(
    ("books", "fraud"),
    ("sqlalchemy", "lightgbm", "rapidfuzz"),
    "the fraud model libraries. Install them with:",
)
