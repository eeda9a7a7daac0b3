"""Creates a key with `tallystick keys new`."""

import json

from typer.testing import CliRunner

from tallystick.cli.keys.commands import app


def create_key(uri: str) -> bytes:
    result = CliRunner().invoke(app, ["new", uri, "--json"])
    assert result.exit_code == 0, result.output
    return bytes.fromhex(json.loads(result.stdout)["public_key"])
