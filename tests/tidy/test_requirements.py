"""Checks that the declared requirements are complete. `tests/services/test_extras.py` installs
them.
"""

from tests.services.extras import ROOT, lower_bound, read_declared_requirements


def test_every_requirement_has_lower_bound() -> None:
    requirements = [
        requirement for group in read_declared_requirements().values() for requirement in group
    ]
    assert [
        requirement.name for requirement in requirements if lower_bound(requirement) is None
    ] == []


def test_events_and_fraud_extras_include_books_requirements() -> None:
    groups = read_declared_requirements()
    for extra in ("events", "fraud"):
        assert set(groups["books"]) <= set(groups[extra])


def test_installation_page_lists_every_extra() -> None:
    page = (ROOT / "docs/operations/install.md").read_text()
    assert [
        extra for extra in read_declared_requirements() if extra and f"\n| `{extra}` |" not in page
    ] == []
