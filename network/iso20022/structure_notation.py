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

from tallystick.network.iso20022.field_formats import FORMATS, Format, one_of, text_of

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
    least: int
    most: int
    content: Group | Format


FREE: Final = Group("anything", free=True)

_PART: Final = re.compile(r"(\w+)(\?|\*\d*|\+)?:(\S+)")
_TIMES: Final = {"": (1, 1), "?": (0, 1), "*": (0, UNBOUNDED), "+": (1, UNBOUNDED)}


def compile_groups(*texts: str) -> dict[str, Group]:
    """Compile group definitions, which may refer to each other. Later ones override earlier
    ones.
    """
    lines = [line.split(None, 2) for text in texts for line in text.strip().splitlines() if line]
    groups = {name: Group(name, sign == "|") for name, sign, _ in lines}
    for name, parts in {name: parts for name, _, parts in lines}.items():
        _fill(groups[name], _spelled_out(parts), groups)
    return groups


def _spelled_out(parts: str) -> str:
    """Expand the `&Tag` shorthand in a message definition.

    It stands for three optional agent elements, Tag1 to Tag3, each with an optional account
    element.
    """
    return re.sub(
        r"&(\w+)",
        lambda found: " ".join(
            f"{found[1]}{n}?:Agent {found[1]}{n}Acct?:Account" for n in (1, 2, 3)
        ),
        parts,
    )


def _fill(group: Group, parts: str, groups: dict[str, Group]) -> None:
    for place, found in enumerate(_PART.finditer(parts)):
        tag, times, what = found[1], found[2] or "", found[3]
        least, most = _TIMES.get(times) or (0, int(times[1:]))
        group.parts[tag] = Part(tag, place, least, most, _content(what, groups))
    group.required = tuple(part for part in group.parts.values() if part.least)


def _content(what: str, groups: dict[str, Group]) -> Group | Format:
    if what.isdigit():
        return text_of(int(what))
    if what.startswith("/"):
        return one_of(what[1:])
    if what.startswith("code"):
        return _coded(int(what[4:]))
    if what == "free":
        return FREE
    return groups.get(what) or FORMATS[what]


@cache
def _coded(length_max: int) -> Group:
    """Return the definition of an element that holds an ISO code (`Cd`) or proprietary text
    (`Prtry`).
    """
    group = Group("code", choice=True)
    _fill(group, f"Cd:{length_max} Prtry:35", {})
    return group
