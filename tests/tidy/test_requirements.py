"""Checks that the declared requirements are complete. `tests/services/test_extras.py` installs
them.
"""

from tests.services.extras import ROOT, declared, lower_bound


def test_every_requirement_has_a_lower_bound() -> None:
    requirements = [each for group in declared().values() for each in group]
    assert [each.name for each in requirements if lower_bound(each) is None] == []


def test_the_services_that_read_the_books_include_their_requirements() -> None:
    groups = declared()
    for extra in ("events", "fraud"):
        assert set(groups["books"]) <= set(groups[extra])


def test_the_installation_page_lists_every_extra() -> None:
    page = (ROOT / "docs/operations/install.md").read_text()
    assert [extra for extra in declared() if extra and f"\n| `{extra}` |" not in page] == []
