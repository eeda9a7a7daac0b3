"""Every static file that the pages load is pinned, licensed, and included in the wheel."""

import re
import tomllib
from hashlib import sha256
from pathlib import Path

import pytest

from tests.unit.services.books.web.static_files import OWN_FILES

PAGES = Path(__file__).resolve().parents[5] / "services/books/web"
PINNED_HASHES = {
    "ethers.umd.min.js": "532950515fd29ae9f7a21ceb2b68100815024d7944c3d5a92246d5b900bd703b",
    "htmx.min.js": "d6fdc75f204e6bdefa99b69bf1e6d4ac69b8a364f77929f45c13476b4000f717",
    "uPlot.iife.min.js": "19c8d4c6ad88929a79f4ae49d6f7161566dfd0ba3d15cc495e974f787eb78f1f",
    "uPlot.min.css": "df630c6a8d6f8eeaff264b50f73ce5b114f646ffd9a0bb74f049b0a00135fa04",
    "ibm-plex-sans-latin-wght-normal.woff2": "e2291e842cf5af167122a22881a740c7f2dda7716f1e8cd76680264f4a859470",
    "ibm-plex-sans-latin-ext-wght-normal.woff2": "d160e20920ae4d6556518d352d3af27a74e9b0de3d8fe17b1c1044fc75aa2f81",
}
"""Hashes of third-party files as published. `services/books/DESIGN.md` lists their versions."""


@pytest.mark.control("PCI 6.4.3", "page scripts match the hashes of their published versions")
def test_vendored_files_are_pinned_and_licensed() -> None:
    static = PAGES / "static"
    file_names = {path.name for path in static.iterdir()}
    licences = {name for name in file_names if name.endswith(".LICENSE.txt")}
    assert file_names == OWN_FILES | licences | PINNED_HASHES.keys()
    assert licences == {
        f"{name}.LICENSE.txt" for name in ("ethers", "htmx", "uPlot", "ibm-plex-sans")
    }
    assert {
        name: sha256((static / name).read_bytes()).hexdigest() for name in PINNED_HASHES
    } == PINNED_HASHES


def test_static_files_and_templates_are_packaged() -> None:
    project = tomllib.loads((PAGES.parents[2] / "pyproject.toml").read_text())
    assert {"static/*", "templates/*"} <= set(project["tool"]["setuptools"]["package-data"]["*"])
    for folder in ("static", "templates"):
        assert all(path.is_file() for path in (PAGES / folder).iterdir())


def test_templates_have_no_inline_or_external_resources() -> None:
    inline = re.compile(r"<style|\sstyle=|<script(?![^>]*\ssrc=)|\son\w+=|hx-on|javascript:")
    external = re.compile(r"""(?:src|href|action|url)\s*[=(]\s*["']?(?:https?:)?//""")
    for path in sorted((PAGES / "templates").iterdir()):
        assert inline.search(path.read_text()) is None, path.name
        assert external.search(path.read_text()) is None, path.name
