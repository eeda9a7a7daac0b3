"""Shares compiled templates, SQL statements and migration scripts between the tests of a process.

A service compiles each of these once, but the tests start hundreds of services. Every result
depends only on its key, so a test behaves the same whether or not an earlier test filled the cache.
"""

from functools import cache
from pathlib import Path
from typing import Any

import pytest
from alembic.util import pyfiles
from jinja2 import Environment
from sqlalchemy import ClauseElement, TextClause
from sqlalchemy.util import LRUCache

from tallystick.services.database.migration_runner import MIGRATIONS

STATEMENTS_MAX = 3_000


def share_templates(patch: pytest.MonkeyPatch) -> None:
    """Share the code of the web pages' templates, whose environments all have the same options."""
    compile_template, codes = Environment.compile, {}

    def compile_once(
        environment: Environment, source: Any, name: Any = None, file: Any = None, **options: Any
    ) -> Any:
        if options or "/books/web/templates/" not in str(file):
            return compile_template(environment, source, name, file, **options)
        if (key := (source, name)) not in codes:
            codes[key] = compile_template(environment, source, name, file)
        return codes[key]

    patch.setattr(Environment, "compile", compile_once)


def share_sqlite_statements(patch: pytest.MonkeyPatch) -> None:
    """Give all SQLite engines one statement cache. Its keys include the dialect object, so one
    dialect compiles for all. SQL text is left out, because its columns depend on the database.
    """
    compile_statement = ClauseElement._compile_w_cache
    statements, dialects = LRUCache(STATEMENTS_MAX), {}

    def compile_once(
        statement: ClauseElement, dialect: Any, *, compiled_cache: Any, **options: Any
    ) -> Any:
        is_shared = dialect.name == "sqlite" and not isinstance(statement, TextClause)
        if is_shared and compiled_cache is not None:
            dialect, compiled_cache = dialects.setdefault(type(dialect), dialect), statements
        return compile_statement(statement, dialect, compiled_cache=compiled_cache, **options)

    patch.setattr(ClauseElement, "_compile_w_cache", compile_once)


def share_migration_scripts(patch: pytest.MonkeyPatch) -> None:
    """Load each revision once. Alembic loads all of them whenever it migrates a database."""
    load = pyfiles.load_module_py
    load_once = cache(load)

    @cache
    def is_revision(path: Any) -> bool:
        return Path(path).resolve().parent == (MIGRATIONS / "versions").resolve()

    def load_module(name: str, path: Any) -> Any:
        return (load_once if is_revision(path) else load)(name, path)

    patch.setattr(pyfiles, "load_module_py", load_module)
