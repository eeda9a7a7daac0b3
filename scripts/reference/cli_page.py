"""Generates `cli.md` from the command tree that `tallystick --help` shows."""

import inspect
from collections import Counter
from collections.abc import Iterator
from enum import Enum
from typing import Any, Final

import typer.main
from typer.core import TyperCommand

import tallystick.__main__ as program
from reference.docstrings import first_sentence, to_markdown
from reference.formatting import (
    escape,
    join_code_spans,
    render_code_block,
    render_link,
    render_page,
    render_table,
    wrap,
)

Command = Any
Parameter = Any
"""Typer keeps the classes of its commands and parameters in a private module."""

_TYPES: Final = {"str": "text", "int": "integer", "float": "number"}
_OPTION_COLUMNS: Final = ("Option", "Value", "Default", "Description")
SHARED_BY_MIN: Final = 20
"""The number of commands from which an option is described once, under "Shared options"."""

INTRODUCTION: Final = """\
This page lists every command and option of `tallystick`. Add `--help` to any command to see the
same information in a terminal. `tallystick --version` prints the installed release."""

EXIT_CODES: Final = """\
## Exit codes

Commands that send transactions, read the ledger or verify proofs use these exit codes.

| Code | Meaning |
|---|---|
| 0 | Success. The payment settled, the proof is valid, or the query was answered. |
| 1 | The transaction was rejected or expired, or the proof is not valid. |
| 2 | The command line or an input file is invalid. Nothing was sent. |
| 3 | The outcome is not final or not known. Check again later, and do not pay again with a new id. |
| 4 | The transaction was not accepted. It was not ordered and has no receipt. |
| 5 | No node could be reached. Nothing was sent. |
| 6 | A node returned an invalid proof, or belongs to a different network. |
| 130 | The command was interrupted before it sent anything. |

After a command has sent a transaction, its exit code reports the transaction's outcome, or is 3 if
the outcome is not yet known. The exit code reports the outcome even if the command is interrupted
or cannot write its output.

## Errors

With `--json`, standard output contains exactly one JSON document. For every command, an error has
the form `{"error": {"code": …, "sentence": …, "hint": …}}`. If a server fails after printing the
JSON document that says it is ready, the error goes to standard error.

An error's `code` field contains a reason code, an SDK error code or one of the following values.

| Code | Meaning |
|---|---|
| `USAGE` | The command line is invalid. |
| `BAD_FILE` | A file is missing, unreadable or invalid, or the selected key or token does not fit the command. |
| `UNREACHABLE` | No node or service responded, so the request submitted nothing. Run `tallystick status`. |
| `FAILED` | The command failed, and no more specific code applies. |
| `INCOMPLETE` | A set-up command stopped, and may have sent transactions. Run it again. |
| `MISSING_LIBRARY` | An optional dependency is not installed. |
| `INTERRUPTED` | The command was interrupted, or you declined a prompt. |
| `INTERNAL_ERROR` | A bug. Standard error has the traceback. |"""


def generate() -> str:
    commands = dict(_walk_commands("tallystick", typer.main.get_command(program.app)))
    blocks = [INTRODUCTION, "## Commands", _render_index("tallystick", commands)]
    shared_rows = _find_shared_options(commands)
    blocks += [
        "## Shared options",
        "These options have the same meaning in every command that lists them as shared.",
        render_table(_OPTION_COLUMNS, shared_rows),
    ]
    blocks += ["## Environment variables", *_render_environment(commands)]
    blocks.append(EXIT_CODES)
    for path, command in commands.items():
        blocks += [f"{'##' if path.count(' ') == 1 else '###'} `{path}`"]
        blocks += _render_command(path, command, commands, shared_rows)
    return render_page("Command-line reference", *blocks)


def _walk_commands(path: str, group: Command) -> Iterator[tuple[str, Command]]:
    for name, command in sorted(getattr(group, "commands", {}).items()):
        yield f"{path} {name}", command
        yield from _walk_commands(f"{path} {name}", command)


def _help_text(command: Command) -> str:
    """Return the help text. A form feed ends the part of a docstring that users see."""
    return inspect.cleandoc(command.help or "").partition("\f")[0]


def _render_index(parent: str, commands: dict[str, Command]) -> str:
    rows = [
        (
            render_link(f"`{path.removeprefix('tallystick ')}`", path),
            first_sentence(_help_text(command)),
        )
        for path, command in commands.items()
        if path.rpartition(" ")[0] == parent
    ]
    return render_table(("Command", "Summary"), rows)


def _render_environment(commands: dict[str, Command]) -> list[str]:
    by_variable: dict[str, Parameter] = {}
    for command in commands.values():
        for parameter in command.params:
            if parameter.envvar:
                by_variable.setdefault(parameter.envvar, parameter)
    rows = [
        (f"`{name}`", join_code_spans(option.opts), escape(option.help or ""))
        for name, option in sorted(by_variable.items())
    ]
    return [
        "Each environment variable sets a command-line option. The command line takes precedence.",
        render_table(("Variable", "Option", "Description"), rows),
    ]


def _list_parameters(command: Command, kind: str) -> list[Parameter]:
    return [
        parameter
        for parameter in command.params
        if parameter.param_type_name == kind and not parameter.hidden
    ]


def _list_option_rows(command: Command) -> list[tuple[str, ...]]:
    return [
        (
            join_code_spans([*option.opts, *option.secondary_opts]),
            _format_value_type(option),
            _format_default(option),
            _format_description(option),
        )
        for option in _list_parameters(command, "option")
    ]


def _find_shared_options(commands: dict[str, Command]) -> list[tuple[str, ...]]:
    """Return the rows that many commands repeat.

    An option stays with its command if it is required, or if its name usually means something else.
    """
    rows = [row for command in commands.values() for row in _list_option_rows(command)]
    uses_by_name = Counter(row[0] for row in rows)
    return sorted(
        row
        for row, count in Counter(rows).items()
        if count >= SHARED_BY_MIN and 2 * count > uses_by_name[row[0]] and row[2] != "required"
    )


def _render_command(
    path: str,
    command: Command,
    commands: dict[str, Command],
    shared_rows: list[tuple[str, ...]],
) -> list[str]:
    arguments, options = _list_parameters(command, "argument"), _list_option_rows(command)
    shared = ", ".join(row[0].replace(", ", "/") for row in options if row in shared_rows)
    noun = "options" if ", " in shared else "option"
    shared = " and ".join(shared.rsplit(", ", 1))
    subcommands = _render_index(path, commands)
    usage = [path, "[OPTIONS]"] if options else [path]
    usage.extend(map(_argument_usage, arguments))
    if subcommands:
        usage.append("COMMAND")
    return [
        render_code_block(" ".join(usage)),
        to_markdown(_help_text(command), "text"),
        subcommands,
        render_table(
            ("Argument", "Default", "Description"),
            [
                (
                    f"`{_argument_name(parameter)}`",
                    _format_default(parameter),
                    _format_description(parameter),
                )
                for parameter in arguments
            ],
        ),
        render_table(_OPTION_COLUMNS, [row for row in options if row not in shared_rows]),
        wrap(f"This command accepts the [shared {noun}](#shared-options) {shared}.")
        if shared
        else "",
        to_markdown(inspect.cleandoc(command.epilog or ""), "text"),
    ]


def _argument_name(argument: Parameter) -> str:
    return str(argument.metavar or argument.name.upper()).strip("[].")


def _argument_usage(argument: Parameter) -> str:
    name = _argument_name(argument)
    usage = name if argument.required else f"[{name}]"
    return f"{usage}..." if argument.nargs == -1 else usage


def _format_value_type(option: Parameter) -> str:
    if option.is_flag or option.count:
        return ""
    display_type: str = option.display_type(typer.Context(TyperCommand("tallystick")))
    names = display_type.strip("<>").removeprefix("list[").removesuffix("]").split("|")
    if len(names) > 1:
        return join_code_spans(names)
    kind = names[0].removesuffix(" range").lower()
    limits = [
        f"{label} {limit}"
        for label, limit in (("at least", option.min), ("at most", option.max))
        if limit is not None
    ]
    return ", ".join([_TYPES.get(kind, kind), *limits])


def _format_default(parameter: Parameter) -> str:
    default = parameter.default
    if parameter.required:
        return "required"
    if isinstance(parameter.show_default, str):
        return escape(parameter.show_default)
    if isinstance(default, bool):
        return f"`{parameter.opts[0]}`" if default else ""
    if default in (None, "", (), []) or callable(default) or not parameter.show_default:
        return ""
    values = default if isinstance(default, list | tuple) else [default]
    return join_code_spans(value.value if isinstance(value, Enum) else value for value in values)


def _format_description(parameter: Parameter) -> str:
    notes = [escape(parameter.help or "")]
    if parameter.multiple and "repeat" not in notes[0].lower():
        notes.append("May be repeated.")
    if parameter.envvar:
        notes.append(f"Environment: `{parameter.envvar}`.")
    return " ".join(filter(None, notes))
