"""Every static file that the pages load is pinned, licensed, and included in the wheel."""

import re
import tomllib
from hashlib import sha256
from pathlib import Path

import pytest

PAGES = Path(__file__).resolve().parents[5] / "services/books/web"
PINNED = {
    "htmx.min.js": "d6fdc75f204e6bdefa99b69bf1e6d4ac69b8a364f77929f45c13476b4000f717",
    "uPlot.iife.min.js": "19c8d4c6ad88929a79f4ae49d6f7161566dfd0ba3d15cc495e974f787eb78f1f",
    "uPlot.min.css": "df630c6a8d6f8eeaff264b50f73ce5b114f646ffd9a0bb74f049b0a00135fa04",
    "ibm-plex-sans-latin-wght-normal.woff2": "e2291e842cf5af167122a22881a740c7f2dda7716f1e8cd76680264f4a859470",
    "ibm-plex-sans-latin-ext-wght-normal.woff2": "d160e20920ae4d6556518d352d3af27a74e9b0de3d8fe17b1c1044fc75aa2f81",
}
"""Hashes of third-party files as published. `docs/guides/web-interface.md` lists their versions."""
OURS = {
    "asked.js", "books.css", "books.js", "cases.css", "controls.css", "mark.svg", "notices.css",
    "pay.js", "queue.css",
}  # fmt: skip


@pytest.mark.control("PCI 6.4.3", "page scripts match the hashes of their published versions")
def test_files_of_others_are_the_pinned_ones_with_their_licences_beside_them() -> None:
    static = PAGES / "static"
    found = {path.name for path in static.iterdir()}
    licences = {name for name in found if name.endswith(".LICENSE.txt")}
    assert found == OURS | licences | PINNED.keys()
    assert licences == {f"{name}.LICENSE.txt" for name in ("htmx", "uPlot", "ibm-plex-sans")}
    assert {name: sha256((static / name).read_bytes()).hexdigest() for name in PINNED} == PINNED


def test_nothing_lies_where_a_wheel_would_not_look() -> None:
    project = tomllib.loads((PAGES.parents[2] / "pyproject.toml").read_text())
    assert {"static/*", "templates/*"} <= set(project["tool"]["setuptools"]["package-data"]["*"])
    for folder in ("static", "templates"):
        assert all(path.is_file() for path in (PAGES / folder).iterdir())


def test_no_template_has_a_script_or_style_that_the_policy_would_refuse() -> None:
    inline = re.compile(r"<style|\sstyle=|<script(?![^>]*\ssrc=)|\son\w+=|hx-on|javascript:")
    elsewhere = re.compile(r"""(?:src|href|action|url)\s*[=(]\s*["']?(?:https?:)?//""")
    for path in sorted((PAGES / "templates").iterdir()):
        assert inline.search(path.read_text()) is None, path.name
        assert elsewhere.search(path.read_text()) is None, path.name
