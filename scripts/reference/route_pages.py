"""Generates the route pages of the node, the books service and the ISO 20022 gateway.

The pages use the same route tables and models as each server's `/openapi.json`.
"""

import json
from collections.abc import Iterator, Sequence
from typing import Any, Final, get_args

from pydantic import BaseModel
from pydantic.json_schema import JsonSchemaMode, models_json_schema

from reference.docstrings import summary, to_markdown
from reference.formatting import bullets, codes, escape, link, page, table, wrap
from reference.source import field_docstrings
from tallystick.node.api import routes as node_api
from tallystick.node.api.description import ABOUT as NODE_ABOUT
from tallystick.server.http.openapi import openapi_document
from tallystick.server.http.route import Route
from tallystick.services.books.api import routes as books_api
from tallystick.services.iso import api as gateway_api

Json = dict[str, Any]

_CONVENTIONS: Final = """\
The caller's access token needs at least one of the scopes that a route lists. The page
[Reason codes](reason-codes.md) explains the error codes. The server also describes these routes in
OpenAPI 3.1 format at `GET /openapi.json`."""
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


def node() -> str:
    document = openapi_document(node_api.ROUTES, "", NODE_ABOUT)
    observed = frozenset(route.name for route in node_api.observer_routes())
    return _page("Node routes", _NODE, node_api.ROUTES, document, observed)


def books() -> str:
    document = openapi_document(books_api.ROUTES, "", books_api.ABOUT)
    return _page("Books service routes", _BOOKS, books_api.ROUTES, document)


def gateway() -> str:
    document = openapi_document(gateway_api.ROUTES, "", gateway_api.ABOUT)
    return _page("ISO 20022 gateway routes", _GATEWAY, gateway_api.ROUTES, document)


def _page(
    title: str,
    introduction: str,
    routes: Sequence[Route],
    document: Json,
    observed: frozenset[str] = frozenset(),
) -> str:
    rows = [
        (
            link(f"`{_heading(route)}`", _heading(route)),
            summary(route.summary),
            "yes" * (route.name in observed),
        )
        for route in routes
    ]
    blocks = [
        introduction,
        _CONVENTIONS,
        "## Routes",
        table(("Route", "Summary", "Observer"), rows),
    ]
    for route in routes:
        blocks += _route(route, document["paths"][route.path][route.method.lower()])
    return page(title, *blocks, "## Schemas", *_schemas(routes))


def _heading(route: Route) -> str:
    return f"{route.method} {route.path}"


def _route(route: Route, operation: Json) -> Iterator[str]:
    yield f"### `{_heading(route)}`"
    yield wrap(escape(route.summary))
    facts = [
        f"**Token scopes:** {_scopes(route)}",
        f"**Route name:** Rate limit settings and metric labels call this route `{route.name}`.",
    ]
    if route.request:
        facts.append(f"**Request body:** {_model_link(route.request.__name__)}")
    models = [_model_link(each.__name__) for each in (route.response, route.short_response) if each]
    facts.append(f"**Response:** {' or '.join(models)}{', as ' * bool(models)}{codes(route.kinds)}")
    yield bullets(facts)
    parameters = [
        (f"`{each['name']}`", each["in"], escape(each.get("description", "")) or _pattern(each))
        for each in operation["parameters"]
        if each["in"] != "header"
    ]
    yield table(("Parameter", "In", "Description"), parameters)
    errors = [
        (status, ", ".join(f"`{c}`" if c.isupper() else c for c in each["description"].split(", ")))
        for status, each in operation["responses"].items()
        if status != "200"
    ]
    yield table(("Error status", "Codes"), errors)


def _pattern(parameter: Json) -> str:
    return f"Must match `{parameter['schema']['pattern']}`."


def _scopes(route: Route) -> str:
    if route.scopes is None:
        return "none; the route does not require a token"
    scopes = codes(sorted(scope.value for scope in route.scopes))
    payer = ". A token with both `submit` and `read:accounts` can also read its accounts' payments."
    return "any one of " * (len(route.scopes) > 1) + scopes + payer * route.for_payer


def _model_link(name: str) -> str:
    return link(f"`{name}`", name)


def _models_in(annotation: Any, found: set[type[BaseModel]]) -> None:
    """Add the models that a type contains, at any depth, to `found`."""
    for argument in get_args(annotation):
        _models_in(argument, found)
    if hasattr(annotation, "model_fields") and annotation not in found:
        found.add(annotation)
        for field in annotation.model_fields.values():
            _models_in(field.annotation, found)


def _schemas(routes: Sequence[Route]) -> Iterator[str]:
    requests: set[type[BaseModel]] = set()
    responses: set[type[BaseModel]] = set()
    for route in routes:
        _models_in(route.request, requests)
        _models_in(route.response, responses)
        _models_in(route.short_response, responses)
    models: list[tuple[type[BaseModel], JsonSchemaMode]] = [
        (model, "validation" if model in requests else "serialization")
        for model in sorted(requests | responses, key=lambda each: (each.__name__, each.__module__))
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
                _type(field, document["$defs"]),
                _default(field, name in schema.get("required", ())) if model in requests else "",
                escape(field.get("description") or docstrings.get(name, "")),
            )
            for name, field in schema["properties"].items()
        ]
        yield f"### `{model.__name__}`"
        yield to_markdown(schema.get("description", ""), "json")
        yield table(("Field", "Type", "Default", "Description"), rows)


def _default(field: Json, required: bool) -> str:
    if required:
        return "required"
    return f"`{json.dumps(field['default'])}`" if "default" in field else ""


def _type(schema: Json, named: Json) -> str:
    """Describe a JSON schema in words, with links to the models that it uses."""
    if "$ref" in schema:
        target = named[schema["$ref"]]
        return _model_link(target["title"]) if "properties" in target else _type(target, named)
    if choices := schema.get("anyOf") or schema.get("oneOf"):
        return " or ".join(_type(each, named) for each in choices)
    if "enum" in schema or "const" in schema:
        return codes(map(json.dumps, schema.get("enum") or [schema["const"]]))
    if schema.get("items"):
        return f"array of {_type(schema['items'], named)}"
    if isinstance(schema.get("additionalProperties"), dict):
        return f"map of {_type(schema['additionalProperties'], named)}"
    return str(schema.get("type", "any"))
