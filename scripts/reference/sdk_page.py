"""Generates `python-sdk.md` from the public modules' signatures and docstrings."""

import ast
from collections import Counter
from collections.abc import Iterator
from typing import Final

from reference import source
from reference.docstrings import inline, summary, to_markdown
from reference.formatting import WIDTH, codes, escape, fenced, link, page, table, wrap
from reference.source import Definition, Function

MODULES: Final = (
    "tallystick.outcomes",
    "tallystick.errors",
    "tallystick",
    "tallystick.testing",
    "tallystick.web3",
)
"""The public modules. A name that several of them export is described under the first."""

DOCUMENTED_ATTRIBUTES: Final = {"Wallet": ("account", "books", "network", "signer")}
"""Classes whose other attributes are the SDK's own components, which applications do not need."""
DOCUMENTED_MEMBERS: Final = {"BooksClient": ("hits", "note_references", "payees")}
"""Classes whose other members exist to implement the methods of `Wallet`."""
DESCRIBED_ELSEWHERE: Final = {"RejectReason": "[Reason codes](reason-codes.md) lists the values."}

INTRODUCTION: Final = """\
This page lists every public name of the Python SDK. For worked examples, see
[Send payments](../guides/send-payments.md), [Accept payments](../guides/accept-payments.md) and
[Test your app](../guides/test-your-app.md).

## What is public

Applications may rely on the following:

- The names on this page, imported from `tallystick`, `tallystick.errors`, `tallystick.outcomes`,
  `tallystick.testing` or `tallystick.web3`.
- The attributes of the [returned types](#returned-types). The SDK creates these objects for you.
  The modules that define them are internal.
- Four deeper modules that the manual's examples import: `tallystick.network.wire.genesis`,
  `tallystick.network.iso20022.messages`, `tallystick.network.iso20022.values` and
  `tallystick.network.card_numbers`.
- The command `python -m tallystick.node`.

Every other module is internal and may change in any release. This includes the modules in
`tallystick.wallet`, `tallystick.node` and `tallystick.services`. Names that start with an
underscore are also internal.

Some names have an earlier spelling, which keeps working without a warning."""


Exports = dict[Definition, str]
"""Each public definition, and the module under which the page describes it."""


def generate() -> str:
    exports: Exports = {}
    for module in MODULES:
        for found in exported(module).values():
            exports.setdefault(found, module)
    blocks = [INTRODUCTION]
    for module in sorted(MODULES):
        names = exported(module)
        blocks += [
            f"## Module `{module}`",
            table(("Name", "Summary"), (_index_row(*each) for each in names.items())),
        ]
        for found in dict.fromkeys(names.values()):
            if exports[found] == module:
                blocks += _describe(found, exports)
    blocks += ["## Returned types", "The public functions and attributes return these types."]
    returned = _returned(exports)
    classes = [each for each in returned if isinstance(each.node, ast.ClassDef)]
    names_used = Counter(each.name for each in (*exports, *classes))
    for found in classes:
        heading, *body = _describe(found, exports)
        if names_used[found.name] > 1:
            heading += f" ({found.module.rpartition('.')[2].replace('_', ' ')})"
        blocks += [heading, *body]
    aliases = [
        (f"`{each.name}`", f"`{each.text(each.node.value)}`", escape(each.docstring))
        for each in returned
        if isinstance(each.node, ast.Assign)
    ]
    blocks += ["## Type aliases", table(("Name", "Definition", "Description"), aliases)]
    return page("Python SDK reference", *blocks)


def exported(module: str) -> dict[str, Definition]:
    """Return a module's public names: its `__all__`, or else its classes and functions."""
    own = source.definitions(module)
    match own.get("__all__"):
        case Definition(node=ast.Assign(value=listed)):
            names = ast.literal_eval(listed)
        case _:
            names = [n for n, each in own.items() if isinstance(each.node, ast.ClassDef | Function)]
    names = sorted(names, key=lambda name: (name != "Wallet", name != "BlockingWallet", name))
    found = {name: source.resolve(module, name) for name in names if not name.startswith("_")}
    return {name: each for name, each in found.items() if each}


def _index_row(name: str, found: Definition) -> tuple[str, str]:
    about = summary(found.docstring) if name == found.name else f"Another name for `{found.name}`."
    return link(f"`{name}`", found.name), about


def _members(kind: Definition, exports: Exports) -> dict[str, Definition]:
    """Return a class's public members, except those that a public base class already lists."""
    found = source.members(kind)
    for base in source.bases(kind):
        if base in exports:
            inherited = source.members(base)
            found = {name: each for name, each in found.items() if inherited.get(name) != each}
    return {
        name: each
        for name, each in found.items()
        if not name.startswith("_")
        and name in DOCUMENTED_MEMBERS.get(kind.name, found)
        and (
            name in DOCUMENTED_ATTRIBUTES.get(kind.name, found)
            or _is_method(each)
            or _alias_of(each, found)
        )
    }


def _is_method(member: Definition) -> bool:
    is_property = any("property" in each for each in source.decorators(member.node))
    return isinstance(member.node, Function) and not is_property


def _annotation(found: Definition) -> ast.expr | None:
    """Return the type of an attribute, or the return type of a function."""
    match found.node:
        case ast.Assign([ast.Attribute()], ast.Call(ast.Name() as constructor)):
            return constructor if constructor.id.istitle() else None
    return getattr(found.node, "returns", None) or getattr(found.node, "annotation", None)


def _returned(exports: Exports) -> list[Definition]:
    """Return the types that the public names lead to, directly or through attributes."""
    seen, pending = set(exports), list(exports)
    while pending:
        found = pending.pop()
        parts = [
            member
            for member in _members(found, exports).values()
            if found in exports or not _is_method(member)
        ]
        annotations = [(each.module, _annotation(each)) for each in (found, *parts)]
        if isinstance(found.node, ast.Assign):
            annotations.append((found.module, found.node.value))
        for module, annotation in annotations:
            for each in source.mentioned(module, annotation) if annotation else ():
                if each not in seen and _is_type(each):
                    seen.add(each)
                    pending.append(each)
    return sorted(seen - set(exports), key=lambda each: (each.name, each.module))


def _is_type(found: Definition) -> bool:
    if isinstance(found.node, ast.Assign) and "TypeVar(" in found.text(found.node.value):
        return False
    is_internal = found.name.startswith("_") or found.module.startswith("tallystick.node")
    return not is_internal and not isinstance(found.node, Function)


def _describe(found: Definition, exports: Exports) -> Iterator[str]:
    yield f"### `{found.name}`"
    if isinstance(found.node, ast.ClassDef):
        yield from _class(found, found.node, exports)
        return
    if isinstance(found.node, Function):
        yield fenced(_signature(found, found.node), "python")
    elif isinstance(found.node, ast.Assign):
        value = found.text(found.node.value)
        yield fenced(wrap(value, f"{found.name} = "), "python")
    else:
        kind, given = found.type_text(found.node.annotation), found.node.value
        shown = f" = {found.text(given)}" if given and kind == "TypeAlias" else f": {kind}"
        yield fenced(found.name + shown, "python")
    yield to_markdown(found.docstring)


def _class(kind: Definition, node: ast.ClassDef, exports: Exports) -> Iterator[str]:
    internal = {base.name for base in source.bases(kind) if base not in exports}
    shown = [text for base in node.bases if (text := kind.text(base)) not in internal]
    yield fenced(f"class {kind.name}" + f"({', '.join(shown)})" * bool(shown), "python")
    yield to_markdown(kind.docstring)
    members = _members(kind, exports)
    if kind.name in DESCRIBED_ELSEWHERE:
        yield DESCRIBED_ELSEWHERE[kind.name]
        members = {name: each for name, each in members.items() if isinstance(each.node, Function)}
    aliases = {name: old for name, each in members.items() if (old := _alias_of(each, members))}
    wrappers = {name: old for name, each in members.items() if (old := _wrapper_of(each))}
    own = [each for name, each in members.items() if name not in aliases | wrappers]
    attributes = [_attribute_row(each) for each in own if not _is_method(each)]
    yield table(("Attribute", "Type or value", "Description"), attributes)
    if wrappers:
        links = ", ".join(link(f"`{name}`", target) for name, target in sorted(wrappers.items()))
        yield wrap(f"These members are described under `Wallet`: {links}.")
    methods = sorted(filter(_is_method, own), key=lambda each: (each.name != "connect", each.name))
    if len(methods) > 8:
        rows = [
            (link(f"`{m.name}`", f"{kind.name}.{m.name}"), summary(m.docstring)) for m in methods
        ]
        yield table(("Method", "Summary"), rows)
    constructor = source.members(kind, inherited=False).get("__init__")
    if constructor and constructor.docstring and kind in exports:
        methods.insert(0, constructor)
    for method in methods:
        yield from _method(kind, method, [name for name in aliases if aliases[name] == method.name])


def _method(kind: Definition, method: Definition, aliases: list[str]) -> Iterator[str]:
    assert isinstance(method.node, Function)
    yield f"#### `{kind.name}.{method.name}`"
    yield fenced(_signature(method, method.node), "python")
    yield to_markdown(method.docstring)
    if aliases:
        yield f"Also available as {codes(aliases)}."


def _alias_of(member: Definition, members: dict[str, Definition]) -> str | None:
    """Return `new` for a method that is defined as `old = new`."""
    match member.node:
        case ast.Assign(value=ast.Name(name)) if name in members:
            return name
    return None


def _wrapper_of(member: Definition) -> str | None:
    """Return the heading of the `Wallet` member whose documentation a blocking member reuses."""
    match member.node:
        case (
            ast.Assign(value=ast.Call(args=[ast.Attribute(ast.Name("Wallet"), name)]))
            | ast.FunctionDef(
                decorator_list=[*_, ast.Call(args=[ast.Attribute(ast.Name("Wallet"), name)])]
            )
        ):
            members = source.members(exported("tallystick")["Wallet"])
            target = members[_alias_of(members[name], members) or name]
            return f"Wallet.{target.name}" if _is_method(target) else "Wallet"
    return None


def _attribute_row(member: Definition) -> tuple[str, str, str]:
    shown = ""
    if annotation := _annotation(member):
        shown = member.type_text(annotation)
    value = getattr(member.node, "value", None)
    if isinstance(value, ast.Constant):
        shown = " = ".join(filter(None, [shown, member.text(value)]))
    return f"`{member.name}`", shown and f"`{shown}`", inline(member.docstring)


def _signature(found: Definition, node: Function) -> str:
    """Format a function's signature without `self` or `cls`."""
    given = node.args
    positional = [*given.posonlyargs, *given.args]
    defaults = [None] * (len(positional) - len(given.defaults)) + given.defaults
    parts = [
        _parameter(found, each, default)
        for each, default in zip(positional, defaults, strict=True)
        if each.arg not in ("self", "cls")
    ]
    if given.vararg or given.kwonlyargs:
        parts.append("*" + (_parameter(found, given.vararg, None) if given.vararg else ""))
    parts += [
        _parameter(found, each, default)
        for each, default in zip(given.kwonlyargs, given.kw_defaults, strict=True)
    ]
    if given.kwarg:
        parts.append("**" + _parameter(found, given.kwarg, None))
    start = "async " * isinstance(node, ast.AsyncFunctionDef) + f"def {node.name}("
    end = ")" + (f" -> {found.type_text(node.returns)}" if node.returns else "")
    line = start + ", ".join(parts) + end
    if len(line) > WIDTH - 20:
        line = "\n".join([start, *(f"    {part}," for part in parts), end])
    shown = ("classmethod", "staticmethod", "contextmanager", "pytest.fixture")
    marks = [f"@{each}\n" for each in source.decorators(node) if each.startswith(shown)]
    return "".join(marks) + line


def _parameter(found: Definition, parameter: ast.arg, default: ast.expr | None) -> str:
    kind = f": {found.type_text(parameter.annotation)}" if parameter.annotation else ""
    return parameter.arg + kind + (f" = {found.text(default)}" if default else "")
