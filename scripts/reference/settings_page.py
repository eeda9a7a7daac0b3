"""Generates `settings.md` from the settings dataclasses and the docstrings of their fields."""

import json
from collections.abc import Iterator
from dataclasses import MISSING, Field, fields, is_dataclass
from datetime import date
from pathlib import Path
from types import NoneType, UnionType
from typing import Any, Final, Literal, get_args, get_origin, get_type_hints

from reference.docstrings import to_markdown
from reference.formatting import escape, join_code_spans, render_link, render_page, render_table
from reference.source import field_docstrings
from tallystick.common.key_source import ExternalKey
from tallystick.deploy.bank.settings import BankSettings
from tallystick.node.config import NodeConfig
from tallystick.services.fraud.config import FraudConfig
from tallystick.services.iso.config import IsoConfig
from tallystick.services.relay.config import RelayConfig
from tallystick.services.reserve.config import ReserveConfig
from tallystick.services.runtime.books_config import BooksConfig

FILES: Final[tuple[tuple[str, type, str], ...]] = (
    ("bank.toml", BankSettings, "A whole bank, through `tallystick bank setup`"),
    ("node.toml", NodeConfig, "[A validator or an observer](../operations/run-a-node.md)"),
    ("books.toml", BooksConfig, "[The books service](../guides/history-and-statements.md)"),
    ("iso.toml", IsoConfig, "[The ISO 20022 gateway](../guides/iso20022-gateway.md)"),
    ("relay.toml", RelayConfig, "[The Kafka relay](../guides/kafka.md)"),
    ("fraud.toml", FraudConfig, "[The fraud scoring service](../guides/fraud-scoring.md)"),
    (
        "reserve.toml",
        ReserveConfig,
        "[The reserve service](../guides/rtgs-funding.md). It also has the settings of `[reserve]`.",
    ),
)

INTRODUCTION: Final = """\
Each server reads its settings from one TOML file. This page lists the settings in each file.

- A relative path is resolved against the folder that contains the settings file.
- An unknown setting is an error. The server reports all errors in the file together.
- Top-level settings must appear above the first `[table]` header."""

_TYPES: Final[dict[Any, str]] = {
    int: "integer",
    str: "string",
    bool: "boolean",
    date: "date",
    Path: "path",
    ExternalKey: "key URI",
    tuple[str, ...]: "list of strings",
    dict[str, str]: "table of strings",
}


def generate() -> str:
    index = [(render_link(f"`{name}`", name), process) for name, _, process in FILES]
    blocks = [INTRODUCTION, render_table(("File", "Configures"), index)]
    for name, config_class, _ in FILES:
        blocks += [f"## `{name}`", *_render_settings(config_class)]
    return render_page("Settings reference", *blocks)


def _render_settings(config_class: Any) -> Iterator[str]:
    """Yield a table of the plain settings, then a section for each nested TOML table."""
    hints = get_type_hints(config_class)
    docstrings = field_docstrings(config_class)
    rows, nested = [], []
    for field in fields(config_class):
        hint, name = hints[field.name], field.name
        if name not in config_class.__annotations__:  # It is listed with the base class.
            continue
        if not field.compare:  # The loader records the file's own path in such a field.
            continue
        if get_origin(hint) is UnionType and is_dataclass(get_args(hint)[0]):  # an optional table
            hint = get_args(hint)[0]
        if is_dataclass(hint):
            nested += [f"### `[{name}]`", to_markdown(docstrings[name]), *_render_settings(hint)]
        elif get_origin(hint) is tuple and is_dataclass(row_class := get_args(hint)[0]):
            nested += [
                f"### `[[{name}]]`",
                to_markdown(docstrings[name]),
                *_render_settings(row_class),
            ]
        else:
            rows.append(
                (
                    f"`{name}`",
                    _describe_type(hint),
                    _format_default(field),
                    escape(docstrings[name]),
                )
            )
    yield render_table(("Setting", "Type", "Default", "Description"), rows)
    yield from nested


def _describe_type(hint: Any) -> str:
    if get_origin(hint) is UnionType:
        return " or ".join(
            _describe_type(option) for option in get_args(hint) if option is not NoneType
        )
    if get_origin(hint) is Literal:
        return join_code_spans(map(json.dumps, get_args(hint)))
    if get_origin(hint) is tuple and hint not in _TYPES:
        return f"list of {_describe_type(get_args(hint)[0])}"
    return _TYPES[hint]


def _format_default(field: Field[object]) -> str:
    value = field.default if field.default_factory is MISSING else field.default_factory()
    if value is MISSING:
        return "required"
    return "not set" if value is None else f"`{json.dumps(value, default=str)}`"
