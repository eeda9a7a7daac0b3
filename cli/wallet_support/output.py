"""Shared CLI output: text, tables, JSON, error messages and exit codes.

`outcome_output` formats transaction outcomes, and `verification_output` formats verification
results.
"""

import errno
import json
import sys
import traceback
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, NoReturn

import msgspec
import typer

from tallystick.cli.wallet_support.interrupts import (
    ignore_interrupts,
    suppress_sigint,
    treat_termination_as_interrupt,
)
from tallystick.cli.wallet_support.sent_record import SENT_RECORD
from tallystick.common.terminal_output import SafeStream, safe_output
from tallystick.network.wire.errors import Refused
from tallystick.wallet.core.display_text import escape_controls
from tallystick.wallet.core.outcomes import Reference
from tallystick.wallet.errors import (
    Archived,
    BadFile,
    BadKeystore,
    Denied,
    NotAccepted,
    NotFound,
    OutcomeUnknown,
    SignerUnavailable,
    Unreachable,
    Untrusted,
    WalletError,
    WrongNetwork,
    from_refused,
)

(
    EXIT_OK,
    EXIT_REJECTED,
    EXIT_USAGE,
    EXIT_NOT_FINAL,
    EXIT_REFUSED,
    EXIT_UNREACHABLE,
    EXIT_UNTRUSTED,
) = range(7)
EXIT_INTERRUPTED = 130
"""Exit codes. The package docstring describes them."""

WIDTH_MAX = 10_000
"""Maximum table width in characters."""

PATH_HINTS = {
    errno.ENOENT: "Check the path. Its directory must exist.",
    errno.EACCES: "Ask its owner for access, or choose another path.",
    errno.EPERM: "Ask its owner for access, or choose another path.",
    errno.EISDIR: "The path is a directory. Specify a file.",
    errno.ENOTDIR: "Part of the path is a file, not a directory. Check the path.",
    errno.EROFS: "The file system is read-only. Choose another path.",
    errno.ENOSPC: "The disk is full. Free some space, or choose another path.",
}
"""Hints for file system errors, by errno."""


WALLET_COMMAND: Final = object()
"""Marks the `--json` option of the wallet commands. Its command runs inside `report_errors`."""


class Finished(typer.Exit):
    """Ends a command that has printed its result, with the exit code for that result.

    As after a normal return, the exit code is `EXIT_USAGE` instead if the result could not be
    written and nothing was sent.
    """


def is_interactive() -> bool:
    """Return whether the command runs in an interactive terminal and can prompt the user."""
    return sys.stdin.isatty() and sys.stderr.isatty()


def confirm_or_exit(question: str, refusal: str = "Nothing was signed or sent.") -> None:
    """Ask the user, and unless they agree, print `refusal` and exit with `EXIT_USAGE`."""
    if not typer.confirm(question, err=True):
        typer.echo(refusal, err=True)
        raise typer.Exit(EXIT_USAGE)


def exit_code_for_error(error: WalletError) -> int:
    match error:
        case BadFile() | BadKeystore() | SignerUnavailable():
            return EXIT_USAGE
        case OutcomeUnknown() | NotFound() | Archived():
            return EXIT_NOT_FINAL
        case Unreachable():
            return EXIT_UNREACHABLE
        case Untrusted() | WrongNetwork():
            return EXIT_UNTRUSTED
        case _:
            return EXIT_REFUSED


@contextmanager
def report_errors(json: bool) -> Iterator[None]:
    """Convert errors in a wallet command to a message (or JSON) and an exit code.

    Every wallet command runs in this context, in which printing never raises. Once a transaction
    has been sent, the exit code is that of its outcome, or `EXIT_NOT_FINAL` if that is unknown,
    even if the command itself fails.
    """
    SENT_RECORD.clear()
    exit_code = EXIT_OK
    with safe_output() as output:
        try:
            with treat_termination_as_interrupt():
                yield
        except Finished as finished:
            exit_code = finished.exit_code
        except (typer.Exit, typer.Abort, typer.BadParameter):
            _warn_output_lost(output)
            raise
        except (Exception, KeyboardInterrupt) as error:  # noqa: BLE001  # most are raised again
            with suppress_sigint():
                if SENT_RECORD.references:
                    ignore_interrupts()
                if SENT_RECORD.references and _is_exit_code_misleading(error):
                    exit_after_sending(error, json)
                _report_error(error, json)
        if SENT_RECORD.references:
            ignore_interrupts()
        output.flush()
        if _warn_output_lost(output) and not SENT_RECORD.references:
            exit_code = EXIT_USAGE
    if exit_code != EXIT_OK:
        raise typer.Exit(exit_code)


def _report_error(error: BaseException, json: bool) -> NoReturn:
    """Print an expected error and exit. Any other exception is a bug and is re-raised."""
    match error:
        case Refused():
            exit_with_error(from_refused(error), json, EXIT_USAGE)
        case WalletError():
            exit_with_error(error, json)
        case FileExistsError():
            message = f"{error.filename2 or error.filename} already exists"
            exit_with_error(BadFile(message, hint="Choose another name, or pass --force."), json)
        case OSError():
            exit_with_error(convert_os_error(error), json)
        case KeyboardInterrupt() if SENT_RECORD.rerun_hint:
            message = "Interrupted. Nothing was sent."
            exit_with_error(
                WalletError(message, hint="Run the same command again."), json, EXIT_INTERRUPTED
            )
        case _:
            raise error


def convert_os_error(error: OSError) -> BadFile:
    prefix = f"{error.filename}: " if error.filename else ""
    return BadFile(f"{prefix}{error.strerror or error}", hint=PATH_HINTS.get(error.errno or 0, ""))


def _is_exit_code_misleading(error: BaseException) -> bool:
    """Return whether an error that occurs after a transaction was sent needs a different exit code.
    Its usual code would wrongly suggest that nothing was sent or accepted.
    """
    if isinstance(error, WalletError) and not isinstance(error, Refused):
        return type(error) is WalletError or exit_code_for_error(error) == EXIT_USAGE
    return True


def exit_after_sending(error: BaseException, json: bool) -> NoReturn:
    """Report an error that occurred after a transaction was sent, and exit with the code of its
    outcome, or `EXIT_NOT_FINAL` if that is unknown.
    """
    exit_code = EXIT_NOT_FINAL if SENT_RECORD.exit_code is None else SENT_RECORD.exit_code
    exit_with_error(_build_error_after_sending(error), json, exit_code)


def _build_error_after_sending(error: BaseException) -> WalletError:
    if isinstance(error, KeyboardInterrupt):
        cause = "Interrupted."
    elif isinstance(error, OSError):
        cause = f"{convert_os_error(error).message}."
    elif isinstance(error, WalletError):
        cause = error.message
    else:
        frame = traceback.extract_tb(error.__traceback__)[-1]
        location = f"{Path(frame.filename).name}, line {frame.lineno}"
        cause = f"Internal error ({type(error).__name__}: {error}; {location})."
    outcome_messages = {EXIT_OK: "It has settled.", EXIT_REJECTED: "It will not settle."}
    exit_code = SENT_RECORD.exit_code
    outcome_message = None if exit_code is None else outcome_messages.get(exit_code)
    reference = SENT_RECORD.single_transaction
    lookup_hint = "Look up its outcome"
    if reference is not None:
        lookup_hint += f": tallystick receipt show {reference.account.hex()} {reference.id.hex()}"
    hint = " ".join(part for part in (f"{lookup_hint}.", SENT_RECORD.rerun_hint) if part)
    wallet_error = WalletError(f"{cause} {outcome_message or 'It may have been sent.'}", hint=hint)
    if outcome_message is None:
        wallet_error.code = OutcomeUnknown.code
    wallet_error.reference = reference
    return wallet_error


def _warn_output_lost(output: SafeStream) -> bool:
    """Warn if writing to standard output failed, unless the reader closed the pipe. Return whether
    a warning was printed.
    """
    if output.write_error is None or output.is_broken_pipe:
        return False
    reason = getattr(output.write_error, "strerror", None) or output.write_error
    typer.secho(f"warning: standard output: {reason}", fg="yellow", err=True)
    if reference := SENT_RECORD.single_transaction:
        typer.echo("         The exit code reflects the outcome of this transaction:", err=True)
        _print_identifiers(reference)
    return True


def _print_identifiers(reference: Reference) -> None:
    for name, value in format_identifiers(reference).items():
        typer.echo(f"       {name:7} {value}", err=True)


def format_identifiers(reference: Reference) -> dict[str, str]:
    """Return a transaction's account, id and digest as hex strings."""
    return {name: getattr(reference, name).hex() for name in ("account", "id", "digest")}


def exit_with_error(
    error: WalletError,
    json: bool,
    exit_code: int | None = None,
    progress: Mapping[str, object] | None = None,
) -> NoReturn:
    """Print an error as text or JSON, and exit.

    `progress` describes the work that was completed before the error. Its keys are added to the top
    level of the JSON output.
    """
    identifiers = {} if error.reference is None else format_identifiers(error.reference)
    if json:
        document: dict[str, Any] = {
            "code": error.code,
            "sentence": error.message,
            "hint": error.hint,
        }
        document |= identifiers
        if isinstance(error, NotAccepted):
            document["retryable"] = error.retryable
        if error.request_id:
            document["request_id"] = error.request_id
        show_json({"error": document, **(progress or {})})
    else:
        typer.secho(f"error: {escape_controls(error.message)}", fg="red", err=True)
        if error.reference is not None:
            _print_identifiers(error.reference)
        if error.request_id:
            typer.echo(f"       request {error.request_id}", err=True)
        if error.hint:
            typer.echo(f"hint:  {error.hint}", err=True)
        if identifiers and isinstance(error, NotAccepted | Denied | Untrusted):
            typer.echo(
                "hint:  If you retry, use the same id, so that only one of the two attempts "
                "can settle.",
                err=True,
            )
    raise typer.Exit(exit_code_for_error(error) if exit_code is None else exit_code)


def show_json(document: object) -> None:
    text = msgspec.json.format(msgspec.json.encode(document), indent=2).decode()
    encoding = getattr(sys.stdout, "encoding", None) or "utf-8"
    try:
        text.encode(encoding)
    except UnicodeEncodeError:  # for example in the C locale; fall back to JSON escapes
        text = json.dumps(json.loads(text), indent=2)
    sys.stdout.write(text + "\n")


def show_result(json: bool, document: object, *lines: str) -> None:
    """Print `document` if `json` is set, and otherwise `lines`."""
    if json:
        show_json(document)
    else:
        typer.echo("\n".join(lines))


def show_pairs(pairs: Mapping[str, object]) -> None:
    """Print aligned name-value pairs, one per line, omitting empty values."""
    width = max((len(name) for name in pairs), default=0)
    for name, value in pairs.items():
        if value is not None and value != "":
            typer.echo(f"{name.ljust(width)}  {escape_controls(value)}")


def show_table(columns: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
    """Print a table without truncating anything. If the terminal is too narrow, print one cell per
    line instead.
    """
    from rich.box import SIMPLE_HEAD
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    table = Table(
        header_style="bold",
        box=SIMPLE_HEAD,  # no borders, so that nine columns fit in 80 characters
        padding=(0, 1, 0, 0),
        pad_edge=False,
        show_edge=False,
    )
    for number, column in enumerate(columns, start=1):
        table.add_column(column, overflow="fold", no_wrap=number < len(columns))
    for row in rows:
        table.add_row(*(Text(escape_controls(cell)) for cell in row))  # Text disables Rich markup
    console = Console()
    width = console.measure(table, options=console.options.update(max_width=WIDTH_MAX))
    # Rich's minimum assumes that every column wraps, and it would crop those that do not.
    unwrapped_width = sum(
        2 + max(len(escape_controls(row[index])) for row in (columns, *rows))
        for index in range(len(columns) - 1)
    )
    readable_width = min(width.maximum, unwrapped_width + len(columns[-1]))
    if max(width.minimum, readable_width) <= console.width:
        console.print(table)
    elif not console.is_terminal:  # a file or pipe has no width limit
        Console(width=width.maximum).print(table)
    else:
        for index, row in enumerate(rows):
            if index:
                typer.echo("")
            show_pairs(dict(zip(columns, row, strict=True)))
