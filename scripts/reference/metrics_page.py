"""Generates `metrics.md` from the calls that declare Prometheus metrics.

Many metrics exist only in a running server with certain settings, so this module reads the
declarations from the source code. `tests/unit/deploy/alerts/test_metrics.py` compares the page with
real registries.
"""

import ast
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from reference.formatting import escape, join_code_spans, render_page, render_table, wrap
from reference.source import ROOT

SECTIONS: Final = (
    ("Nodes", ("node",), "Validators and observers export these metrics on their API port."),
    (
        "Books service",
        ("services/books", "services/database"),
        "The books service exports these metrics on its API port.",
    ),
    (
        "ISO 20022 gateway",
        ("services/iso",),
        "The gateway exports these metrics on its `listen` address.",
    ),
    (
        "Kafka relay",
        ("services/relay",),
        "The relay exports these metrics on its `listen` address.",
    ),
    (
        "Reserve service",
        ("services/reserve",),
        "The reserve service exports these metrics on its `listen` address.",
    ),
    (
        "Fraud service",
        ("services/fraud",),
        "The fraud service exports these metrics on its `listen` address.",
    ),
    (
        "HTTP requests and authentication",
        ("server/http", "server/auth"),
        "Nodes, the books service, the web3 server and the ISO 20022 gateway export these metrics.",
    ),
    (
        "Shared rate limits",
        ("server/ratelimit",),
        "Nodes, the books service and the web3 server export this metric if `limits_store` is set.",
    ),
    (
        "Credential expiry and memory",
        ("server/process",),
        "Nodes and the books service export both metrics, and every server its free memory.",
    ),
)
"""Each section's title, the folders whose metrics it lists, and its introduction."""

INTRODUCTION: Final = """\
Every Tallystick server exports Prometheus metrics at `/metrics`. This page lists the metrics of
each server. [Monitoring](../operations/monitoring.md) explains how to collect them, and the
[alert runbooks](../operations/alarms.md) explain the alerts that use them.

A histogram is exported as three series, with the suffixes `_bucket`, `_count` and `_sum`. Metrics
for an optional feature appear only if that feature is configured."""

PROCESS: Final = """\
## Process metrics

Every server exports the standard process metrics of the Prometheus client.

| Metric | Type | Description |
|---|---|---|
| `process_cpu_seconds_total` | counter | User and system CPU time. |
| `process_max_fds` | gauge | Maximum number of open file descriptors. |
| `process_open_fds` | gauge | Number of open file descriptors. |
| `process_resident_memory_bytes` | gauge | Resident memory size. |
| `process_start_time_seconds` | gauge | Start time of the process, as a Unix timestamp. |
| `process_virtual_memory_bytes` | gauge | Virtual memory size. |"""

_PREFIX: Final = "tallystick_"
_CLASS: Final = re.compile(r"(Counter|Gauge|Histogram|Summary)(MetricFamily)?")

Bindings = dict[str, ast.expr]


@dataclass(frozen=True, order=True, slots=True)
class Metric:
    """One metric, under the name that Prometheus stores."""

    name: str
    kind: str
    labels: tuple[str, ...]
    description: str


def generate() -> str:
    blocks = [INTRODUCTION]
    for title, folders, introduction in SECTIONS:
        rows = [
            (
                f"`{entry.name}`",
                entry.kind,
                join_code_spans(entry.labels),
                escape(entry.description),
            )
            for entry in sorted(
                {metric for folder in folders for metric in find_declared_metrics(folder)}
            )
        ]
        blocks += [
            f"## {title}",
            wrap(introduction),
            render_table(("Metric", "Type", "Labels", "Description"), rows),
        ]
    return render_page("Metrics reference", *blocks, PROCESS)


def find_declared_metrics(folder: str) -> Iterator[Metric]:
    """Yield the metrics that the modules in a folder declare."""
    for path in (ROOT / folder).rglob("*.py"):
        text = path.read_text("utf-8")
        if "prometheus_client" in text or "telemetry.watch(" in text:
            yield from _visit_node(ast.parse(text), {})


def _visit_node(node: ast.AST, bindings: Bindings) -> Iterator[Metric]:
    """Find declarations below `node`. Track simple assignments, and unroll loops over tables."""
    match node:
        case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(
            ast.Name(name), _, ast.expr() as value
        ):
            bindings[name] = value
        case ast.FunctionDef():
            parameters = {argument.arg for argument in node.args.args}
            bindings = {
                name: expression for name, expression in bindings.items() if name not in parameters
            }
        case ast.For(ast.Tuple(targets), rows) if _resolve_items(rows, bindings):
            for row in _resolve_items(rows, bindings):
                values = dict(
                    zip(map(ast.unparse, targets), _resolve_items(row, bindings), strict=False)
                )
                for statement in node.body:
                    yield from _visit_node(statement, bindings | values)
            return
        case ast.Call() if metric := _parse_declaration(node, bindings):
            yield metric
    for child in ast.iter_child_nodes(node):
        yield from _visit_node(child, bindings)


def _parse_declaration(call: ast.Call, bindings: Bindings) -> Metric | None:
    """Read a call of a Prometheus class, or of a function that registers a node's metric."""
    function = ast.unparse(call.func).rpartition(".")[2]
    arguments = {keyword.arg: keyword.value for keyword in call.keywords}
    if function in ("watch", "register", "_counter"):
        arguments |= zip(("name", "help", "read", "label", "kind"), call.args, strict=False)
        default = "counter" if function == "_counter" else "gauge"
        prefix = _PREFIX
        kind = _evaluate_string(arguments.get("kind"), bindings) or default
        labels = [arguments.get("label")]
    elif class_match := _CLASS.fullmatch(function):
        arguments |= zip(("name", "help", "labelnames"), call.args, strict=False)
        prefix = ""
        kind = class_match[1].lower()
        labels = [*_resolve_items(arguments.get("labels") or arguments.get("labelnames"), bindings)]
    else:
        return None
    name = _evaluate_string(arguments.get("name"), bindings)
    description = _evaluate_string(arguments.get("help"), bindings)
    if not name or not description:
        return None
    label_names = tuple(filter(None, (_evaluate_string(label, bindings) for label in labels)))
    suffix = "_total" if kind == "counter" else ""
    return Metric(prefix + name + suffix, kind, label_names, description)


def _resolve_items(node: ast.expr | None, bindings: Bindings) -> list[ast.expr]:
    value = bindings.get(node.id) if isinstance(node, ast.Name) else node
    return value.elts if isinstance(value, ast.Tuple | ast.List) else []


def _evaluate_string(node: ast.expr | None, bindings: Bindings) -> str | None:
    """Evaluate a string expression, or return None if its value is known only at run time."""
    match node:
        case ast.Constant(str(text)):
            return text
        case ast.Name(name) if name in bindings:
            return _evaluate_string(
                bindings[name],
                {
                    bound_name: expression
                    for bound_name, expression in bindings.items()
                    if bound_name != name
                },
            )
        case ast.FormattedValue(value):
            return _evaluate_string(value, bindings)
        case ast.JoinedStr(values):
            parts = [_evaluate_string(part, bindings) for part in values]
            return None if None in parts else "".join(filter(None, parts))
    return None
