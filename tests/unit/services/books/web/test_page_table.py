"""The pages that the feature modules declare form one consistent table."""

from importlib import import_module
from pathlib import Path

import pytest

from tallystick.services import books
from tallystick.services.books.app.pages import PAGES
from tallystick.services.books.app.routes import ROUTES
from tallystick.services.books.app.web3_route import ETHEREUM

SERVED = [(endpoint.method, endpoint.path) for endpoint in (*PAGES, *ROUTES, ETHEREUM)]


def test_no_method_and_path_is_declared_twice():
    assert len(set(SERVED)) == len(SERVED)


def test_every_form_has_page_to_return_to_after_sign_in():
    forms = [page.path for page in PAGES if page.method == "POST" and not page.is_public]
    assert [path for path in forms if ("GET", path) not in SERVED] == []


@pytest.mark.parametrize("table", ["PAGES", "ROUTES"])
def test_every_declared_table_is_served(table):
    folder = Path(books.__file__).parent
    paths = [path for path in folder.rglob("*.py") if f"\n@{table}.add" in path.read_text("utf-8")]
    assert paths
    for path in paths:
        name = ".".join(path.relative_to(folder).with_suffix("").parts)
        for endpoint in getattr(import_module(f"{books.__name__}.{name}"), table):
            assert (endpoint.method, endpoint.path) in SERVED, name
