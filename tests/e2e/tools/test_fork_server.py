"""A forked command behaves like one that was started with `exec`."""

import json
import os
import signal
import subprocess
from pathlib import Path

import pytest

from localnet.network import tallystick_command

EXEC_ENVIRONMENT = {"PYTHONWARNINGS": "default::EncodingWarning"}
"""A variable that the interpreter reads at start-up, which rules out a fork."""


@pytest.mark.parametrize("words", ["--version", "no-such-command", "receipt verify /dev/stdin"])
def test_forked_command_has_same_output_and_exit_status(words: str, tmp_path: Path) -> None:
    forked, executed = (
        subprocess.run(
            tallystick_command(*words.split()),
            input="not a receipt",
            cwd=tmp_path,
            env=os.environ | variables,
            capture_output=True,
            text=True,
            check=False,
        )
        for variables in ({}, EXEC_ENVIRONMENT)
    )
    assert forked.stdout + forked.stderr
    assert vars(forked) == vars(executed)


@pytest.mark.parametrize(("variables", "cost"), [({}, 2**12), (EXEC_ENVIRONMENT, 2**18)])
def test_only_forked_command_writes_weak_keystore(
    variables: dict[str, str], cost: int, tmp_path: Path
) -> None:
    (tmp_path / "password").write_text("correct horse battery")
    command = tallystick_command("keys", "new", "key.json", "--password-file", "password")
    subprocess.run(command, cwd=tmp_path, env=os.environ | variables, check=True)
    assert json.loads((tmp_path / "key.json").read_text())["crypto"]["kdfparams"]["n"] == cost


@pytest.mark.parametrize(("variables", "is_forked"), [({}, True), (EXEC_ENVIRONMENT, False)])
def test_process_is_a_child_that_can_be_killed(
    variables: dict[str, str], is_forked: bool, tmp_path: Path
) -> None:
    os.mkfifo(tmp_path / "node.toml")
    command = tallystick_command("node", "run", "--config", "node.toml")
    with (
        subprocess.Popen(command, cwd=tmp_path, env=os.environ | variables) as process,
        (tmp_path / "node.toml").open("w"),  # waits until the command reads its settings
    ):
        command_line = Path(f"/proc/{process.pid}/cmdline").read_bytes()
        process.kill()
        assert process.wait() == -signal.SIGKILL
    assert (b"fork_server.py" in command_line) == is_forked
    assert b"\0node\0run\0" in command_line
