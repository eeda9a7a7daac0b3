"""Checks that code which signs, hashes or validates data does not use Python's Unicode tables.

The tables grow with each Python release, and validators may run different releases.
`tallystick.network.wire.text_checks` uses its own frozen table instead. This check cannot detect
`int(text)`, which accepts digits from any script, so callers must match `[0-9]` first.
"""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent.parent
CHECKED_FOLDERS = ("network/wire", "network/proofs", "contracts")
EXEMPT_FILE = "network/wire/text_checks.py"

UNICODE_METHODS = frozenset(
    {
        "isprintable",
        "isalnum",
        "isalpha",
        "isdigit",
        "isdecimal",
        "isnumeric",
        "isspace",
        "isupper",
        "islower",
        "istitle",
        "isidentifier",
        "lower",
        "upper",
        "title",
        "capitalize",
        "swapcase",
        "casefold",
        "splitlines",
    }
)
WHITESPACE_METHODS = frozenset({"strip", "lstrip", "rstrip", "split", "rsplit"})
"""String methods that use the Unicode definition of whitespace when called without arguments."""
MODULES = frozenset({"unicodedata", "locale", "stringprep"})
CLASSES = re.compile(r"(?<!\\)(?:\\\\)*\\[wWdDsSbB]")
"""Regex character classes that use the Unicode tables unless the pattern is ASCII-only."""


def has_ascii_guard(call: ast.Call, tree: ast.Module) -> bool:
    """Return True if the call is guarded as in `x.isascii() and x.isdecimal()`. The tables never
    change for ASCII.
    """
    assert isinstance(call.func, ast.Attribute)
    guard = f"{ast.unparse(call.func.value)}.isascii()"
    for node in ast.walk(tree):
        if isinstance(node, ast.BoolOp) and isinstance(node.op, ast.And) and call in node.values:
            return guard in map(ast.unparse, node.values[: node.values.index(call)])
    return False


def is_enum_name_call(call: ast.Call) -> bool:
    """Return True for a call on an enum member's name, such as `Status.SETTLED.name.lower()`, whose
    text is fixed in the source.
    """
    assert isinstance(call.func, ast.Attribute)
    return isinstance(call.func.value, ast.Attribute) and call.func.value.attr == "name"


def find_unicode_uses(tree: ast.Module) -> Iterator[tuple[int, str]]:
    """Yield (line, name) for every use of the Unicode tables."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import | ast.ImportFrom):
            names = [alias.name for alias in node.names] + [getattr(node, "module", None) or ""]
            yield from ((node.lineno, name) for name in names if name in MODULES)
        elif isinstance(node, ast.Attribute) and node.attr == "UNICODE":
            yield node.lineno, "re.UNICODE"
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute):
            name, arguments = node.func.attr, node.args or node.keywords
            uses_tables = name in UNICODE_METHODS or (name in WHITESPACE_METHODS and not arguments)
            if uses_tables and not has_ascii_guard(node, tree) and not is_enum_name_call(node):
                yield node.lineno, f"{name}()"
            if ast.unparse(node.func.value) == "re" and node.args:
                pattern = node.args[0]
                is_text = isinstance(pattern, ast.Constant) and isinstance(pattern.value, str)
                ascii_only = "re.ASCII" in map(ast.unparse, node.args)
                if is_text and CLASSES.search(pattern.value) and not ascii_only:
                    yield node.lineno, f"re: {pattern.value}"


def test_validation_code_does_not_use_unicode_tables() -> None:
    violations = [
        f"{path.relative_to(ROOT)}:{line}: {name}"
        for folder in CHECKED_FOLDERS
        for path in sorted((ROOT / folder).rglob("*.py"))
        if path != ROOT / EXEMPT_FILE
        for line, name in find_unicode_uses(ast.parse(path.read_text("utf-8")))
    ]
    assert violations == []


@pytest.mark.parametrize(
    ("code", "names"),
    [
        ("x.isprintable()", ["isprintable()"]),
        ("x.strip()", ["strip()"]),
        ("x.strip(' ')", []),
        ("x.isascii() and x.isdecimal()", []),
        ("x.isdecimal() and x.isascii()", ["isdecimal()"]),
        ("y.isascii() and x.isdecimal()", ["isdecimal()"]),
        ("Status(x).name.lower()", []),
        ("import unicodedata", ["unicodedata"]),
        ("from unicodedata import name", ["unicodedata"]),
        (r"re.match(r'\w', x)", [r"re: \w"]),
        (r"re.match(r'\w', x, re.ASCII)", []),
        (r"re.match(rb'\w', x)", []),
        (r"re.match('[0-9]+', x)", []),
    ],
)
def test_unicode_check_detects_table_uses(code: str, names: list[str]) -> None:
    assert [name for _, name in find_unicode_uses(ast.parse(code))] == names
