"""Loads the TOML configuration of the relay, ISO 20022 gateway or fraud service into a dataclass.

Unknown settings are errors, all errors are reported together, and paths are relative to the file.
Each service defines its own settings.
"""

from collections.abc import Callable, Mapping
from dataclasses import fields, replace
from difflib import get_close_matches
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from pydantic import TypeAdapter, ValidationError

from tallystick.network.wire.errors import OperationalError

if TYPE_CHECKING:
    from _typeshed import DataclassInstance

T = TypeVar("T", bound="DataclassInstance")


def settings_from(
    document: Mapping[str, Any],
    path: Path,
    kind: type[T],
    wrong: Callable[[T], list[str]],
    wants: Mapping[str, str] | None = None,
) -> T:
    """Validate the parsed file at `path` and return its settings. Raises `OperationalError` with
    all errors.

    `wrong` performs the checks that types cannot express. `wants` maps a setting to a description
    of its valid values, for cases where the default type error would not help.
    """
    try:
        config = TypeAdapter(kind).validate_python(document)
    except ValidationError as error:
        known = [each.name for each in fields(kind)]
        faults = [
            _sentence(each["type"], ".".join(map(str, each["loc"])), each["msg"], known, wants or {})
            for each in error.errors()
        ]  # fmt: skip
    else:
        faults = wrong(config)
    if faults:
        raise OperationalError(f"{path}: " + "; ".join(faults))
    paths = {
        each.name: path.parent / value
        for each in fields(config)
        if isinstance(value := getattr(config, each.name), Path)
    }
    return replace(config, **paths)


def _sentence(
    fault: str, name: str, message: str, known: list[str], wants: Mapping[str, str]
) -> str:
    if fault == "unexpected_keyword_argument":
        near = get_close_matches(name.lower(), known, 1)
        return f"unknown setting {name!r}" + "".join(f" (did you mean {each!r}?)" for each in near)
    if fault == "missing":
        return f"{name} is missing"
    if name in wants:
        return f"{name}: {wants[name]}"
    if fault.startswith("int_"):
        return f"{name}: must be an integer"
    return f"{name}: {message[:1].lower()}{message[1:]}"
