"""Generates the route pages of the node, the books service and the ISO 20022 gateway.

The pages use the same route tables and models as each server's `/openapi.json`.
"""

import json
from collections.abc import Iterator, Sequence
from typing import Any, Final, get_args

from pydantic import BaseModel
from pydantic.json_schema import JsonSchemaMode, models_json_schema

from reference.docstrings import first_sentence, to_markdown
from reference.formatting import (
    escape,
    join_code_spans,
    render_bullets,
    render_code_block,
    render_link,
    render_page,
    render_table,
    wrap,
)
from reference.json_examples import build_example, format_json, list_json_bodies
from reference.source import field_docstrings
from tallystick import __version__
from tallystick.node.api import routes as node_api
from tallystick.node.api.description import ABOUT as NODE_ABOUT
from tallystick.server.http.openapi import build_openapi_document
from tallystick.server.http.route import Route
from tallystick.services.books.app import routes as books_api
from tallystick.services.iso import api as gateway_api

Json = dict[str, Any]

_CONVENTIONS: Final = """\
The caller's access token needs at least one of the scopes that a route lists. See [Reason
codes](reason-codes.md) for the meaning of each error code. The server publishes its
[OpenAPI 3.1 document]({server}-openapi.json) at `GET /openapi.json`. The examples show the structure
of each JSON body, with placeholder values and without most optional fields.

Metrics identify each route by its route name. So does the `route_requests_per_s` setting of nodes
and the books service."""
_NODE: Final = """\
This page lists every HTTP route of a node. See [Node API](node-api.md) for authentication, errors,
limits and examples.

An observer serves only the routes that are marked in the Observer column. On an observer, every
route that needs a scope requires `read:all`, except that `/metrics` also accepts `read:metrics`."""
_BOOKS: Final = """\
This page lists every API route of the books service (the indexer). See [Books API](books-api.md)
for authentication, paging, errors, limits and examples."""
_GATEWAY: Final = """\
This page lists every HTTP route of the ISO 20022 gateway. The
[gateway guide](../guides/iso20022-gateway.md) has examples, and the
[ISO 20022 reference](iso20022.md) describes the messages."""


SERVERS: Final = {
    "node": ("Node routes", _NODE, node_api.ROUTES, NODE_ABOUT),
    "books": ("Books service routes", _BOOKS, books_api.ROUTES, books_api.ABOUT),
    "gateway": (
        "ISO 20022 gateway routes",
        _GATEWAY,
        gateway_api.list_routes(),
        gateway_api.API_DESCRIPTION,
    ),
}


def generate_files() -> Iterator[tuple[str, str]]:
    """Yield the name and text of each server's page and OpenAPI document."""
    for server, (_, _, routes, description) in SERVERS.items():
        document = build_openapi_document(routes, __version__, description)
        yield f"{server}-routes.md", _render_routes_page(server, document)
        yield f"{server}-openapi.json", format_json(document, depth=3) + "\n"


def _render_routes_page(server: str, document: Json) -> str:
    title, introduction, routes, _ = SERVERS[server]
    observer_routes = {route.name for route in node_api.observer_routes() if server == "node"}
    rows = [
        (
            render_link(f"`{_route_heading(route)}`", _route_heading(route)),
            first_sentence(route.summary),
            "yes" if route.name in observer_routes else "",
        )
        for route in routes
    ]
    blocks = [
        introduction,
        _CONVENTIONS.format(server=server),
        "## Routes",
        render_table(("Route", "Summary", "Observer"), rows),
    ]
    for route in routes:
        operation = document["paths"][route.path][route.method.lower()]
        blocks += _render_route(route, operation)
        if route.wire_format:
            continue  # the wire formats have real examples
        for part, schema in list_json_bodies(operation).items():
            if example := build_example(schema, document["components"]["schemas"]):
                blocks += [f"Example {part}:", render_code_block(format_json(example), "json")]
    return render_page(title, *blocks, "## Schemas", *_render_schemas(routes))


def _route_heading(route: Route) -> str:
    return f"{route.method} {route.path}"


def _render_route(route: Route, operation: Json) -> Iterator[str]:
    yield f"### `{_route_heading(route)}`"
    yield wrap(escape(route.summary))
    details = [
        f"**Token scopes:** {_describe_scopes(route)}",
        f"**Route name:** `{route.name}`",
    ]
    if route.request:
        details.append(f"**Request body:** {_model_link(route.request.__name__)}")
    for media_type, text in route.raw_request.items():
        details.append(f"**Request body:** `{media_type}`. {text}")
    models = [
        _model_link(model.__name__) for model in (route.response, route.short_response) if model
    ]
    if section := route.wire_format:
        models.append(
            render_link(section.lstrip("0123456789. "), section).replace("(#", "(wire-formats.md#")
        )
    details.append(
        f"**Response:** {' or '.join(models)}{', as ' if models else ''}{join_code_spans(route.media_types)}"
    )
    yield render_bullets(details)
    parameters = [
        (
            f"`{parameter['name']}`",
            parameter["in"],
            escape(parameter["description"]) + _describe_pattern(parameter),
        )
        for parameter in operation["parameters"]
        if parameter["in"] != "header"
    ]
    yield render_table(("Parameter", "In", "Description"), parameters)
    errors = [
        (
            status,
            ", ".join(
                f"`{code}`" if code.isupper() else code
                for code in response["description"].split(", ")
            ),
        )
        for status, response in operation["responses"].items()
        if status != "200"
    ]
    yield render_table(("Other status", "Codes or meaning"), errors)


def _describe_pattern(parameter: Json) -> str:
    return f" Must match `{parameter['schema']['pattern']}`." if parameter["in"] == "path" else ""


def _describe_scopes(route: Route) -> str:
    if route.scopes is None:
        return "This route does not require an access token."
    *others, last = sorted(scope.value for scope in route.scopes)
    scopes = f"{join_code_spans(others)} or `{last}`" if others else f"`{last}`"
    payer_note = (
        " A token with both `submit` and `read:accounts` can also read its own accounts' payments."
    )
    return f"The access token must have the {scopes} scope." + payer_note * route.for_payer


def _model_link(name: str) -> str:
    return render_link(f"`{name}`", name)


def _collect_models(annotation: Any, models: set[type[BaseModel]]) -> None:
    """Add the models that a type contains, at any depth, to `models`."""
    for argument in get_args(annotation):
        _collect_models(argument, models)
    if hasattr(annotation, "model_fields") and annotation not in models:
        models.add(annotation)
        for field in annotation.model_fields.values():
            _collect_models(field.annotation, models)


def _render_schemas(routes: Sequence[Route]) -> Iterator[str]:
    requests: set[type[BaseModel]] = set()
    responses: set[type[BaseModel]] = set()
    for route in routes:
        _collect_models(route.request, requests)
        _collect_models(route.response, responses)
        _collect_models(route.short_response, responses)
    models: list[tuple[type[BaseModel], JsonSchemaMode]] = [
        (model, "validation" if model in requests else "serialization")
        for model in sorted(
            requests | responses,
            key=lambda model_class: (model_class.__name__, model_class.__module__),
        )
    ]
    references, document = models_json_schema(models, ref_template="{model}")
    for model, mode in models:
        schema = document["$defs"][references[model, mode]["$ref"]]
        docstrings = {
            model.model_fields[name].alias or name: text
            for name, text in field_docstrings(model).items()
            if name in model.model_fields
        }
        rows = [
            (
                f"`{name}`",
                _describe_type(field, document["$defs"]),
                _format_default(field, name in schema.get("required", ()))
                if model in requests
                else "",
                escape(field.get("description") or docstrings.get(name, "")),
            )
            for name, field in schema["properties"].items()
        ]
        yield f"### `{model.__name__}`"
        yield to_markdown(schema.get("description", ""), "json")
        yield render_table(("Field", "Type", "Default", "Description"), rows)


def _format_default(field: Json, required: bool) -> str:
    if required:
        return "required"
    return f"`{json.dumps(field['default'])}`" if "default" in field else ""


def _describe_type(schema: Json, definitions: Json) -> str:
    """Describe a JSON schema in words, with links to the models that it uses."""
    if "$ref" in schema:
        target = definitions[schema["$ref"]]
        return (
            _model_link(target["title"])
            if "properties" in target
            else _describe_type(target, definitions)
        )
    if choices := schema.get("anyOf") or schema.get("oneOf"):
        return " or ".join(_describe_type(choice, definitions) for choice in choices)
    if "enum" in schema or "const" in schema:
        return join_code_spans(map(json.dumps, schema.get("enum") or [schema["const"]]))
    if schema.get("items"):
        return f"array of {_describe_type(schema['items'], definitions)}"
    if isinstance(schema.get("additionalProperties"), dict):
        return f"map of {_describe_type(schema['additionalProperties'], definitions)}"
    return str(schema.get("type", "any"))
