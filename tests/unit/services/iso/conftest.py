"""Reuses the books tests' fixtures for empty and populated SQLite and PostgreSQL databases."""

from tests.books.populated_books import ask, populated_books
from tests.books.postgres import server, url
from tests.unit.services.conftest import database

__all__ = ["ask", "database", "populated_books", "server", "url"]
