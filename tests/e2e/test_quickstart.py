"""The quickstart's commands run in one shell and print what the page shows."""

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from localnet.network import free_ports

PAGE = Path(__file__).resolve().parents[2] / "docs/quickstart.md"
SEPARATOR = "@@ next command"


def steps():
    """Yield each command of the page with the lines that it shows."""
    for block in re.findall(r"```console\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL):
        for step in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            command, *shown = step.rstrip("\n").split("\n")
            yield command, shown


def test_the_quickstart_prints_what_it_shows(tmp_path):
    commands, expected = zip(*steps(), strict=True)
    script = f"\necho {SEPARATOR}\n".join(commands).replace("7700", str(free_ports(11)))
    path = os.pathsep.join((str(Path(sys.executable).parent), os.environ["PATH"]))
    with subprocess.Popen(
        ["bash", "-c", script],
        cwd=tmp_path,
        env=os.environ | {"PATH": path},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    ) as shell:
        try:
            output, _ = shell.communicate(timeout=240)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)

    assert shell.returncode == 0, output
    printed = output.split(f"{SEPARATOR}\n")
    for command, shown, text in zip(commands, expected, printed, strict=True):
        pattern = ".*".join(map(re.escape, "\n".join(shown).split("…")))
        assert re.match(pattern, text, re.DOTALL), f"$ {command}\n{text}"
