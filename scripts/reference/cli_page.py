"""Generates `cli.md` from the command tree that `tallystick --help` shows."""

import inspect
from collections.abc import Iterator
from enum import Enum
from typing import Any, Final

import typer.main
from typer.core import TyperCommand

import tallystick.__main__ as program
from reference.docstrings import summary, to_markdown
from reference.formatting import codes, escape, fenced, link, page, table
from tallystick.wallet.cli import mount

Command = Any
Parameter = Any
"""Typer keeps the classes of its commands and parameters in a private module."""

_TYPES: Final = {"str": "text", "int": "integer", "float": "number"}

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

After a command has sent a transaction, it exits with the code for the outcome, or with 3. This
applies even if the command is interrupted or cannot write its output.

With `--json`, standard output contains exactly one JSON document. An error has the form
`{"error": {"code": …, "sentence": …, "hint": …}}`."""


def generate() -> str:
    mount(program.app)
    program._mount_node()
    commands = dict(_walk("tallystick", typer.main.get_command(program.app)))
    visible = {path: command for path, command in commands.items() if not command.hidden}
    blocks = [INTRODUCTION, "## Commands", _index("tallystick", visible)]
    blocks += ["## Environment variables", *_environment(visible), EXIT_CODES]
    blocks += ["## Earlier command names", *_aliases(commands, visible)]
    for path, command in visible.items():
        blocks += [f"{'##' if path.count(' ') == 1 else '###'} `{path}`"]
        blocks += _describe(path, command, visible)
    return page("Command-line reference", *blocks)


def _walk(path: str, group: Command) -> Iterator[tuple[str, Command]]:
    for name, command in sorted(getattr(group, "commands", {}).items()):
        yield f"{path} {name}", command
        yield from _walk(f"{path} {name}", command)


def _help(command: Command) -> str:
    """Return the help text. A form feed ends the part of a docstring that users see."""
    return inspect.cleandoc(command.help or "").partition("\f")[0]


def _index(parent: str, visible: dict[str, Command]) -> str:
    rows = [
        (link(f"`{path.removeprefix('tallystick ')}`", path), summary(_help(command)))
        for path, command in visible.items()
        if path.rpartition(" ")[0] == parent
    ]
    return table(("Command", "Summary"), rows)


def _environment(visible: dict[str, Command]) -> list[str]:
    found: dict[str, Parameter] = {}
    for command in visible.values():
        for parameter in command.params:
            if parameter.envvar:
                found.setdefault(parameter.envvar, parameter)
    rows = [(f"`{name}`", codes(p.opts), escape(p.help or "")) for name, p in sorted(found.items())]
    return [
        "Each variable supplies the value of an option. The command line takes precedence.",
        table(("Variable", "Option", "Description"), rows),
    ]


def _aliases(commands: dict[str, Command], visible: dict[str, Command]) -> list[str]:
    """List each hidden command with the visible command that runs the same function."""
    current = {
        inspect.unwrap(each.callback): path for path, each in visible.items() if each.callback
    }
    rows = [
        (f"`{path}`", link(f"`{current[function]}`", current[function]))
        for path, command in commands.items()
        if command.hidden and (function := inspect.unwrap(command.callback)) in current
    ]
    return [
        "These names keep working, but `--help` does not list them.",
        table(("Earlier name", "Current name"), rows),
    ]


def _describe(path: str, command: Command, visible: dict[str, Command]) -> list[str]:
    shown = [each for each in command.params if not each.hidden]
    arguments = [each for each in shown if each.param_type_name == "argument"]
    options = [each for each in shown if each.param_type_name == "option"]
    subcommands = _index(path, visible)
    usage = [path, *["[OPTIONS]"] * bool(options), *map(_argument_usage, arguments)]
    return [
        fenced(" ".join(usage + ["COMMAND"] * bool(subcommands))),
        to_markdown(_help(command), "text"),
        subcommands,
        table(
            ("Argument", "Default", "Description"),
            [(f"`{_argument_name(p)}`", _default(p), _description(p)) for p in arguments],
        ),
        table(
            ("Option", "Value", "Default", "Description"),
            [
                (codes([*p.opts, *p.secondary_opts]), _value(p), _default(p), _description(p))
                for p in options
            ],
        ),
        to_markdown(inspect.cleandoc(command.epilog or ""), "text"),
    ]


def _argument_name(argument: Parameter) -> str:
    return str(argument.metavar or argument.name.upper()).strip("[].")


def _argument_usage(argument: Parameter) -> str:
    name = _argument_name(argument)
    usage = name if argument.required else f"[{name}]"
    return f"{usage}..." if argument.nargs == -1 else usage


def _value(option: Parameter) -> str:
    if option.is_flag or option.count:
        return ""
    shown: str = option.display_type(typer.Context(TyperCommand("tallystick")))
    names = shown.strip("<>").removeprefix("list[").removesuffix("]").split("|")
    if len(names) > 1:
        return codes(names)
    kind = names[0].removesuffix(" range").lower()
    limits = [
        f"{words} {limit}"
        for words, limit in (("at least", option.min), ("at most", option.max))
        if limit is not None
    ]
    return ", ".join([_TYPES.get(kind, kind), *limits])


def _default(parameter: Parameter) -> str:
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
    return codes(each.value if isinstance(each, Enum) else each for each in values)


def _description(parameter: Parameter) -> str:
    notes = [escape(parameter.help or "")]
    if parameter.multiple and "repeat" not in notes[0].lower():
        notes.append("May be repeated.")
    if parameter.envvar:
        notes.append(f"Environment: `{parameter.envvar}`.")
    return " ".join(filter(None, notes))
