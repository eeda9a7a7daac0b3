"""The manual shows exactly the pictures that `./scripts/screenshots` takes."""

import re

from screenshots import IMAGES, VIEWS
from tests.tidy.repository import ROOT


def list_pictures(page):
    return re.findall(r"!\[[^\]]+\]\(\S*images/(\S+)\.png\)", page.read_text("utf-8"))


def test_script_files_and_pages_name_the_same_pictures():
    pages = [ROOT / "README.md", *ROOT.glob("docs/**/*.md")]
    assert {name for page in pages for name in list_pictures(page)} == set(VIEWS)
    assert {file.stem for file in IMAGES.iterdir()} == set(VIEWS)
    assert [file.name for file in IMAGES.iterdir() if file.stat().st_size > 100_000] == []


def test_every_guide_on_the_staff_path_has_a_picture():
    (row,) = re.findall(r"Work in treasury.*", (ROOT / "docs/README.md").read_text("utf-8"))
    guides = re.findall(r"\((\S+\.md)\)", row)
    assert guides
    assert [guide for guide in guides if not list_pictures(ROOT / "docs" / guide)] == []
