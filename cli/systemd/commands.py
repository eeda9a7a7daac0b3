"""The `install` subcommands of `tallystick node`, `observer`, `books`, `web3`, `relay`, `iso` and
`fraud`.
"""

import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tallystick.cli.options import Config, Json, settings_of
from tallystick.cli.output import error_text, fail, print_result, show
from tallystick.network.wire.errors import OperationalError

if TYPE_CHECKING:
    from tallystick.cli.systemd.unit_files import Service

BooksConfigFile = Annotated[Path, typer.Option("--config", help="Path to books.toml.")]
Name = Annotated[
    str,
    typer.Option(
        "--name",
        help="Name the service tallystick-NAME (default: the name of the configuration's "
        "directory).",
    ),
]
Print = Annotated[
    bool,
    typer.Option("--print", help="Print the unit without installing it. Does not require root."),
]
Join = Annotated[
    bool | None,
    typer.Option(
        "--join/--no-join",
        help="Whether to start from the validators' snapshot if there is no ledger. Default: only "
        "for a validator that is not in the genesis document.",
    ),
]


def install_node(
    config: Config,
    name: Name = "",
    join: Join = None,
    backups: Annotated[
        Path | None,
        typer.Option(
            metavar="DIR",
            help="Also schedule a nightly backup to this directory, keeping the latest seven.",
        ),
    ] = None,
    tiles: Annotated[
        Path | None,
        typer.Option(
            metavar="DIR",
            help="Also export the history tiles to this directory every ten minutes, for a web "
            "server.",
        ),
    ] = None,
    token: Annotated[
        Path | None,
        typer.Option(
            help="File with a token that has the operate scope. Required by --backups and --tiles."
        ),
    ] = None,
    only_print: Print = False,
    as_json: Json = False,
) -> None:
    """Install the node as a systemd service that runs as a dedicated, unprivileged user. Requires
    root.

    Makes the service's user the owner of the node's keys and data, and writes the systemd unit
    file. Run this command again after changing paths or ports, and after an upgrade.
    """
    from tallystick.cli.systemd.service_requirements import backup_task, node_service, tiles_task

    _need_root(only_print, as_json)
    settings = settings_of(config, as_json, files=not only_print)
    wanted = [(backup_task, backups), (tiles_task, tiles)]
    if (backups or tiles) and (token is None or not token.is_file()):
        fail(as_json, "--backups and --tiles require --token FILE to query the running node")
    try:
        service = node_service(settings, name, join)
        tasks = [make(settings, service, token, each) for make, each in wanted if each and token]
    except OperationalError as error:
        fail(as_json, str(error))
    _install(service, only_print, as_json, tasks)


def install_books(
    config: BooksConfigFile, name: Name = "", only_print: Print = False, as_json: Json = False
) -> None:
    """Install the books service under systemd, as a user that cannot read a node's keys. Requires
    root.
    """
    from tallystick.cli.systemd.service_requirements import books_service
    from tallystick.services.books.config import load_config

    _install_one(lambda: books_service(load_config(config), config, name), only_print, as_json)


def install_web3(
    config: BooksConfigFile,
    port: Annotated[int, typer.Option(min=1, max=65_535, help="Port to listen on.")] = 7695,
    host: Annotated[str, typer.Option(help="Address to listen on.")] = "127.0.0.1",
    name: Name = "",
    only_print: Print = False,
    as_json: Json = False,
) -> None:
    """Install the web3 server as a systemd service that runs as the books service's system user.
    Requires root."""
    from tallystick.cli.systemd.service_requirements import web3_service
    from tallystick.services.books.config import load_config

    _install_one(
        lambda: web3_service(load_config(config), config, name, host, port), only_print, as_json
    )


def install_relay(
    config: Annotated[Path, typer.Option("--config", help="Path to relay.toml.")],
    name: Name = "",
    only_print: Print = False,
    as_json: Json = False,
) -> None:
    """Install the relay as a systemd service that runs as the books service's system user. Requires
    root."""
    from tallystick.cli.systemd.service_requirements import relay_service
    from tallystick.services.relay.config import load_config

    _install_one(lambda: relay_service(load_config(config), config, name), only_print, as_json)


def install_hub(
    config: Annotated[Path, typer.Option("--config", help="Path to the gateway's iso.toml.")],
    name: Name = "",
    only_print: Print = False,
    as_json: Json = False,
) -> None:
    """Install the ISO 20022 gateway as a systemd service that runs as the books service's system
    user. Requires root.
    """
    from tallystick.cli.systemd.service_requirements import hub_service
    from tallystick.services.iso.config import load_config

    _install_one(lambda: hub_service(load_config(config), config, name), only_print, as_json)


def install_fraud(
    config: Annotated[Path, typer.Option("--config", help="Path to fraud.toml.")],
    name: Name = "",
    only_print: Print = False,
    as_json: Json = False,
) -> None:
    """Install the fraud service under systemd, as the books service's system user, with read-only
    access to the models. Requires root.
    """
    from tallystick.cli.systemd.service_requirements import fraud_service
    from tallystick.services.fraud.config import load_config

    _install_one(lambda: fraud_service(load_config(config), config, name), only_print, as_json)


def _install_one(make: Callable[[], "Service"], only_print: bool, as_json: bool) -> None:
    """Install the service that `make` returns, or exit with the message of its
    `OperationalError`.
    """
    _need_root(only_print, as_json)
    try:
        service = make()
    except OperationalError as error:
        fail(as_json, str(error))
    _install(service, only_print, as_json)


def _need_root(only_print: bool, as_json: bool) -> None:
    """Exit with an error unless the user is root or only wants to print the unit."""
    if not only_print and os.geteuid() != 0:
        fail(
            as_json,
            "installing a service requires root; use --print to see the unit without installing it",
        )


def _install(
    service: "Service", only_print: bool, as_json: bool, tasks: Sequence["Service"] = ()
) -> None:
    """Print the units, or install them and print the command that starts them."""
    from tallystick.cli.doctor.service_user import check_as
    from tallystick.cli.systemd.installer import check_paths_visible, place

    try:
        if only_print:
            texts = [service.text, *(part for task in tasks for part in (task.text, task.timer))]
            show("\n\n".join(text.rstrip() for text in texts))
            return
        for each in (service, *tasks):
            check_paths_visible(each)
        account, done = place(service, Path("/"))
        for task in tasks:
            done += place(task, Path("/"))[1]
        is_node = service.kind in ("node", "observer")
        faults = check_as(account.uid, account.gid, service.config).stops if is_node else ()
    except (OSError, OperationalError) as error:
        fail(as_json, error_text(error))
    units = [service.unit, *(f"{task.unit}.timer" for task in tasks)]
    document = {"units": units, "done": list(done), "faults": list(faults)}
    lines = [*done, *(f"fix before starting: {each}" for each in faults)]
    start = f"systemctl enable --now {' '.join(units)}"
    print_result(as_json, document, *lines, f"To start it now and at every boot: {start}")
    raise typer.Exit(1 if faults else 0)
