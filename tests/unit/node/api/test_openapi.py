"""Tests for the OpenAPI document, which is generated from the same routes and models that serve the
API.
"""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api.description import ABOUT
from tallystick.node.api.routes import ROUTES, observer_routes
from tallystick.node.api.schemas import to_json_value
from tallystick.server.http.error_responses import http_status_for
from tallystick.server.http.openapi import build_openapi_document
from tests.unit.network.wire import examples

DOCUMENT = build_openapi_document(ROUTES, "1", ABOUT)


def iter_refs(value: Any) -> Iterator[str]:
    if isinstance(value, dict):
        for name, item in value.items():
            if name == "$ref":
                yield item
            yield from iter_refs(item)
    elif isinstance(value, list):
        for item in value:
            yield from iter_refs(item)


def test_document_is_openapi_3_1_with_exact_routes() -> None:
    assert DOCUMENT["openapi"] == "3.1.0"
    described = {
        (method.upper(), path) for path, item in DOCUMENT["paths"].items() for method in item
    }
    assert described == {(route.method, route.path) for route in ROUTES}
    observer_document = build_openapi_document(observer_routes(), "1", ABOUT)
    assert "/v1/transactions" not in observer_document["paths"]


def test_every_ref_resolves_to_schema() -> None:
    prefix = "#/components/schemas/"
    names = {reference.removeprefix(prefix) for reference in iter_refs(DOCUMENT)}
    assert names <= set(DOCUMENT["components"]["schemas"])


def test_operation_ids_are_unique_and_path_parameters_declared() -> None:
    operations = [operation for item in DOCUMENT["paths"].values() for operation in item.values()]
    ids = [operation["operationId"] for operation in operations]
    assert len(set(ids)) == len(ids)
    for path, item in DOCUMENT["paths"].items():
        for operation in item.values():
            declared = {
                parameter["name"]
                for parameter in operation["parameters"]
                if parameter["in"] == "path"
            }
            assert declared == set(re.findall(r"\{(\w+)\}", path))


def test_only_protected_routes_declare_security() -> None:
    for route in ROUTES:
        operation = DOCUMENT["paths"][route.path][route.method.lower()]
        assert bool(operation["security"]) == (route.scopes is not None)
        assert ("401" in operation["responses"]) == (route.scopes is not None)


@pytest.mark.parametrize("reason", [reason for reason in RejectReason if not reason.on_ledger])
def test_every_refusal_maps_to_4xx_or_503(reason: RejectReason) -> None:
    status = http_status_for(reason)
    assert status in {400, 401, 403, 404, 409, 410, 421, 429, 503}
    assert reason.retryable == (status in {429, 503})
    assert (status == 421) == (reason is RejectReason.WRONG_SHARD)


def test_document_is_json_serializable() -> None:
    assert json.loads(json.dumps(DOCUMENT)) == DOCUMENT


def test_plain_json_uses_field_names_and_hex() -> None:
    document = to_json_value(examples.genesis())
    assert document["members"][0]["vote_key"] == examples.genesis().members[0].vote_key.hex()
    assert to_json_value({1: (b"\x01", None, True)}) == {"1": ["01", None, True]}
    with pytest.raises(TypeError, match="cannot convert object to JSON"):
        to_json_value(object())


def test_reference_page_lists_every_route() -> None:
    page = (Path(__file__).resolve().parents[4] / "docs/reference/node-routes.md").read_text(
        "utf-8"
    )
    assert [route.path for route in ROUTES if f"{route.path}`" not in page] == []


def test_models_have_distinct_names() -> None:
    """Pydantic qualifies both of two equal names, which would rename a released schema."""
    assert [name for name in DOCUMENT["components"]["schemas"] if "__" in name] == []
