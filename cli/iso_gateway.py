"""The `tallystick iso run` and `tallystick iso send` commands, which run the ISO 20022 gateway and
submit messages to it.
"""

from importlib.util import find_spec
from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick.cli.books import books_install_hint
from tallystick.cli.output import error_text, fail, print_result, show
from tallystick.network.wire.errors import OperationalError

REJECTED: Final = 1
OPEN: Final = 3
"""Exit codes of `send`, matching those of `tallystick pay`."""

Config = Annotated[Path, typer.Option("--config", help="Path to the gateway's iso.toml.")]
Json = Annotated[bool, typer.Option("--json", help="Print the result as JSON.")]


def run_iso(config: Config, as_json: Json = False) -> None:
    """Run the ISO 20022 gateway until SIGTERM: accept messages, make the payments and send
    responses. Logs JSON lines to standard error.
    """
    _need_books()
    from tallystick.services.iso.config import load_config
    from tallystick.services.iso.service import run_gateway

    def ready(address: str) -> None:
        said = {"name": "iso", "folder": str(settings.folder), "address": address}
        seen = f", and at https://{address}/v1/iso20022" if address else ""
        print_result(
            as_json, said, f"iso runs: accepting messages in {settings.folder / 'in'}{seen}"
        )

    try:
        settings = load_config(config)
        code = run_gateway(settings, config, ready)
    except (OSError, OperationalError) as error:
        fail(as_json, error_text(error))
    raise typer.Exit(code)


def send_messages(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="A file of ISO 20022 messages.")],
    config: Config,
) -> None:
    """Submit a file to the running gateway and print the response. Resubmitting the same file never
    pays twice.

    Exit codes: 0 if the payment settled or the query was answered, 1 if the message was rejected or
    not accepted, 3 if it is still pending. To check a pending message, submit the file again.
    """
    _need_books()
    from tallystick.services.iso.config import load_config
    from tallystick.services.iso.http_client import send

    try:
        answer = send(load_config(config), file)
    except (OSError, OperationalError) as error:
        fail(False, error_text(error))
    show(answer.text)
    if not answer.taken or "RJCT" in answer.statuses:
        raise typer.Exit(REJECTED)
    if "PDNG" in answer.statuses:
        raise typer.Exit(OPEN)


def _need_books() -> None:
    if find_spec("sqlalchemy") is None:
        typer.echo(books_install_hint(), err=True)
        raise typer.Exit(1)
