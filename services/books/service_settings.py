"""Turns the TOML file of a service beside the books (relay, hub, fraud) into its frozen dataclass.

Unknown settings are errors, faults are told together, and paths are relative to the file. Not here: which settings a service has.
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
    """Return the settings that the file at `path` holds; `OperationalError` names every fault of it.

    `wrong`: finds what no type can say. `wants`: by setting, what it takes, for those where the type's own message would not help.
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
        return f"there is no setting {name!r}" + "".join(f" (but {each!r})" for each in near)
    if fault == "missing":
        return f"{name} is missing"
    if name in wants:
        return f"{name}: {wants[name]}"
    if fault.startswith("int_"):
        return f"{name}: is a whole number"
    return f"{name}: {message[:1].lower()}{message[1:]}"
