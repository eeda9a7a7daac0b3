"""Generates `cli.md` from the command tree that `tallystick --help` shows.

The compatibility check reads this page. It needs a heading for each command, and each option in a
code span, either in the command's section or before the first command.
"""

import inspect
from collections import Counter
from collections.abc import Iterator
from enum import Enum
from itertools import chain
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
    render_list_sentence,
    render_page,
    render_table,
    wrap,
)
from tallystick.cli.help_sections import FIRST_COMMANDS, GROUP_SECTIONS

Command = Any
Parameter = Any
"""Typer keeps the classes of its commands and parameters in a private module."""

_TYPES: Final = {"str": "text", "int": "integer", "float": "number"}
_OPTION_COLUMNS: Final = ("Option", "Value", "Default", "Description")
SHARED_BY_MIN: Final = 20
"""The number of commands from which an option is described once, under "Shared options"."""

EVERYDAY_COMMANDS: Final = (
    *chain.from_iterable(FIRST_COMMANDS.values()),
    *("refund", "issue", "redeem", "liquidity simulate", "network charter", "network describe"),
)
"""The commands that are described in full: each role's first, and those that the guides link to."""

INTRODUCTION: Final = """\
This page describes the [everyday commands](#everyday-commands) of `tallystick` in full, and lists
the [other commands](#other-commands) with their options. Add `--help` to any command for its full
description. `tallystick --version` prints the installed release."""

OTHER_COMMANDS: Final = """\
## Other commands

The lists of options omit the [shared options](#shared-options). Read a command's `--help` before
you run it for the first time."""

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
    commands = dict(_walk_commands(typer.main.get_command(program.app)))
    shared_rows = _find_shared_options(commands)
    roles = [(role, ", ".join(map(_link, paths))) for role, paths in FIRST_COMMANDS.items()]
    blocks = [
        INTRODUCTION,
        render_table(("Task", "Start with"), roles),
        "## Shared options",
        "These options have the same meaning in every command that does not describe its own.",
        render_table(_OPTION_COLUMNS, shared_rows),
        "## Environment variables",
        *_render_environment(commands),
        EXIT_CODES,
        "## Everyday commands",
    ]
    for path in EVERYDAY_COMMANDS:
        blocks += [f"### `tallystick {path}`", *_render_command(path, commands[path], shared_rows)]
    top_level = (_link(path) for path in commands if " " not in path)
    blocks += [OTHER_COMMANDS, wrap(render_list_sentence("Index", top_level))]
    for path, command in commands.items():
        if path not in EVERYDAY_COMMANDS:
            level = "####" if " " in path else "###"
            blocks += [f"{level} `tallystick {path}`", _render_summary(path, command, shared_rows)]
        elif hasattr(command, "commands"):
            blocks.append(f"### Subcommands of `{path}`")
    return render_page("Command-line reference", *blocks)


def _walk_commands(group: Command, parent: str = "") -> Iterator[tuple[str, Command]]:
    """Yield each command with its path. A large group keeps the order of its `--help`."""
    commands = getattr(group, "commands", {})
    first = " ".join(GROUP_SECTIONS.get(parent, {}).values()).split()
    for name in dict.fromkeys([*first, *sorted(commands)]):
        path = f"{parent} {name}".strip()
        yield path, commands[name]
        yield from _walk_commands(commands[name], path)


def _link(path: str) -> str:
    return render_link(f"`{path}`", f"tallystick {path}")


def _help_text(command: Command) -> str:
    """Return the help text. A form feed ends the part of a docstring that users see."""
    return inspect.cleandoc(command.help or "").partition("\f")[0]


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
        "These variables give defaults to the wallet commands and the verification commands.",
        render_table(("Variable", "Option", "Description"), rows),
    ]


def _list_parameters(command: Command, kind: str) -> list[Parameter]:
    return [
        parameter
        for parameter in command.params
        if parameter.param_type_name == kind and not parameter.hidden
    ]


def _build_option_row(option: Parameter) -> tuple[str, ...]:
    return (
        join_code_spans([*option.opts, *option.secondary_opts]),
        _format_value_type(option),
        _format_default(option),
        _format_description(option),
    )


def _find_shared_options(commands: dict[str, Command]) -> list[tuple[str, ...]]:
    """Return the rows that many commands repeat.

    An option stays with its command if it is required, or if its name usually means something else.
    """
    options = (_list_parameters(command, "option") for command in commands.values())
    rows = list(map(_build_option_row, chain.from_iterable(options)))
    uses_by_name = Counter(row[0] for row in rows)
    return sorted(
        row
        for row, count in Counter(rows).items()
        if count >= SHARED_BY_MIN and 2 * count > uses_by_name[row[0]] and row[2] != "required"
    )


def _render_summary(path: str, command: Command, shared_rows: list[tuple[str, ...]]) -> str:
    arguments = map(_argument_usage, _list_parameters(command, "argument"))
    options = [
        _name_option(option)
        for option in _list_parameters(command, "option")
        if _build_option_row(option) not in shared_rows
    ]
    everyday = [other for other in EVERYDAY_COMMANDS if other.rpartition(" ")[0] == path]
    sentences = [
        first_sentence(_help_text(command)),
        render_list_sentence("Arguments", (f"`{usage}`" for usage in arguments)),
        render_list_sentence("Options", options),
        render_list_sentence("Everyday commands", map(_link, everyday)),
    ]
    return wrap(" ".join(sentences))


def _name_option(option: Parameter) -> str:
    """Name an option without its second long spelling, which would become a public name."""
    first, *others = option.opts
    names = [first, *(name for name in others if not name.startswith("--")), *option.secondary_opts]
    notes: str = " (required)" * option.required + " (repeatable)" * option.multiple
    return join_code_spans(names, "/") + notes


def _render_command(path: str, command: Command, shared_rows: list[tuple[str, ...]]) -> list[str]:
    arguments = _list_parameters(command, "argument")
    options = list(map(_build_option_row, _list_parameters(command, "option")))
    shared = [row[0].replace(", ", "/") for row in options if row in shared_rows]
    usage = ["tallystick", path, "[OPTIONS]", *map(_argument_usage, arguments)]
    if hasattr(command, "commands"):
        usage.append("[COMMAND]")
    argument_rows = [
        (f"`{_argument_name(argument)}`", _format_default(argument), _format_description(argument))
        for argument in arguments
    ]
    return [
        render_code_block(" ".join(usage)),
        to_markdown(_help_text(command), "text"),
        render_table(("Argument", "Default", "Description"), argument_rows),
        render_table(_OPTION_COLUMNS, [row for row in options if row not in shared_rows]),
        wrap(render_list_sentence("[Shared options](#shared-options)", shared)),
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
