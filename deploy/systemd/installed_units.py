"""Reads the units that `install` has written on a machine."""

import re
import shlex
from contextlib import suppress
from dataclasses import dataclass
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


def list_installed_units(root: Path) -> list[InstalledUnit]:
    """Return the units under `root` that run a command on a configuration file."""
    units = []
    for path in sorted((root / UNITS_DIR).glob("tallystick*.service")):
        with suppress(FileNotFoundError, LookupError, ValueError):
            settings = dict(re.findall(r"(?m)^(\w+)=(.*)", path.read_text("utf-8", "replace")))
            words = shlex.split(settings["ExecStart"].replace("%%", "%").replace("$$", "$"))
            config = Path(words[words.index("--config") + 1])
            user = settings.get("User", "root")
            units.append(InstalledUnit(path.stem, user, tuple(words[1:3]), config))
    return units


def find_installed_unit(service: Service, root: Path) -> str | None:
    """Return the name of an installed unit that runs the same command on the same configuration."""
    for unit in list_installed_units(root):
        if (unit.command, unit.config) == ((service.kind, "run"), service.config):
            return unit.name
    return None
