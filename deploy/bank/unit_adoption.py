"""Keeps what `bank install` has set up when the operator runs a single service's `install`.

The installed units are the source, because a node's machine may lack the other services' packages.
"""

from dataclasses import replace
from pathlib import Path

from tallystick.deploy.bank.root_key_files import check_excludes_root_keys
from tallystick.deploy.systemd.installed_units import list_installed_units, list_matching_units
from tallystick.deploy.systemd.service_users import find_bank
from tallystick.deploy.systemd.unit_files import Service


def adopt_installed_unit(service: Service, root: Path, *, is_named: bool) -> Service:
    """Return the service with its bank's keys hidden, and as a replacement of its installed unit.

    It keeps that unit's name, because a second unit would leave the first on the previous release.
    If the operator has named the service (`is_named`), it replaces only the unit with that name.

    Raises:
        OperationalError: The service would get a root key that the bank's units hide.
    """
    service = _hide_bank_keys(service, root)
    for unit in list_matching_units(service, root):
        if not is_named or unit.name == service.unit:
            return replace(
                service,
                unit=unit.name,
                after=unit.after,
                environment=unit.environment,
                notifies_ready=service.notifies_ready or unit.notifies_ready,
            )
    return service


def _hide_bank_keys(service: Service, root: Path) -> Service:
    """Hide whatever any of the bank's units hides, except the service's own files."""
    bank = find_bank(service.books_config or service.config)
    units = [unit for unit in list_installed_units(root) if find_bank(unit.config) == bank]
    hidden = dict.fromkeys(path for unit in units for path in unit.hidden)
    if bank is None or not hidden:
        return service
    check_excludes_root_keys(service, bank)
    return replace(service, hidden=tuple(path for path in hidden if not service.uses_path(path)))
