"""The `tallystick web3 run` command, which serves the books database over Ethereum JSON-RPC."""

from typing import Annotated

import typer

from tallystick.cli.command_groups import top_level_group
from tallystick.cli.operator_support.options import BooksConfigFile, Json
from tallystick.cli.operator_support.output import print_line
from tallystick.services.books.app.web3_server import run_web3_server
from tallystick.services.runtime.books_config import load_config

web3_app = top_level_group("web3")


@web3_app.command("run")
def run(
    config: BooksConfigFile,
    port: Annotated[int, typer.Option(min=1, max=65_535, help="Port to listen on.")] = 7695,
    host: Annotated[str, typer.Option(help="Address to listen on.")] = "127.0.0.1",
    as_json: Json = False,
) -> None:
    """Serve Ethereum JSON-RPC over HTTPS and WebSocket until SIGTERM. Reads the database that
    `tallystick books run` maintains.
    """

    def on_ready(address: str) -> None:
        print_line(
            as_json,
            {"name": "web3", "address": address},
            f"web3 runs at {address}TOKEN, or at {address} with the header "
            "Authorization: Bearer TOKEN",
        )

    exit_code = run_web3_server(load_config(config), config, host, port, on_ready)
    raise typer.Exit(exit_code)
