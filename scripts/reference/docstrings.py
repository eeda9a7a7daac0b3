"""Converts docstrings with Google-style sections, and command help, to Markdown."""

import re
import textwrap
from collections.abc import Iterator
from itertools import groupby
from typing import Final

from reference.formatting import escape, render_bullets, render_code_block, wrap

_SECTION: Final = re.compile(
    r"^(Args|Attributes|Raises|Returns|Yields|Examples?|Note):\n((?:    .*\n|\n)+)", re.MULTILINE
)
_LISTS: Final = {"Args": "Arguments", "Attributes": "Attributes", "Raises": "Raises"}
"""The sections that consist of `name: description` entries, with their titles."""


def to_markdown(docstring: str, language: str = "python") -> str:
    """Convert a cleaned docstring. Indented blocks become code blocks in `language`."""
    intro, *sections = _SECTION.split(docstring + "\n")
    blocks = list(_render_text(intro, language))
    for name, body, trailing_text in zip(
        sections[::3], sections[1::3], sections[2::3], strict=True
    ):
        blocks += [
            *_render_section(name, textwrap.dedent(body).strip(), language),
            *_render_text(trailing_text, language),
        ]
    return "\n\n".join(blocks)


def first_sentence(docstring: str) -> str:
    """Return the first sentence as one line of Markdown."""
    return re.split(r"(?<=\.) (?=[A-Z`])", escape(docstring.split("\n\n", maxsplit=1)[0]))[0]


def to_inline_markdown(docstring: str) -> str:
    """Convert a whole docstring to one line, for a table cell."""
    return escape(re.sub(r"Raises:\n +(\w+):", r"Raises `\1`:", docstring))


def _render_section(name: str, body: str, language: str) -> list[str]:
    if name in _LISTS:
        return [
            f"**{_LISTS[name]}**",
            render_bullets(map(_render_entry, re.split(r"\n+(?=\S)", body))),
        ]
    if name.startswith("Example"):
        return [f"**{name}**", render_code_block(body, language)]
    return [f"**{name}**", *_render_text(body, language)]


def _render_entry(text: str) -> str:
    match = re.fullmatch(r"([\w*., ]+):\s+(.*)", text, re.DOTALL)
    return f"`{match[1]}`: {escape(match[2])}" if match else escape(text)


def _render_text(text: str, language: str) -> Iterator[str]:
    """Yield the paragraphs, lists and code blocks of free text."""
    paragraphs = [chunk for chunk in re.split(r"\n{2,}", text.strip("\n")) if chunk.strip()]
    for is_code, group in groupby(paragraphs, lambda chunk: chunk.startswith(("  ", "\b"))):
        if is_code:  # In command help, "\b" marks a paragraph that must not be wrapped again.
            lines = "\n\n".join(group)
            for block in filter(str.strip, lines.split("\b\n")):
                yield render_code_block(textwrap.dedent(block).strip("\n"), language)
            continue
        for paragraph in group:
            introduction, *items = re.split(r"(?:^|\n)- ", paragraph)
            yield from filter(
                None, [wrap(escape(introduction)), render_bullets(map(escape, items))]
            )
