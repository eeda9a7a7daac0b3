"""The books service's OpenAPI description is generated from its routes and models, so it matches
them.
"""

import re
from typing import Any

from tallystick.network.wire.transactions.codec import ALL_KIND_NAMES, KIND_BY_NUMBER
from tallystick.server.http.openapi import build_openapi_document
from tallystick.services.books.app.routes import ABOUT, ROUTES

DOCUMENT = build_openapi_document(ROUTES, "1", ABOUT)


def get_operation(name: str) -> dict[str, Any]:
    route = next(route for route in ROUTES if route.name == name)
    spec: dict[str, Any] = DOCUMENT["paths"][route.path][route.method.lower()]
    return spec


def test_every_route_has_unique_name_and_description() -> None:
    assert len({route.name for route in ROUTES if route.summary}) == len(ROUTES)
    described = {
        (method.upper(), path) for path, item in DOCUMENT["paths"].items() for method in item
    }
    assert described == {(route.method, route.path) for route in ROUTES}


def test_parameter_patterns_accept_documented_examples() -> None:
    patterns = {
        parameter["name"]: "|".join(
            option["pattern"] for option in parameter["schema"].get("oneOf", [parameter["schema"]])
        )
        for parameter in get_operation("history")["parameters"]
    }
    for name, example in {
        "before": "48210-17",
        "after": "48210-17",
        "since": "2026-12-23T08:00:00+01:00",
        "until": "1767600000000",
        "other": "ab" * 20,
        "min_height": "48210",
        "Tallystick-Min-Height": "48210",
    }.items():
        assert re.search(patterns[name], example), name


def test_amounts_are_strings() -> None:
    line = DOCUMENT["components"]["schemas"]["Line"]["properties"]
    assert {line[name]["type"] for name in ("moved_minor", "balance_minor", "amount_minor")} == {
        "string"
    }


def test_payment_schema_lists_every_transaction_type() -> None:
    kinds = DOCUMENT["components"]["schemas"]["Payment"]["properties"]["kind"]["enum"]
    assert kinds == [*(name.lower() for name in ALL_KIND_NAMES.values()), "unknown"]
    assert ALL_KIND_NAMES.keys() == KIND_BY_NUMBER.keys()
