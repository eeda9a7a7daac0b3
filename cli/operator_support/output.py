"""Prints the results of the operator commands, and raises the errors that `error_boundary`
prints.
"""

import json
from collections.abc import Mapping
from typing import NoReturn

import typer

from tallystick.common.terminal_output import safe_output

EXIT_FAILED = 1
FAILED = "FAILED"
"""The error code of a failure that has no more specific one."""
INCOMPLETE = "INCOMPLETE"
"""The error code of a set-up command that stopped, and may have sent some of its transactions."""


class CommandError(Exception):
    """Ends a command with exit code 1. `code` and `hint` appear only in the JSON output."""

    def __init__(self, code: str, *messages: str, hint: str = "") -> None:
        super().__init__("; ".join(messages))
        self.code, self.messages, self.hint = code, messages, hint


def print_result(as_json: bool, document: Mapping[str, object], *lines: str) -> None:
    """Print `document` as JSON if `as_json` is set, otherwise print `lines`."""
    print_text(json.dumps(document, indent=2) if as_json else "\n".join(lines))


def print_line(as_json: bool, document: Mapping[str, object], line: str) -> None:
    """Print a server's result on one line, because containers merge it into the log."""
    print_text(json.dumps(document) if as_json else line)


def print_text(text: str) -> None:
    """Print `text`, and exit with 1 if that fails. A pipe closed early, for example by `head`, is
    not a failure.
    """
    with safe_output() as output:
        typer.echo(text)
        output.flush()
        if output.write_error is not None and not output.is_broken_pipe:
            reason = getattr(output.write_error, "strerror", output.write_error)
            fail(f"standard output: {reason}")


def fail(*messages: str) -> NoReturn:
    """End the command with these error messages and exit code 1."""
    raise CommandError(FAILED, *messages)
