"""Generates `python-sdk.md` from the public modules' signatures and docstrings."""

import ast
from collections import Counter
from collections.abc import Iterator
from typing import Final

from reference import source
from reference.docstrings import first_sentence, to_inline_markdown, to_markdown
from reference.formatting import (
    WIDTH,
    escape,
    render_code_block,
    render_link,
    render_page,
    render_table,
    wrap,
)
from reference.source import Definition, Function

MODULES: Final = (
    "tallystick.outcomes",
    "tallystick.errors",
    "tallystick",
    "tallystick.hub",
    "tallystick.testing",
    "tallystick.web3",
)
"""The public modules. A name that several of them export is described under the first."""

DOCUMENTED_ATTRIBUTES: Final = {"Wallet": ("account", "books", "network", "signer")}
"""Classes whose other attributes are the SDK's own components, which applications do not need."""
DOCUMENTED_MEMBERS: Final = {"BooksClient": ("hit_batches", "hits", "note_references", "payees")}
"""Classes whose other members exist to implement the methods of `Wallet`."""
DESCRIBED_ELSEWHERE: Final = {"RejectReason": "[Reason codes](reason-codes.md) lists the values."}

INTRODUCTION: Final = """\
This page lists every public name of the Python SDK. For worked examples, see
[Send payments](../guides/send-payments.md) and [Accept payments](../guides/accept-payments.md).

## What is public

Applications may rely on the following:

- The names on this page, imported from `tallystick`, `tallystick.errors`, `tallystick.outcomes`,
  `tallystick.hub`, `tallystick.testing` or `tallystick.web3`.
- The attributes of the [returned types](#returned-types). The SDK creates these objects for you.
  The modules that define the returned types are internal.
- Four submodules that the manual's examples import: `tallystick.network.wire.genesis`,
  `tallystick.network.iso20022.messages`, `tallystick.network.iso20022.values` and
  `tallystick.network.card_numbers`.
- The command `python -m tallystick.node`.

Any module not listed here is internal and may change in any release, including the modules in
`tallystick.wallet`, `tallystick.node` and `tallystick.services`. Names that start with an
underscore are also internal."""


Exports = dict[Definition, str]
"""Each public definition, and the module under which the page describes it."""


def generate() -> str:
    exports: Exports = {}
    for module in MODULES:
        for definition in find_exports(module).values():
            exports.setdefault(definition, module)
    blocks = [INTRODUCTION]
    for module in sorted(MODULES):
        names = find_exports(module)
        blocks += [
            f"## Module `{module}`",
            render_table(("Name", "Summary"), (_build_index_row(*item) for item in names.items())),
        ]
        for definition in dict.fromkeys(names.values()):
            if exports[definition] == module:
                blocks += _render_definition(definition, exports)
    blocks += ["## Returned types", "The public API returns the types in this section."]
    returned_types = _find_returned_types(exports)
    classes = [
        candidate for candidate in returned_types if isinstance(candidate.node, ast.ClassDef)
    ]
    name_counts = Counter(candidate.name for candidate in (*exports, *classes))
    for definition in classes:
        heading, *body = _render_definition(definition, exports)
        if name_counts[definition.name] > 1:
            heading += f" ({definition.module.rpartition('.')[2].replace('_', ' ')})"
        blocks += [heading, *body]
    aliases = [
        (
            f"`{candidate.name}`",
            f"`{candidate.source_text(candidate.node.value)}`",
            escape(candidate.docstring),
        )
        for candidate in returned_types
        if isinstance(candidate.node, ast.Assign)
    ]
    blocks += ["## Type aliases", render_table(("Name", "Definition", "Description"), aliases)]
    return render_page("Python SDK reference", *blocks)


def find_exports(module: str) -> dict[str, Definition]:
    """Return a module's public names: its `__all__`, or else its classes and functions."""
    definitions = source.load_definitions(module)
    match definitions.get("__all__"):
        case Definition(node=ast.Assign(value=all_value)):
            names = ast.literal_eval(all_value)
        case _:
            names = [
                name
                for name, definition in definitions.items()
                if isinstance(definition.node, ast.ClassDef | Function)
            ]
    names = sorted(names, key=lambda name: (name != "Wallet", name != "BlockingWallet", name))
    resolved = {
        name: source.resolve_name(module, name) for name in names if not name.startswith("_")
    }
    return {name: definition for name, definition in resolved.items() if definition}


def _build_index_row(name: str, definition: Definition) -> tuple[str, str]:
    description = (
        first_sentence(definition.docstring)
        if name == definition.name
        else f"Another name for `{definition.name}`."
    )
    return render_link(f"`{name}`", definition.name), description


def _list_public_members(class_def: Definition, exports: Exports) -> dict[str, Definition]:
    """Return a class's public members, except those that a public base class already lists."""
    members = source.list_members(class_def)
    for base in source.list_bases(class_def):
        if base in exports:
            inherited = source.list_members(base)
            members = {
                name: member for name, member in members.items() if inherited.get(name) != member
            }
    return {
        name: member
        for name, member in members.items()
        if not name.startswith("_")
        and name in DOCUMENTED_MEMBERS.get(class_def.name, members)
        and (name in DOCUMENTED_ATTRIBUTES.get(class_def.name, members) or _is_method(member))
    }


def _is_method(member: Definition) -> bool:
    is_property = any("property" in decorator for decorator in source.list_decorators(member.node))
    return isinstance(member.node, Function) and not is_property


def _get_annotation(definition: Definition) -> ast.expr | None:
    """Return the type of an attribute, or the return type of a function."""
    match definition.node:
        case ast.Assign([ast.Attribute()], ast.Call(ast.Name() as constructor)):
            return constructor if constructor.id[0].isupper() else None
    return getattr(definition.node, "returns", None) or getattr(definition.node, "annotation", None)


def _find_returned_types(exports: Exports) -> list[Definition]:
    """Return the types that the public names lead to, directly or through attributes."""
    seen = set(exports)
    pending = list(exports)
    while pending:
        definition = pending.pop()
        members = [
            member
            for member in _list_public_members(definition, exports).values()
            if definition in exports or not _is_method(member)
        ]
        annotations = [
            (candidate.module, _get_annotation(candidate)) for candidate in (definition, *members)
        ]
        if isinstance(definition.node, ast.Assign):
            annotations.append((definition.module, definition.node.value))
        for module, annotation in annotations:
            for candidate in (
                source.find_referenced_definitions(module, annotation) if annotation else ()
            ):
                if candidate not in seen and _is_type(candidate):
                    seen.add(candidate)
                    pending.append(candidate)
    return sorted(seen - set(exports), key=lambda candidate: (candidate.name, candidate.module))


def _is_type(definition: Definition) -> bool:
    if isinstance(definition.node, ast.Assign) and "TypeVar(" in definition.source_text(
        definition.node.value
    ):
        return False
    is_internal = definition.name.startswith("_") or definition.module.startswith("tallystick.node")
    return not is_internal and not isinstance(definition.node, Function)


def _render_definition(definition: Definition, exports: Exports) -> Iterator[str]:
    yield f"### `{definition.name}`"
    if isinstance(definition.node, ast.ClassDef):
        yield from _render_class(definition, definition.node, exports)
        return
    if isinstance(definition.node, Function):
        yield render_code_block(_format_signature(definition, definition.node), "python")
    elif isinstance(definition.node, ast.Assign):
        value = definition.source_text(definition.node.value)
        yield render_code_block(wrap(value, f"{definition.name} = "), "python")
    else:
        type_text = definition.type_text(definition.node.annotation)
        value_node = definition.node.value
        suffix = (
            f" = {definition.source_text(value_node)}"
            if value_node and type_text == "TypeAlias"
            else f": {type_text}"
        )
        yield render_code_block(definition.name + suffix, "python")
    yield to_markdown(definition.docstring)


def _render_class(class_def: Definition, node: ast.ClassDef, exports: Exports) -> Iterator[str]:
    internal = {base.name for base in source.list_bases(class_def) if base not in exports}
    base_names = [
        text for base in node.bases if (text := class_def.source_text(base)) not in internal
    ]
    yield render_code_block(
        f"class {class_def.name}" + (f"({', '.join(base_names)})" if base_names else ""), "python"
    )
    yield to_markdown(class_def.docstring)
    members = _list_public_members(class_def, exports)
    if class_def.name in DESCRIBED_ELSEWHERE:
        yield DESCRIBED_ELSEWHERE[class_def.name]
        members = {
            name: member for name, member in members.items() if isinstance(member.node, Function)
        }
    wrappers = {
        name: target
        for name, member in members.items()
        if (target := _find_wrapped_heading(member))
    }
    own_members = [member for name, member in members.items() if name not in wrappers]
    attributes = [_build_attribute_row(member) for member in own_members if not _is_method(member)]
    yield render_table(("Attribute", "Type or value", "Description"), attributes)
    if wrappers:
        links = ", ".join(
            render_link(f"`{name}`", target) for name, target in sorted(wrappers.items())
        )
        yield wrap(f"See `Wallet` for the following members: {links}.")
    methods = sorted(
        filter(_is_method, own_members), key=lambda member: (member.name != "connect", member.name)
    )
    if len(methods) > 8:
        rows = [
            (
                render_link(f"`{method.name}`", f"{class_def.name}.{method.name}"),
                first_sentence(method.docstring),
            )
            for method in methods
        ]
        yield render_table(("Method", "Summary"), rows)
    constructor = source.list_members(class_def, inherited=False).get("__init__")
    if constructor and constructor.docstring and class_def in exports:
        methods.insert(0, constructor)
    for method in methods:
        yield from _render_method(class_def, method)


def _render_method(class_def: Definition, method: Definition) -> Iterator[str]:
    assert isinstance(method.node, Function)
    yield f"#### `{class_def.name}.{method.name}`"
    yield render_code_block(_format_signature(method, method.node), "python")
    yield to_markdown(method.docstring)


def _find_wrapped_heading(member: Definition) -> str | None:
    """Return the heading of the `Wallet` member whose documentation a blocking member reuses."""
    match member.node:
        case (
            ast.Assign(value=ast.Call(args=[ast.Attribute(ast.Name("Wallet"), name)]))
            | ast.FunctionDef(
                decorator_list=[*_, ast.Call(args=[ast.Attribute(ast.Name("Wallet"), name)])]
            )
        ):
            members = source.list_members(find_exports("tallystick")["Wallet"])
            target = members[name]
            return f"Wallet.{target.name}" if _is_method(target) else "Wallet"
    return None


def _build_attribute_row(member: Definition) -> tuple[str, str, str]:
    type_text = ""
    if annotation := _get_annotation(member):
        type_text = member.type_text(annotation)
    value = getattr(member.node, "value", None)
    if isinstance(value, ast.Constant):
        type_text = " = ".join(filter(None, [type_text, member.source_text(value)]))
    return f"`{member.name}`", type_text and f"`{type_text}`", to_inline_markdown(member.docstring)


def _format_signature(definition: Definition, node: Function) -> str:
    """Format a function's signature without `self` and `cls`."""
    args = node.args
    positional = [*args.posonlyargs, *args.args]
    defaults = [None] * (len(positional) - len(args.defaults)) + args.defaults
    parts = [
        _format_parameter(definition, argument, default)
        for argument, default in zip(positional, defaults, strict=True)
        if argument.arg not in ("self", "cls")
    ]
    if args.vararg or args.kwonlyargs:
        parts.append(
            "*" + (_format_parameter(definition, args.vararg, None) if args.vararg else "")
        )
    parts += [
        _format_parameter(definition, argument, default)
        for argument, default in zip(args.kwonlyargs, args.kw_defaults, strict=True)
    ]
    if args.kwarg:
        parts.append("**" + _format_parameter(definition, args.kwarg, None))
    start = ("async " if isinstance(node, ast.AsyncFunctionDef) else "") + f"def {node.name}("
    end = ")" + (f" -> {definition.type_text(node.returns)}" if node.returns else "")
    line = start + ", ".join(parts) + end
    if len(line) > WIDTH - 20:
        line = "\n".join([start, *(f"    {part}," for part in parts), end])
    shown_decorators = ("classmethod", "staticmethod", "contextmanager", "pytest.fixture")
    decorator_lines = [
        f"@{decorator}\n"
        for decorator in source.list_decorators(node)
        if decorator.startswith(shown_decorators)
    ]
    return "".join(decorator_lines) + line


def _format_parameter(definition: Definition, parameter: ast.arg, default: ast.expr | None) -> str:
    annotation = f": {definition.type_text(parameter.annotation)}" if parameter.annotation else ""
    return parameter.arg + annotation + (f" = {definition.source_text(default)}" if default else "")
