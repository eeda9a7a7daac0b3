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

    def source_text(self, expression: ast.expr) -> str:
        """Return a part of the definition as it is written, on one line."""
        if expression.lineno != expression.end_lineno:
            return ast.unparse(expression)
        line = _read_source_lines(self.module)[expression.lineno - 1]
        return line[expression.col_offset : expression.end_col_offset].decode()

    def type_text(self, annotation: ast.expr) -> str:
        """Return an annotation without the quotes of a forward reference."""
        if isinstance(annotation, ast.Constant):
            return str(annotation.value)
        return self.source_text(annotation)


def _module_path(module: str) -> Path:
    path = ROOT.joinpath(*module.split("."))
    return path / "__init__.py" if path.is_dir() else path.with_suffix(".py")


@cache
def _read_source_lines(module: str) -> list[bytes]:
    return _module_path(module).read_bytes().splitlines()


@cache
def parse_module(module: str) -> ast.Module:
    return ast.parse(_module_path(module).read_bytes())


@cache
def load_definitions(module: str) -> dict[str, Definition]:
    """Return a module's top-level definitions by name."""
    return {
        definition.name: definition
        for definition in _iter_definitions(module, parse_module(module).body)
    }


def _iter_definitions(module: str, body: Sequence[ast.stmt]) -> Iterator[Definition]:
    for node, next_node in zip_longest(body, body[1:]):
        match node:
            case ast.ClassDef() | ast.FunctionDef() | ast.AsyncFunctionDef():
                if not any(decorator.endswith(".setter") for decorator in list_decorators(node)):
                    yield Definition(module, node.name, node, ast.get_docstring(node) or "")
            case (
                ast.Assign(targets=[ast.Name(name) | ast.Attribute(ast.Name("self"), name)])
                | ast.AnnAssign(target=ast.Name(name) | ast.Attribute(ast.Name("self"), name))
            ):
                yield Definition(module, name, node, _read_docstring(next_node))


def _read_docstring(node: ast.stmt | None) -> str:
    match node:
        case ast.Expr(ast.Constant(str(text))):
            return inspect.cleandoc(text)
    return ""


def list_decorators(node: ast.AST) -> list[str]:
    return [ast.unparse(decorator) for decorator in getattr(node, "decorator_list", ())]


@cache
def _load_imports(module: str) -> dict[str, tuple[str, str]]:
    return {
        alias.asname or alias.name: (node.module, alias.name)
        for node in ast.walk(parse_module(module))
        if isinstance(node, ast.ImportFrom) and node.module and node.module.startswith("tallystick")
        for alias in node.names
    }


def resolve_name(module: str, name: str) -> Definition | None:
    """Find what `name` means in `module`, following imports and aliases such as `Old = New`.

    Return None for modules, built-ins and names from other packages.
    """
    if definition := load_definitions(module).get(name):
        value = getattr(definition.node, "value", None)
        if isinstance(value, ast.Name | ast.Attribute):
            return next(find_referenced_definitions(module, value), definition)
        return definition
    origin = _load_imports(module).get(name)
    return resolve_name(*origin) if origin and origin != (module, name) else None


def find_referenced_definitions(module: str, annotation: ast.expr) -> Iterator[Definition]:
    """Yield the package's definitions that a type annotation names."""
    match annotation:
        case ast.Constant(str(text)):
            yield from find_referenced_definitions(module, ast.parse(text, mode="eval").body)
        case ast.Name(name):
            yield from filter(None, [resolve_name(module, name)])
        case ast.Attribute(ast.Name(module_alias), name) if module_alias in _load_imports(module):
            if _module_path(imported := ".".join(_load_imports(module)[module_alias])).exists():
                yield from filter(None, [resolve_name(imported, name)])
        case ast.Subscript(ast.Name("Annotated"), ast.Tuple([inner_type, *_])):
            yield from find_referenced_definitions(module, inner_type)
        case ast.Subscript(ast.Name("Literal")) | ast.Call():
            pass
        case _:
            for child in ast.iter_child_nodes(annotation):
                if isinstance(child, ast.expr):
                    yield from find_referenced_definitions(module, child)


def list_bases(class_def: Definition) -> list[Definition]:
    """Return a class's base classes that belong to the package."""
    base_nodes = class_def.node.bases if isinstance(class_def.node, ast.ClassDef) else []
    unsubscripted = [base.value if isinstance(base, ast.Subscript) else base for base in base_nodes]
    return [
        definition
        for base in unsubscripted
        for definition in find_referenced_definitions(class_def.module, base)
    ]


def list_members(kind: Definition, inherited: bool = True) -> dict[str, Definition]:
    """Return a class's members by name, including the documented attributes that `__init__`
    sets.
    """
    by_name: dict[str, Definition] = {}
    for base in list_bases(kind) if inherited else ():
        by_name = list_members(base) | by_name
    for member in _iter_definitions(kind.module, getattr(kind.node, "body", ())):
        if kind.name == "WalletBase" and "abstractmethod" in list_decorators(member.node):
            continue  # The mixin that implements the method documents it.
        if member.docstring or member.name not in by_name or isinstance(member.node, Function):
            by_name[member.name] = member
        if member.name == "__init__" and isinstance(member.node, ast.FunctionDef):
            for attribute in _iter_definitions(kind.module, member.node.body):
                if attribute.docstring:  # A class-level annotation of the attribute gives its type.
                    by_name[attribute.name] = replace(
                        by_name.get(attribute.name, attribute), docstring=attribute.docstring
                    )
    return by_name


def field_docstrings(cls: type) -> dict[str, str]:
    """Return the docstring of each field of an imported class, or an empty string if it has
    none.
    """
    definition = load_definitions(cls.__module__)[cls.__name__]
    return {name: member.docstring for name, member in list_members(definition).items()}
