"""Puts a service on a machine: its user, the owners of its files, its unit.

Decided here: what changes, and that a second run changes nothing more. Everything is under `root`, which is another folder than `/` for an image
that is being built. Not here: what the unit says (`units`).
"""

import os
import pwd
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tallystick.network.durable import write_output
from tallystick.network.wire.faults import OperationalError
from tallystick.node.cli.installing.units import Service
from tallystick.node.storage.folder_contents import user_entries, user_entries_below

UNITS: Final = Path("etc/systemd/system")
USERS: Final = Path("etc/sysusers.d/tallystick.conf")
HOME: Final = "/var/lib/tallystick"
USERS_TEXT: Final = f"""\
# Written by `tallystick … install`: who Tallystick's services run as.
u tallystick       - "Tallystick nodes" {HOME}
u tallystick-books - "Tallystick books" {HOME}
"""
HIDDEN: Final = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")  # noqa: S108  # named, not used
"""Folders that a service does not see, or not as others do."""


@dataclass(frozen=True, slots=True)
class Account:
    """A user of the machine."""

    name: str
    uid: int
    gid: int


def check_places(service: Service) -> None:
    """Raise `OperationalError` if a file that the service needs lies where its unit hides it."""
    program = Path(service.command[0])
    needed = (program, *service.code, service.config, *service.private, *service.writable)
    for path in (*needed, *service.readable):
        hidden = next((place for place in HIDDEN if path.is_relative_to(place)), None)
        if hidden is not None:
            raise OperationalError(
                f"{path} lies in {hidden}, which services do not see: programs belong into /opt, configurations into /etc/tallystick,"
                " data and keys into /var/lib/tallystick"
            )


def place(service: Service, root: Path) -> tuple[Account, tuple[str, ...]]:
    """Make the user, give it its files, and write the unit. Returns the user, and what was done, one sentence each. Raises `OperationalError`
    and `OSError`."""
    unit = root / UNITS / f"{service.unit}.service"
    _check_free(unit, service)
    account = _account(service.user, root)
    _check_folders(service, account)
    given = list(_given(service, account))
    unit.parent.mkdir(parents=True, exist_ok=True)
    write_output(unit, service.text.encode())
    unit.chmod(0o644)
    if service.schedule:
        write_output(unit.with_suffix(".timer"), service.timer.encode())
        unit.with_suffix(".timer").chmod(0o644)
    if root == Path("/") and Path("/run/systemd/system").is_dir():
        _run("systemctl", "daemon-reload")
    return account, (*given, f"{unit}: written")


def _check_free(unit: Path, service: Service) -> None:
    """A unit of this name that runs something else stays as it is."""
    try:
        before = unit.read_text("utf-8", "replace")
    except FileNotFoundError:
        return
    starts = [line for line in service.text.splitlines() if line.startswith("ExecStart=")]
    same = f"--config {service.config}" in before and f"`tallystick {service.kind} " in before
    if starts[0] not in before.splitlines() and not same:
        raise OperationalError(f"{unit} runs something else: give this service another --name")


def _account(name: str, root: Path) -> Account:
    """The user `name`, made by systemd-sysusers if there is none."""
    file = root / USERS
    if _look_up(name, root) is None:
        file.parent.mkdir(parents=True, exist_ok=True)
        write_output(file, USERS_TEXT.encode())
        file.chmod(0o644)
        _run("systemd-sysusers", f"--root={root}", str(file))
    found = _look_up(name, root)
    if found is None:
        raise OperationalError(f"systemd-sysusers has made no user {name}")
    return found


def _look_up(name: str, root: Path) -> Account | None:
    if root == Path("/"):
        try:
            entry = pwd.getpwnam(name)
        except KeyError:
            return None
        return Account(name, entry.pw_uid, entry.pw_gid)
    try:
        lines = (root / "etc/passwd").read_text("utf-8", "replace").splitlines()
    except FileNotFoundError:
        return None
    for fields in (line.split(":") for line in lines):
        if fields[0] == name and len(fields) > 3:
            return Account(name, int(fields[2]), int(fields[3]))
    return None


def _run(*command: str) -> None:
    if shutil.which(command[0]) is None:
        raise OperationalError(f"there is no {command[0]}: this machine has no systemd")
    done = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603  # our own words
    if done.returncode != 0:
        raise OperationalError(f"{' '.join(command)}: {done.stderr.strip() or done.returncode}")


def _given(service: Service, account: Account) -> Iterator[str]:
    """Give the user what it writes, its keys, and the folders in which only their owner may look. Yields what has changed."""
    for path in service.writable:
        if not path.exists():
            path.mkdir(mode=0o700, parents=True)
        changed = [each for each in (path, *user_entries_below(path)) if _give(each, account)]
        if changed:
            yield f"{path}: now {account.name}'s"
    for path in service.private:
        if not path.exists():
            continue  # the check of the configuration names it
        if _give(path, account):
            yield f"{path}: now {account.name}'s"
        if path.stat().st_mode & 0o077:
            path.chmod(0o600)
            yield f"{path}: only {account.name} may read it now"
    for folder in _closed_folders(service):
        if _give(folder, account):
            yield f"{folder}: now {account.name}'s"


def _closed_folders(service: Service) -> set[Path]:
    """The folders around the service's own files that only their owner may enter."""
    folders = {path.parent for path in (*service.private, *service.writable)}
    return {each for each in folders if each.is_dir() and not each.stat().st_mode & 0o001}


def _check_folders(service: Service, account: Account) -> None:
    """Raise `OperationalError` if a folder would have to become the user's in which others keep secrets."""
    own = {*service.private, *service.writable}
    for folder in _closed_folders(service):
        for path in user_entries(folder):
            facts = path.lstat()
            if path not in own and facts.st_uid != account.uid and not facts.st_mode & 0o004:
                theirs = next(each for each in own if each.parent == folder)
                raise OperationalError(
                    f"{account.name} may not enter {folder}, where {path.name} is none of its business: put {theirs.name}"
                    " into a folder of its own, and name it in the configuration"
                )


def _give(path: Path, account: Account) -> bool:
    """Make the user the owner, and return whether it was not. A link's target is not touched."""
    facts = path.lstat()
    if (facts.st_uid, facts.st_gid) == (account.uid, account.gid):
        return False
    os.chown(path, account.uid, account.gid, follow_symlinks=False)
    return True
