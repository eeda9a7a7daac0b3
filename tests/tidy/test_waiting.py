"""Checks that tests and their harness wait only through `localnet.waiting`."""

import ast
import re
from collections.abc import Iterator

import pytest

from tests.tidy.repository import ROOT, list_tracked_files

CHECKED_FOLDERS = ("tests/", "scripts/localnet/")
WAITING_MODULE = "scripts/localnet/waiting.py"
MAY_WAIT = re.compile(r"sleep\(|\.wait\(|wait_until|wait_for\(|eventually|asyncio\.timeout\(")
GENERAL_NAME = re.compile(r"_?(wait_until(_true|_async)?|wait_for|(assert_)?eventually)")
TIMEOUTS = {
    "wait_until": (2, 0),
    "wait_until_async": (2, 0),
    "asyncio.timeout": (0, 10),
    "asyncio.wait_for": (1, 10),
}
"""The position of each function's timeout, and the seconds from which a number is refused. A
shorter timeout is one that the test expects to expire.
"""


def find_own_waits(source: str) -> list[tuple[int, str]]:
    """Return the line number and the remedy of each violation."""
    if not MAY_WAIT.search(source):
        return []
    tree, lines = ast.parse(source), source.split("\n")
    problems = {
        (node.lineno, "import wait_until from localnet.waiting")
        for node in tree.body
        if GENERAL_NAME.fullmatch(getattr(node, "name", ""))
    }
    for node in ast.walk(tree):
        if isinstance(node, ast.While | ast.For):
            problems |= {
                (sleep.lineno, "use wait_until, or say in a comment why this sleep is no poll")
                for sleep in iter_sleeps(node)
                if not re.search("# (?!noqa)", lines[sleep.end_lineno - 1])
            }
        elif isinstance(node, ast.Call) and has_own_timeout(node):
            problems.add((node.lineno, "use TIMEOUT_S or a multiple of it"))
    return sorted(problems)


def iter_sleeps(loop: ast.AST) -> Iterator[ast.Call]:
    """Yield the loop's sleeps, except those that only yield to other tasks. A timed `wait` whose
    result is ignored is a sleep too.
    """
    for node in ast.walk(loop):
        match node:
            case ast.Expr(ast.Call(ast.Attribute(attr="wait"), [ast.Constant()]) as call):
                yield call
        is_sleep = isinstance(node, ast.Call) and get_name(node).split(".")[-1] == "sleep"
        if is_sleep and not ast.unparse(node).endswith("sleep(0)"):
            yield node


def has_own_timeout(call: ast.Call) -> bool:
    if (name := get_name(call)) not in TIMEOUTS:
        return False
    position, refused_s = TIMEOUTS[name]
    keywords = [item.value for item in call.keywords if item.arg in ("timeout", "timeout_s")]
    return any(
        isinstance(timeout, ast.Constant) and (timeout.value or 0) >= refused_s
        for timeout in (*call.args[position:], *keywords)
    )


def get_name(call: ast.Call) -> str:
    match call.func:
        case ast.Name(name):
            return name
        case ast.Attribute(ast.Name(module), name):
            return f"{module}.{name}"
    return ""


def test_no_test_has_its_own_way_to_wait() -> None:
    names = [str(path.relative_to(ROOT)) for path in list_tracked_files() if path.suffix == ".py"]
    violations = [
        f"{name}:{line}: {remedy}"
        for name in names
        if name.startswith(CHECKED_FOLDERS) and name != WAITING_MODULE
        for line, remedy in find_own_waits((ROOT / name).read_text("utf-8"))
    ]
    assert not violations, "\n".join(violations)


@pytest.mark.parametrize(
    ("source", "count"),
    [
        ("while not done():\n    time.sleep(0.1)", 1),
        ("for _ in range(9):\n    await asyncio.sleep(1)  # noqa: ASYNC110", 1),
        ("while True:\n    time.sleep(0.1)  # paces the load", 0),
        ("while True:\n    await asyncio.sleep(0)", 0),
        ("while not done():\n    threading.Event().wait(0.1)", 1),
        ("while not stop.wait(0.5):\n    pay()", 0),
        ("async def eventually(condition): ...", 1),
        ("wait_until(done, 'not done', 5)", 1),
        ("wait_until(done, timeout_s=2 * TIMEOUT_S)", 0),
        ("asyncio.wait_for(task, timeout=10)", 1),
        ("asyncio.timeout(0.1)", 0),
    ],
)
def test_every_form_of_waiting_is_found(source: str, count: int) -> None:
    assert len(find_own_waits(source)) == count
