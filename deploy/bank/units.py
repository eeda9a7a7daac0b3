"""Defines the systemd units of a bank: one for each service, ordered as `bank run` starts them."""

from collections.abc import Sequence
from dataclasses import replace
from itertools import filterfalse
from pathlib import Path
from shlex import quote
from stat import S_IROTH

from tallystick.common.errors import OperationalError
from tallystick.common.path_checks import find_paths
from tallystick.deploy.bank.instances import DRAIN_DELAY_S, write_instance_settings
from tallystick.deploy.bank.root_key_files import (
    WALLETS,
    check_excludes_root_keys,
    list_root_key_files,
)
from tallystick.deploy.bank.runner import lock_run_folder
from tallystick.deploy.bank.services import (
    BOOKS,
    FRAUD,
    GATEWAY,
    NODE,
    RESERVE,
    SETTINGS_FILES,
    SINGLE_SERVICES,
    BankService,
    list_services,
)
from tallystick.deploy.bank.settings import InstanceSettings
from tallystick.deploy.founding.node_process import is_node_running
from tallystick.deploy.systemd import service_requirements as requirements
from tallystick.deploy.systemd.installed_units import find_installed_unit
from tallystick.deploy.systemd.unit_files import Service
from tallystick.node.config import load_config as load_node
from tallystick.server.process.supervision_terms import DRAIN_DELAY_VARIABLE
from tallystick.services.fraud.config import load_config as load_fraud
from tallystick.services.iso.config import load_config as load_gateway
from tallystick.services.reserve.config import load_config as load_reserve
from tallystick.services.runtime.books_config import load_config as load_books


def build_units(
    folder: Path,
    name: str,
    root: Path,
    *,
    with_node: bool,
    instance: InstanceSettings | None = None,
) -> list[Service]:
    """Return the units `tallystick-NAME-SERVICE`. A service that is already installed under `root`
    keeps its unit's name, so that it never runs twice.

    Raises:
        OperationalError: A settings file is invalid, or a service would get a root key.
    """
    services = list_services(folder, instance)
    if instance is not None:
        write_instance_settings(services, instance)
    if not with_node:
        services.pop(NODE, None)
    root_keys = (folder / WALLETS, *list_root_key_files(folder))
    hidden = tuple(
        path
        for path in (*root_keys, folder / "keys", folder / "tokens" / "issuer.key")
        if path.parent != folder / WALLETS
    )
    uses_postgresql = not load_books(services[BOOKS].config).database.startswith("sqlite:")
    books_configs = (folder / SETTINGS_FILES[BOOKS]).resolve(), services[BOOKS].config.resolve()
    units: dict[str, Service] = {}
    for service in services.values():
        unit = _build_unit(service, f"{name}-{service.name}")
        check_excludes_root_keys(unit, folder)
        after = [units[earlier].unit for earlier in (NODE, *service.after) if earlier in units]
        uses_database = service.name not in SINGLE_SERVICES
        if uses_postgresql and uses_database:
            after.append("postgresql")
        configs = unit.config, unit.config.with_name(SETTINGS_FILES[service.name].name)
        is_config_public = unit.config.stat().st_mode & S_IROTH  # not if it has a password
        units[service.name] = replace(
            unit,
            other_settings=(*unit.other_settings, *(books_configs if uses_database else ())),
            unit=find_installed_unit(unit, root) or unit.unit,
            after=tuple(after),
            environment=f"{DRAIN_DELAY_VARIABLE}={DRAIN_DELAY_S}" if instance else "",
            private=unit.private if is_config_public else (*unit.private, *dict.fromkeys(configs)),
            restricted=unit.restricted + (() if is_config_public else (folder / "bank.toml",)),
        )
    # The books service's user also runs the two services that sign.
    signers = [units[key] for key in (FRAUD, GATEWAY) if key in units]
    shared = units[BOOKS].private
    hidden += tuple(path for unit in signers for path in unit.private if path not in shared)
    if RESERVE in units:  # its own key is in this folder, which it must therefore see
        units[RESERVE] = replace(units[RESERVE], hidden=tuple(sorted(find_paths(folder, "keys/*"))))
    return [
        replace(unit, hidden=tuple(filterfalse(unit.uses_path, (*hidden, *unit.hidden))))
        for unit in units.values()
    ]


def check_not_running(
    folder: Path, units: Sequence[Service], root: Path, instance: InstanceSettings | None = None
) -> None:
    """Raise `OperationalError` if a process outside systemd uses files that would change owner."""
    lock_run_folder(folder, instance).release()
    for unit in units:
        is_node = unit.kind in ("node", "observer")
        if is_node and find_installed_unit(unit, root) is None and is_node_running(unit.config):
            pid_file = quote(str(unit.config.with_name("node.pid")))
            raise OperationalError(f'the node is running; stop it with: kill "$(cat {pid_file})"')


def _build_unit(service: BankService, name: str) -> Service:
    config = service.config
    if service.name == NODE:
        return requirements.build_node_service(load_node(config, files=False), name, None)
    if service.name == BOOKS:
        return requirements.build_books_service(load_books(config), config, name)
    if service.name == RESERVE:
        return requirements.build_reserve_service(load_reserve(config), config, name)
    if service.name == FRAUD:
        unit = requirements.build_fraud_service(load_fraud(config), config, name)
        return replace(unit, notifies_ready=True)  # so that the gateway waits for it
    return requirements.build_gateway_service(load_gateway(config), config, name)
