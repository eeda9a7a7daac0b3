"""Fills a node's store, configures its storage keys and runs its commands."""

from pathlib import Path

from typer.testing import CliRunner

from tallystick.cli.node.commands import node_app
from tallystick.node.storage.key_sources import create_key_file, open_key
from tallystick.node.storage.store_factory import open_store

RUNNER = CliRunner()
ROWS = {b"t%04d" % number: b"%d" % number for number in range(700)}


def fill_store(node: Path) -> None:
    store = open_store(node / "data", [open_key("file:keys/storage.key", node)])
    store.write([ROWS])
    store.close()


def edit_config(node: Path, old: str, new: str) -> None:
    path = node / "node.toml"
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


def configure_new_key(node: Path) -> str:
    """Create a key, configure it as `configure_new_key` and return its id."""
    create_key_file(node / "keys" / "next.key")
    edit_config(node, "[storage]", '[storage]\nnew_key = "file:keys/next.key"')
    return open_key("file:keys/next.key", node).id


def run_node_command(*arguments: str) -> tuple[int, str]:
    result = RUNNER.invoke(node_app, list(arguments))
    return result.exit_code, result.output
