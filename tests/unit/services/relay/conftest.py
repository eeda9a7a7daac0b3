"""Databases of both kinds, empty and filled, as for the books' own tests."""

from tests.books.postgres import server, url
from tests.unit.services.books.conftest import database
from tests.unit.services.books.queries.conftest import ask, filled

__all__ = ["ask", "database", "filled", "server", "url"]
