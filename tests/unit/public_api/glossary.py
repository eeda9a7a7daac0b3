"""Reads the glossary's table of renamed identifiers."""

import re
from pathlib import Path

GLOSSARY = (Path(__file__).parents[3] / "GLOSSARY.md").read_text("utf-8")


def read_renames(heading: str) -> list[tuple[str, str]]:
    section = GLOSSARY.partition(f"### {heading}\n")[2].partition("\n### ")[0]
    return re.findall(r"^\| `(.+)` \| `(.+)` \|$", section, re.MULTILINE)
