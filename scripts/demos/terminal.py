"""Runs `tallystick` commands for a demo, and prints them as a user would type them."""

import re
import shlex
from collections.abc import Container
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from demos.display import DemoConsole
from localnet.network import query_tallystick, run_tallystick

FAILURE: Final = range(1, 256)


@dataclass
class Terminal:
    """A shell in one directory. A command is given without `tallystick`, and with shell quoting.

    Every method raises `ScriptError` with the command's output if its exit status is not among
    `exit_codes`.
    """

    console: DemoConsole
    folder: Path

    def run(
        self,
        command: str,
        last: int = 0,
        exit_codes: Container[int] = (0,),
        first: int | None = None,
    ) -> str:
        """Print and run a command, and return its output. Print all of the output, or only its
        `first` or `last` lines.
        """
        self.console.print_command(f"tallystick {command}")
        output = self.execute(command, exit_codes)
        self.console.print_output("\n".join(output.splitlines()[-last:first]))
        return output

    def execute(self, command: str, exit_codes: Container[int] = (0,)) -> str:
        """Run a command silently, and return its output."""
        result = run_tallystick(self.folder, *shlex.split(command), exit_codes=exit_codes)
        return (result.stdout + result.stderr).strip()

    def query(self, command: str, exit_codes: Container[int] = (0,)) -> dict[str, Any]:
        """Run a command silently, and return its JSON output."""
        return query_tallystick(self.folder, *shlex.split(command), exit_codes=exit_codes)

    def write_file(self, name: str, text: str) -> None:
        """Write a file that only its owner can read."""
        (self.folder / name).touch(0o600)
        (self.folder / name).write_text(text)

    def verify_offline(self, name: str, description: str) -> None:
        """Check that a receipt or proof verifies offline, and fails after one byte is changed."""
        self.run(f"receipt verify {name} --genesis genesis.json")
        self.console.print_success(f"{description} verifies")
        changed = name.removesuffix(".json") + "-changed.json"
        (self.folder / changed).write_bytes(tamper_with_document((self.folder / name).read_bytes()))
        self.run(f"receipt verify {changed} --genesis genesis.json", last=1, exit_codes=(1,))
        self.console.print_success(
            "with one byte changed, verification fails as it should (exit 1)"
        )


def tamper_with_document(document: bytes) -> bytes:
    """Return `document` with one digit changed in the middle of its longest hex string."""
    longest: bytes = max(re.findall(rb'"([0-9a-f]{64,})"', document), key=len)
    offset = document.index(longest) + len(longest) // 2
    digit = b"1" if document[offset : offset + 1] == b"0" else b"0"
    return document[:offset] + digit + document[offset + 1 :]
