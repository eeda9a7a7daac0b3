"""Reads definitions from the package's source code.

Attribute docstrings and imports under `TYPE_CHECKING` do not exist at run time, so the generators
read them from the syntax tree.
"""

import ast
import inspect
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache
from itertools import zip_longest
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]

Function = ast.FunctionDef | ast.AsyncFunctionDef


@dataclass(frozen=True, slots=True)
class Definition:
    """A class, function or variable in a module or class."""

    module: str
    name: str
    node: ast.ClassDef | Function | ast.Assign | ast.AnnAssign
    docstring: str

    def text(self, expression: ast.expr) -> str:
        """Return a part of the definition as it is written, on one line."""
        if expression.lineno != expression.end_lineno:
            return ast.unparse(expression)
        line = _lines(self.module)[expression.lineno - 1]
        return line[expression.col_offset : expression.end_col_offset].decode()

    def type_text(self, annotation: ast.expr) -> str:
        """Return an annotation without the quotes of a forward reference."""
        if isinstance(annotation, ast.Constant):
            return str(annotation.value)
        return self.text(annotation)


def _path(module: str) -> Path:
    path = ROOT.joinpath(*module.split("."))
    return path / "__init__.py" if path.is_dir() else path.with_suffix(".py")


@cache
def _lines(module: str) -> list[bytes]:
    return _path(module).read_bytes().splitlines()


@cache
def tree(module: str) -> ast.Module:
    return ast.parse(_path(module).read_bytes())


@cache
def definitions(module: str) -> dict[str, Definition]:
    """Return a module's top-level definitions by name."""
    return {each.name: each for each in _defined_in(module, tree(module).body)}


def _defined_in(module: str, body: Sequence[ast.stmt]) -> Iterator[Definition]:
    for node, following in zip_longest(body, body[1:]):
        match node:
            case ast.ClassDef() | ast.FunctionDef() | ast.AsyncFunctionDef():
                if not any(each.endswith(".setter") for each in decorators(node)):
                    yield Definition(module, node.name, node, ast.get_docstring(node) or "")
            case (
                ast.Assign(targets=[ast.Name(name) | ast.Attribute(ast.Name("self"), name)])
                | ast.AnnAssign(target=ast.Name(name) | ast.Attribute(ast.Name("self"), name))
            ):
                yield Definition(module, name, node, _string(following))


def _string(node: ast.stmt | None) -> str:
    match node:
        case ast.Expr(ast.Constant(str(text))):
            return inspect.cleandoc(text)
    return ""


def decorators(node: ast.AST) -> list[str]:
    return [ast.unparse(each) for each in getattr(node, "decorator_list", ())]


@cache
def _imports(module: str) -> dict[str, tuple[str, str]]:
    return {
        alias.asname or alias.name: (node.module, alias.name)
        for node in ast.walk(tree(module))
        if isinstance(node, ast.ImportFrom) and node.module and node.module.startswith("tallystick")
        for alias in node.names
    }


def resolve(module: str, name: str) -> Definition | None:
    """Find what `name` means in `module`, following imports and aliases such as `Old = New`.

    Return None for modules, built-ins and names from other packages.
    """
    if found := definitions(module).get(name):
        value = getattr(found.node, "value", None)
        if isinstance(value, ast.Name | ast.Attribute):
            return next(mentioned(module, value), found)
        return found
    origin = _imports(module).get(name)
    return resolve(*origin) if origin and origin != (module, name) else None


def mentioned(module: str, annotation: ast.expr) -> Iterator[Definition]:
    """Yield the package's definitions that a type annotation names."""
    match annotation:
        case ast.Constant(str(text)):
            yield from mentioned(module, ast.parse(text, mode="eval").body)
        case ast.Name(name):
            yield from filter(None, [resolve(module, name)])
        case ast.Attribute(ast.Name(holder), name) if holder in _imports(module):
            if _path(imported := ".".join(_imports(module)[holder])).exists():
                yield from filter(None, [resolve(imported, name)])
        case ast.Subscript(ast.Name("Annotated"), ast.Tuple([kind, *_])):
            yield from mentioned(module, kind)
        case ast.Subscript(ast.Name("Literal")) | ast.Call():
            pass
        case _:
            for child in ast.iter_child_nodes(annotation):
                if isinstance(child, ast.expr):
                    yield from mentioned(module, child)


def bases(kind: Definition) -> list[Definition]:
    """Return a class's base classes that belong to the package."""
    listed = kind.node.bases if isinstance(kind.node, ast.ClassDef) else []
    plain = [base.value if isinstance(base, ast.Subscript) else base for base in listed]
    return [found for base in plain for found in mentioned(kind.module, base)]


def members(kind: Definition, inherited: bool = True) -> dict[str, Definition]:
    """Return a class's members by name, including the documented attributes that `__init__`
    sets.
    """
    found: dict[str, Definition] = {}
    for base in bases(kind) if inherited else ():
        found = members(base) | found
    for member in _defined_in(kind.module, getattr(kind.node, "body", ())):
        if member.docstring or member.name not in found or isinstance(member.node, Function):
            found[member.name] = member
        if member.name == "__init__" and isinstance(member.node, ast.FunctionDef):
            for each in _defined_in(kind.module, member.node.body):
                if each.docstring:  # A class-level annotation of the attribute gives its type.
                    found[each.name] = replace(found.get(each.name, each), docstring=each.docstring)
    return found


def field_docstrings(kind: type) -> dict[str, str]:
    """Return the docstring of each field of an imported class, or an empty string if it has
    none.
    """
    found = definitions(kind.__module__)[kind.__name__]
    return {name: member.docstring for name, member in members(found).items()}
