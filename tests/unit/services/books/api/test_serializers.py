"""A struct encodes to exactly the same bytes as the model that is derived from it."""

from pathlib import Path

from tallystick.services.books.api.schemas import Line, Payment
from tallystick.services.books.api.serializers import (
    encode_compact_json,
    serialize_history_entry,
    serialize_payment,
)
from tallystick.services.database.queries.filters import PaymentQuery
from tallystick.services.database.queries.payments import list_entries, list_payments
from tallystick.services.database.visibility import Viewer
from tallystick.services.sql.connections import open_database
from tests.books.ledgers import build_everyday_scenario, load_books


async def test_fast_serializers_match_model_output(
    tmp_path: Path,
) -> None:
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    books, viewer = (
        await load_books(database, build_everyday_scenario().fake_ledger),
        Viewer("supervisor", everything=True),
    )
    lines = (await books.run_query(list_entries, viewer, PaymentQuery(limit=200))).lines
    payment_lines = (await books.run_query(list_payments, viewer, PaymentQuery(limit=200))).lines
    await database.close()
    assert any(line.findings for line in lines)
    for text in [encode_compact_json(serialize_history_entry(line)) for line in lines]:
        assert Line.model_validate_json(text).model_dump_json() == text
    for text in [encode_compact_json(serialize_payment(line)) for line in payment_lines]:
        assert Payment.model_validate_json(text).model_dump_json() == text


def test_derived_model_requires_every_field_that_cannot_be_unset() -> None:
    schema = Line.model_json_schema(mode="serialization")
    optional = schema["properties"].keys() - set(schema["required"])
    assert optional == {
        "is_marker",
        "customer",
        "kind",
        "leg",
        "side",
        "reserved_change_minor",
        "cursor",
    }
    assert schema["properties"]["side"]["anyOf"][0]["enum"] == ["payer", "payee"]
    assert schema["properties"]["amount_minor"]["pattern"] == "^-?[0-9]{1,38}$"
    assert schema["additionalProperties"] is False
