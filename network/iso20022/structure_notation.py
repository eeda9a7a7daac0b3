"""Which elements a message has, in which order and how often: a small notation, and what it is compiled to.

One line a group: `Name = …` for elements in this order, `Name | …` for one of them. An element is `Tag:what`, where `what` is another group,
a format (`field_formats`), a number (a text of at most so many characters), `/A/B` (one of these codes) or `code4` (a code of at most 4 characters in `Cd`,
or another text in `Prtry`). `Tag?` may be missing, `Tag*` and `Tag+` may repeat, `Tag*3` up to three times. `&Tag` are Tag1 to Tag3, agents with
their accounts.
"""

import re
from dataclasses import dataclass, field
from functools import cache
from typing import Final

from tallystick.network.iso20022.field_formats import FORMATS, Format, one_of, text_of

UNBOUNDED: Final = 10**9


@dataclass(slots=True)
class Group:
    """What may stand within an element."""

    name: str
    choice: bool = False
    parts: dict[str, "Part"] = field(default_factory=dict)
    required: tuple["Part", ...] = ()
    free: bool = False
    """Anything may stand there: it is somebody else's."""


@dataclass(frozen=True, slots=True)
class Part:
    """One element of a group."""

    tag: str
    place: int
    least: int
    most: int
    content: Group | Format


FREE: Final = Group("anything", free=True)

_PART: Final = re.compile(r"(\w+)(\?|\*\d*|\+)?:(\S+)")
_TIMES: Final = {"": (1, 1), "?": (0, 1), "*": (0, UNBOUNDED), "+": (1, UNBOUNDED)}


def groups_of(*texts: str) -> dict[str, Group]:
    """Compile groups that may name each other. A later definition replaces an earlier one."""
    lines = [line.split(None, 2) for text in texts for line in text.strip().splitlines() if line]
    groups = {name: Group(name, sign == "|") for name, sign, _ in lines}
    for name, parts in {name: parts for name, _, parts in lines}.items():
        _fill(groups[name], _spelled_out(parts), groups)
    return groups


def _spelled_out(parts: str) -> str:
    """With three agents and their accounts in the place of `&Tag`."""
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
    """A code of a public list, or a text of one's own."""
    group = Group("code", choice=True)
    _fill(group, f"Cd:{length_max} Prtry:35", {})
    return group
