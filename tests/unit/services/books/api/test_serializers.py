"""The fast serializers produce exactly the same bytes as the models."""

from pathlib import Path

from tallystick.services.books.api.schemas import Line, Payment
from tallystick.services.books.api.serializers import event_document, json_text, payment_document
from tallystick.services.books.database.connections import open_database
from tallystick.services.books.database.visibility import Viewer
from tallystick.services.books.queries import PaymentQuery, list_entries, payments
from tests.books.ledgers import build_everyday_scenario, load_books


async def test_fast_serializers_match_model_output(
    tmp_path: Path,
) -> None:
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    books, viewer = (
        await load_books(database, build_everyday_scenario().town),
        Viewer("supervisor", everything=True),
    )
    lines = (await books.ask(list_entries, viewer, PaymentQuery(limit=200))).lines
    payment_lines = (await books.ask(payments, viewer, PaymentQuery(limit=200))).lines
    await database.close()
    assert any(line.findings for line in lines)
    for text in [json_text(event_document(line)) for line in lines]:
        assert Line.model_validate_json(text).model_dump_json() == text
    for text in [json_text(payment_document(line)) for line in payment_lines]:
        assert Payment.model_validate_json(text).model_dump_json() == text
