"""`tallystick iso descriptor`, `trust` and `prove` report each error in one sentence."""

from pathlib import Path

import pytest
from typer.testing import CliRunner

from tallystick.__main__ import app


@pytest.mark.parametrize(
    ("command", "words"),
    [
        ("descriptor", []),
        ("trust", ["bank-a.json"]),
        ("prove", ["00" * 32, "--out", "x.json"]),
    ],
)
def test_missing_config_file_error_names_it(tmp_path: Path, command, words) -> None:
    file = tmp_path / "iso.toml"
    result = CliRunner().invoke(app, ["iso", command, *words, "--config", str(file)])
    assert (result.exit_code, result.output) == (
        1,
        f"error: {file}: cannot be read: No such file or directory\n",
    )
