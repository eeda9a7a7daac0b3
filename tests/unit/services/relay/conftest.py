"""Reuses the books tests' fixtures for empty and populated SQLite and PostgreSQL databases."""

from tests.books.postgres import server, url
from tests.unit.services.books.conftest import database
from tests.unit.services.books.queries.conftest import ask, populated_books

__all__ = ["ask", "database", "populated_books", "server", "url"]
