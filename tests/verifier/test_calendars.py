"""The JavaScript verifier accepts a calendar's end day, and does not show it as a business day."""

import pytest

from tallystick.network.proofs.business_calendar import END_DAY
from tallystick.network.proofs.json_format import receipt_to_bytes
from tallystick.network.wire.genesis import genesis_to_json
from tallystick.services.database.blocks.receipts import build_receipt_at
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.sql.connections import open_database
from tests.books.ledgers import FakeLedger, load_books
from tests.books.queues import QueueScenario, make_business_day
from tests.verifier.js_verifier import encode_base64, genesis_request


@pytest.mark.parametrize(
    ("end", "afterwards"),
    [([END_DAY], "closed until the calendar is renewed"), ([], "settles around the clock")],
)
async def test_receipt_says_what_follows_the_last_day(js_verifier, tmp_path, end, afterwards):
    ledger = FakeLedger()
    ledger.seal(QueueScenario(ledger).make_set_calendar(make_business_day(6), *end))
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    await load_books(database, ledger)
    place = LedgerPosition(len(ledger.blocks), 0)
    file = receipt_to_bytes(await database.read(build_receipt_at, place))
    await database.close()
    genesis = genesis_to_json(ledger.genesis)
    assert js_verifier.verify_files(genesis, [file])[0]["ok"]
    _, rows = js_verifier.ask([genesis_request(genesis), {"describe": encode_base64(file)}])
    assert dict(rows)["business days"] == "2026-01-06"
    assert dict(rows)["afterwards"] == afterwards
