"""The fast serializers produce exactly the same bytes as the models."""

from pathlib import Path

from tallystick.services.books.api.schemas import Line, Payment
from tallystick.services.books.api.serializers import event_document, json_text, payment_document
from tallystick.services.books.database import open_database
from tallystick.services.books.queries import PaymentQuery, entries, payments
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import everyday, filled_books


async def test_lines_and_payments_are_written_as_their_models_would_write_them(
    tmp_path: Path,
) -> None:
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    books, viewer = (
        await filled_books(database, everyday().town),
        Viewer("supervisor", everything=True),
    )
    lines = (await books.ask(entries, viewer, PaymentQuery(limit=200))).lines
    found = (await books.ask(payments, viewer, PaymentQuery(limit=200))).lines
    await database.close()
    assert any(line.findings for line in lines)
    for text in [json_text(event_document(line)) for line in lines]:
        assert Line.model_validate_json(text).model_dump_json() == text
    for text in [json_text(payment_document(each)) for each in found]:
        assert Payment.model_validate_json(text).model_dump_json() == text
