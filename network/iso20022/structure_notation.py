"""A compact notation for the elements of a message, their order and cardinality, and its compiler.

Each line defines a group: `Name = …` is a sequence, and `Name | …` is a choice. An element is
written `Tag:what`, where `what` is one of:

- another group, or a format from `field_formats`;
- a number: text of at most that many characters;
- `/A/B`: one of these codes;
- `code4`: a code of at most 4 characters in `Cd`, or proprietary text in `Prtry`.

`Tag?` is optional, `Tag*` and `Tag+` may repeat, and `Tag*3` occurs at most three times. `&Tag`
expands to the agents Tag1 to Tag3 with their accounts.
"""

import re
from dataclasses import dataclass, field
from functools import cache
from typing import Final

from tallystick.network.iso20022.field_formats import (
    FORMATS,
    FieldFormat,
    make_enum_format,
    make_text_format,
)

UNBOUNDED: Final = 10**9


@dataclass(slots=True)
class Group:
    """The content model of an element: a sequence or choice of child elements."""

    name: str
    choice: bool = False
    parts: dict[str, "Part"] = field(default_factory=dict)
    required: tuple["Part", ...] = ()
    free: bool = False
    """Whether any content is allowed, as in an extension that another party defines."""


@dataclass(frozen=True, slots=True)
class Part:
    """One child element of a group, with its position and cardinality."""

    tag: str
    place: int
    min_occurs: int
    max_occurs: int
    content: Group | FieldFormat
    follows: range = range(0)
    """The positions of the children that it may directly follow, with -1 for the group's start. It
    does not include its own.
    """


FREE: Final = Group("anything", free=True)

_PART_PATTERN: Final = re.compile(r"(\w+)(\?|\*\d*|\+)?:(\S+)")
_CARDINALITIES: Final = {"": (1, 1), "?": (0, 1), "*": (0, UNBOUNDED), "+": (1, UNBOUNDED)}


def compile_groups(*texts: str) -> dict[str, Group]:
    """Compile group definitions, which may refer to each other. Later ones override earlier
    ones.
    """
    lines = [line.split(None, 2) for text in texts for line in text.strip().splitlines() if line]
    groups = {name: Group(name, operator == "|") for name, operator, _ in lines}
    for name, parts in {name: parts for name, _, parts in lines}.items():
        _populate_group(groups[name], _expand_shorthand(parts), groups)
    return groups


def _expand_shorthand(parts: str) -> str:
    """Expand the `&Tag` shorthand in a message definition.

    It stands for three optional agent elements, Tag1 to Tag3, each with an optional account
    element.
    """
    return re.sub(
        r"&(\w+)",
        lambda match: " ".join(
            f"{match[1]}{n}?:Agent {match[1]}{n}Acct?:Account" for n in (1, 2, 3)
        ),
        parts,
    )


def _populate_group(group: Group, parts: str, groups: dict[str, Group]) -> None:
    last_required = -1
    for position, match in enumerate(_PART_PATTERN.finditer(parts)):
        tag = match[1]
        cardinality = match[2] or ""
        type_spec = match[3]
        min_occurs, max_occurs = _CARDINALITIES.get(cardinality) or (0, int(cardinality[1:]))
        content = _resolve_content_type(type_spec, groups)
        follows = range(-1, 0) if group.choice else range(last_required, position)
        group.parts[tag] = Part(tag, position, min_occurs, max_occurs, content, follows)
        if min_occurs:
            last_required = position
    group.required = tuple(part for part in group.parts.values() if part.min_occurs)


def _resolve_content_type(type_spec: str, groups: dict[str, Group]) -> Group | FieldFormat:
    if type_spec.isdigit():
        return make_text_format(int(type_spec))
    if type_spec.startswith("/"):
        return make_enum_format(type_spec[1:])
    if type_spec.startswith("code"):
        return _build_code_group(int(type_spec[4:]))
    if type_spec == "free":
        return FREE
    return groups.get(type_spec) or FORMATS[type_spec]


@cache
def _build_code_group(length_max: int) -> Group:
    """Return the definition of an element that holds an ISO code (`Cd`) or proprietary text
    (`Prtry`).
    """
    group = Group("code", choice=True)
    _populate_group(group, f"Cd:{length_max} Prtry:35", {})
    return group
