"""Where the keys of people lie, as the books' configuration says. Needs no database library: whoever installs a service asks as well."""

from pathlib import Path
from typing import Final, Protocol

FILE: Final = "people-keys.sqlite"


class Settings(Protocol):
    """What is read of the books' configuration."""

    @property
    def people_keys(self) -> str: ...

    @property
    def database(self) -> str: ...


def keys_url(config: Settings) -> str:
    """The URL of the key database. Unless the configuration says it, it is where the store is: there the books may write, and all its servers
    find it."""
    if config.people_keys:
        return config.people_keys
    file = config.database.removeprefix("sqlite:///")
    if file == config.database:
        return config.database
    return f"sqlite:///{Path(file).with_name(FILE)}"
