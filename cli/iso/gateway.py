"""The commands that run the ISO 20022 gateway, submit messages to it and fetch its outbox."""

from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick.cli.extras import BOOKS
from tallystick.cli.operator_support.options import Json
from tallystick.cli.operator_support.output import CommandError, print_result, print_text

EXIT_REJECTED: Final = 1
EXIT_PENDING: Final = 3
"""Exit codes of `send`, matching those of `tallystick pay`."""

Config = Annotated[Path, typer.Option("--config", help="Path to the gateway's iso.toml.")]


def run_iso(config: Config, as_json: Json = False) -> None:
    """Run the ISO 20022 gateway until SIGTERM: accept messages, make the payments and send
    responses. Logs JSON lines to standard error.
    """
    BOOKS.require()
    from tallystick.services.iso.config import load_config
    from tallystick.services.iso.service import run_gateway

    def on_ready(address: str) -> None:
        document = {"name": "iso", "folder": str(settings.folder), "address": address}
        http_suffix = f", and at https://{address}/v1/iso20022" if address else ""
        print_result(
            as_json,
            document,
            f"iso runs: accepting messages in {settings.folder / 'in'}{http_suffix}",
        )

    settings = load_config(config)
    exit_code = run_gateway(settings, config, on_ready)
    raise typer.Exit(exit_code)


def send_messages(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="A file of ISO 20022 messages.")],
    config: Config,
) -> None:
    """Submit a file to the running gateway and print the response. Resubmitting the same file never
    pays twice.

    Exit codes: 0 if the payment settled or the query was answered, 1 if the message was rejected or
    not accepted, 3 if it is still pending. To check a pending message, submit the file again.
    """
    BOOKS.require()
    from tallystick.services.iso.config import load_config
    from tallystick.services.iso.http_client import ResponseLost, submit_file

    try:
        response = submit_file(load_config(config), file)
        print_text(response.text)
    except (ResponseLost, CommandError) as error:  # exit code 1 would mean that nothing was paid
        typer.echo(f"error: {error}", err=True)
        raise typer.Exit(EXIT_PENDING) from None
    if not response.taken or "RJCT" in response.statuses:
        raise typer.Exit(EXIT_REJECTED)
    if "PDNG" in response.statuses:
        raise typer.Exit(EXIT_PENDING)


def fetch_messages(
    folder: Annotated[Path, typer.Argument(metavar="FOLDER", help="Where to write the messages.")],
    config: Config,
    token: Annotated[Path, typer.Option(help="A file with a token that has the scope outbox.")],
    wait: Annotated[int, typer.Option(min=0, max=30, help="Seconds to wait for a message.")] = 0,
    as_json: Json = False,
) -> None:
    """Move the messages in the running gateway's outbox to FOLDER, and print their paths. They are
    acknowledged, so the payment hub will not get them.
    """
    BOOKS.require()
    from tallystick.services.iso.config import load_config
    from tallystick.services.iso.http_client import download_outbox

    files = [str(file) for file in download_outbox(load_config(config), token, folder, wait)]
    print_result(as_json, {"files": files}, "\n".join(files) or "the outbox is empty")
