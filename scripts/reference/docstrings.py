"""Converts docstrings with Google-style sections, and command help, to Markdown."""

import re
import textwrap
from collections.abc import Iterator
from itertools import groupby
from typing import Final

from reference.formatting import bullets, escape, fenced, wrap

_SECTION: Final = re.compile(
    r"^(Args|Attributes|Raises|Returns|Yields|Examples?|Note):\n((?:    .*\n|\n)+)", re.MULTILINE
)
_LISTS: Final = {"Args": "Arguments", "Attributes": "Attributes", "Raises": "Raises"}
"""The sections that consist of `name: description` entries, with their titles."""


def to_markdown(docstring: str, language: str = "python") -> str:
    """Convert a cleaned docstring. Indented blocks become code blocks in `language`."""
    before, *sections = _SECTION.split(docstring + "\n")
    blocks = list(_text(before, language))
    for name, body, after in zip(sections[::3], sections[1::3], sections[2::3], strict=True):
        blocks += [
            *_section(name, textwrap.dedent(body).strip(), language),
            *_text(after, language),
        ]
    return "\n\n".join(blocks)


def summary(docstring: str) -> str:
    """Return the first sentence as one line of Markdown."""
    return re.split(r"(?<=\.) (?=[A-Z`])", escape(docstring.split("\n\n", maxsplit=1)[0]))[0]


def inline(docstring: str) -> str:
    """Convert a whole docstring to one line, for a table cell."""
    return escape(re.sub(r"Raises:\n +(\w+):", r"Raises `\1`:", docstring))


def _section(name: str, body: str, language: str) -> list[str]:
    if name in _LISTS:
        return [f"**{_LISTS[name]}**", bullets(map(_entry, re.split(r"\n+(?=\S)", body)))]
    if name.startswith("Example"):
        return [f"**{name}**", fenced(body, language)]
    return [f"**{name}**", *_text(body, language)]


def _entry(text: str) -> str:
    named = re.fullmatch(r"([\w*., ]+):\s+(.*)", text, re.DOTALL)
    return f"`{named[1]}`: {escape(named[2])}" if named else escape(text)


def _text(text: str, language: str) -> Iterator[str]:
    """Yield the paragraphs, lists and code blocks of free text."""
    paragraphs = [each for each in re.split(r"\n{2,}", text.strip("\n")) if each.strip()]
    for is_code, group in groupby(paragraphs, lambda each: each.startswith(("  ", "\b"))):
        if is_code:  # In command help, "\b" marks a paragraph that must not be wrapped again.
            lines = "\n\n".join(group)
            for block in filter(str.strip, lines.split("\b\n")):
                yield fenced(textwrap.dedent(block).strip("\n"), language)
            continue
        for paragraph in group:
            introduction, *items = re.split(r"(?:^|\n)- ", paragraph)
            yield from filter(None, [wrap(escape(introduction)), bullets(map(escape, items))])
