"""The error boundary around every command, which turns an error into a message and an exit code.

With `--json`, a command that fails before it has printed a result prints an error document to
standard output. Wallet commands also run inside `wallet_support.output.report_errors`, which
handles signals and reports expected errors with the wallet's exit codes.
"""

import json
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, redirect_stdout
from functools import wraps
from typing import Any, Final, NoReturn, TextIO

import typer
from typer._click.exceptions import UsageError

from tallystick.cli.extras import PLYVEL_INSTALL_HINT, MissingLibrary
from tallystick.cli.operator_support.output import EXIT_FAILED, FAILED, CommandError
from tallystick.cli.wallet_support.output import WALLET_COMMAND, exit_after_sending, report_errors
from tallystick.cli.wallet_support.sent_record import SENT_RECORD
from tallystick.common.errors import OperationalError, format_error
from tallystick.common.terminal_output import safe_output
from tallystick.network.wire.errors import Refused
from tallystick.wallet.errors import BadFile, OutcomeUnknown, WalletError

_EXPECTED_ERRORS: Final = (CommandError, OSError, OperationalError, Refused, WalletError)


@contextmanager
def error_boundary(as_json: bool, is_server: bool = False) -> Iterator[None]:
    """Report any error of the command that runs in this context.

    Usage errors, interrupts and bugs are raised again, so that Typer or Python prints them to
    standard error and chooses the exit code. Boundaries may be nested. A server's error document
    is one line, like its log records.
    """
    SENT_RECORD.clear()
    stdout = _WatchedStream(sys.stdout)
    with redirect_stdout(stdout) if as_json and sys.stdout else nullcontext():
        try:
            yield
        except (Exception, KeyboardInterrupt) as error:
            if isinstance(error, typer.Exit) and error.exit_code == 0:
                raise
            with safe_output() as output:
                if SENT_RECORD.references and not isinstance(error, typer.Exit | CommandError):
                    exit_after_sending(error, as_json and not stdout.has_text)
                if as_json and not stdout.has_text:
                    document = {"error": _describe_error(error)}
                    typer.echo(json.dumps(document, indent=None if is_server else 2))
                output.flush()
                if isinstance(error, BrokenPipeError) and output.is_broken_pipe:
                    raise typer.Exit(EXIT_FAILED) from None
                _exit_with_message(error, as_json)


def guard_wallet_command(command: Callable[..., None]) -> Callable[..., None]:
    """Wrap a command in `report_errors` if it has the wallet's `--json` option. Its option groups
    must already be expanded.
    """
    if WALLET_COMMAND not in getattr(command.__annotations__.get("json"), "__metadata__", ()):
        return command

    @wraps(command)
    def wrapper(**options: Any) -> None:
        with report_errors(options["json"]):
            command(**options)

    return wrapper


def _describe_error(error: BaseException) -> dict[str, str]:
    """Return the `error` object of the JSON document."""
    sentence = "; ".join(_list_messages(error))
    match error:
        case CommandError():
            code = error.code
        case OSError() | BadFile():
            code = BadFile.code
        case OperationalError():
            code = FAILED
        case Refused():
            code = error.reason.code
        case WalletError():
            code = error.code
        case UsageError():
            code, sentence = "USAGE", error.format_message()
        case KeyboardInterrupt() | EOFError() | typer.Abort():
            code, sentence = "INTERRUPTED", "the command was interrupted"
        case typer.Exit():
            code, sentence = FAILED, f"exit code {error.exit_code}; see standard error"
        case _ if install_hint := _find_install_hint(error):
            code, sentence = "MISSING_LIBRARY", install_hint
        case _:
            code, sentence = "INTERNAL_ERROR", f"{type(error).__name__}: {error}"
    if SENT_RECORD.references:
        code = OutcomeUnknown.code
    hint = error.hint if isinstance(error, CommandError | WalletError) else ""
    return {"code": code, "sentence": sentence, "hint": hint}


def _exit_with_message(error: BaseException, as_json: bool) -> NoReturn:
    """Print an expected error to standard error and exit with 1. Raise any other error again."""
    if install_hint := _find_install_hint(error):
        text = install_hint
    elif not isinstance(error, _EXPECTED_ERRORS):
        raise error
    elif as_json:
        text = json.dumps({"errors": list(_list_messages(error))})
    else:
        text = "\n".join(f"error: {message}" for message in _list_messages(error))
    typer.echo(text, err=True)
    raise typer.Exit(EXIT_FAILED) from None


def _list_messages(error: BaseException) -> Sequence[str]:
    if isinstance(error, CommandError):
        return error.messages
    return [error.detail if isinstance(error, Refused) else format_error(error)]


def _find_install_hint(error: BaseException) -> str | None:
    if isinstance(error, ModuleNotFoundError) and error.name == "plyvel":
        return PLYVEL_INSTALL_HINT
    return str(error) if isinstance(error, MissingLibrary) else None


class _WatchedStream:
    """A text stream wrapper that records whether anything but white space was written."""

    buffer = None
    """Hidden, because writing to the underlying buffer would go unnoticed."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self.has_text = False

    def write(self, text: str) -> int:
        length = self._stream.write(text)
        self.has_text = self.has_text or bool(text.strip())
        return length

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)
