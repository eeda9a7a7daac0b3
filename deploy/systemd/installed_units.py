"""Reads the units that `install` has written on a machine."""

import re
import shlex
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from tallystick.deploy.systemd.unit_files import Service

UNITS_DIR: Final = Path("etc/systemd/system")


@dataclass(frozen=True, slots=True)
class InstalledUnit:
    """What a unit file runs, and as which user."""

    name: str
    user: str
    command: tuple[str, ...]
    """The command group and the command, such as `books run`."""
    config: Path
    hidden: tuple[Path, ...] = ()
    """The paths that the unit's sandbox hides."""


def list_installed_units(root: Path) -> list[InstalledUnit]:
    """Return the units under `root` that run a command on a configuration file."""
    units = []
    for path in sorted((root / UNITS_DIR).glob("tallystick*.service")):
        with suppress(FileNotFoundError, LookupError, ValueError):
            settings = dict(re.findall(r"(?m)^(\w+)=(.*)", path.read_text("utf-8", "replace")))
            words = shlex.split(settings["ExecStart"].replace("%%", "%").replace("$$", "$"))
            config = Path(words[words.index("--config") + 1])
            user = settings.get("User", "root")
            hidden_words = shlex.split(settings.get("InaccessiblePaths", "").replace("%%", "%"))
            hidden = tuple(Path(word.removeprefix("-")) for word in hidden_words)
            units.append(InstalledUnit(path.stem, user, tuple(words[1:3]), config, hidden))
    return units


def find_installed_unit(service: Service, root: Path) -> str | None:
    """Return the name of an installed unit that runs the same command on the same configuration."""
    return next((unit.name for unit in _list_matching_units(service, root)), None)


def adopt_installed_unit(service: Service, root: Path, *, is_named: bool) -> Service:
    """Return the service as a replacement of its installed unit, if it has one.

    It keeps that unit's name, because a second unit would leave the first on the previous release.
    It also keeps hiding the bank's keys, which only `bank install` can list. If the operator has
    named the service (`is_named`), it replaces only the unit with that name.
    """
    for unit in _list_matching_units(service, root):
        if not is_named or unit.name == service.unit:
            hidden = tuple(path for path in unit.hidden if not service.uses_path(path))
            return replace(service, unit=unit.name, hidden=hidden)
    return service


def _list_matching_units(service: Service, root: Path) -> list[InstalledUnit]:
    return [
        unit
        for unit in list_installed_units(root)
        if (unit.command, unit.config) == ((service.kind, "run"), service.config)
    ]
