"""Prints the results and errors of the operator commands, as text or as JSON."""

import errno
import json
from collections.abc import Mapping
from typing import NoReturn

import typer

from tallystick.common.terminal_output import safe_output

EXIT_FAILED = 1


def print_result(as_json: bool, document: Mapping[str, object], *lines: str) -> None:
    """Print `document` as JSON if `as_json` is set, otherwise print `lines`."""
    print_text(json.dumps(document, indent=2) if as_json else "\n".join(lines))


def print_text(text: str) -> None:
    """Print `text`, and exit with 1 if that fails. A pipe closed early, for example by `head`, is
    not a failure.
    """
    with safe_output() as output:
        typer.echo(text)
        output.flush()
        if output.write_error is not None and not output.is_broken_pipe:
            fail(
                False,
                f"standard output: {getattr(output.write_error, 'strerror', output.write_error)}",
            )


def format_error(error: Exception, folder: object = None) -> str:
    """Format an exception for the user. An `OSError` is shown as "file: reason", without its error
    number. A failed write names no file, so for a full disk `folder` is shown instead.
    """
    if isinstance(error, OSError) and error.strerror:
        is_full = error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
        if path := error.filename or (is_full and folder):
            return f"{path}: {error.strerror}"
    return str(error)


def fail(as_json: bool, *messages: str) -> NoReturn:
    """Print error messages to standard error and exit with 1."""
    if as_json:
        typer.echo(json.dumps({"errors": list(messages)}), err=True)
    else:
        for message in messages:
            typer.echo(f"error: {message}", err=True)
    raise typer.Exit(EXIT_FAILED)
