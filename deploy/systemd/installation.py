"""Installs several services together, and checks that each can start as its own user."""

from collections.abc import Collection, Sequence
from pathlib import Path
from typing import NamedTuple

from tallystick.deploy.doctor.service_user import run_check_as_user
from tallystick.deploy.systemd.installer import (
    check_paths_visible,
    check_user_can_change,
    install_service,
    list_unreadable_credentials,
)
from tallystick.deploy.systemd.settings_trust import check_new_paths
from tallystick.deploy.systemd.unit_files import Service


class Installation(NamedTuple):
    """What was changed, what will prevent a start, and what the operator should review."""

    changes: list[str]
    errors: list[str]
    warnings: list[str]


def install_services(services: Sequence[Service], allowed: Collection[Path] = ()) -> Installation:
    """Install the services on this machine. All are checked before the first is changed.

    `allowed` lists the new paths that the operator has confirmed.
    """
    for service in services:
        check_paths_visible(service)
        check_new_paths(service, allowed, Path("/"))
        check_user_can_change(service)
    changes: list[str] = []
    errors: list[str] = []
    warnings: list[str] = []
    for service in services:
        account, service_changes = install_service(service, Path("/"))
        changes += service_changes
        warnings += list_unreadable_credentials(service, account)
        if service.kind in ("node", "observer") and not service.schedule:
            errors += run_check_as_user(account.uid, account.gid, service.config).startup_errors
    return Installation(changes, errors, warnings)
