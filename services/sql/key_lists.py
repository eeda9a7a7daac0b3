"""Compares a binary column with a list of values, which PostgreSQL receives as one array.

Rendering a parameter for each value would take longer than the server's index lookup.
"""

from typing import Any

from sqlalchemy import ARRAY, LargeBinary, any_, bindparam
from sqlalchemy.ext.compiler import compiles
from sqlalchemy.sql.compiler import SQLCompiler
from sqlalchemy.sql.functions import FunctionElement


class InKeyList(FunctionElement[bool]):
    """The condition that a column has one of the values in the statement's parameter `keys`.

    Do not use it in a join. PostgreSQL would keep the plan that it chose for empty tables.
    """

    inherit_cache = True


@compiles(InKeyList)
def _compile_list(element: InKeyList, compiler: SQLCompiler, **options: Any) -> str:
    (column,) = element.clauses
    return compiler.process(column.in_(bindparam("keys", expanding=True)), **options)


@compiles(InKeyList, "postgresql")
def _compile_array(element: InKeyList, compiler: SQLCompiler, **options: Any) -> str:
    (column,) = element.clauses
    keys = bindparam("keys", type_=ARRAY(LargeBinary, dimensions=1))
    return compiler.process(column == any_(keys), **options)
