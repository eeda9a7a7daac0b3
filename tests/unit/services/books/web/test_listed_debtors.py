"""A listed debtor stays stopped after the bank disables instant payments."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

from sqlalchemy import update

from tallystick.services.database.tables.gateway import MESSAGES, State
from tallystick.services.iso.messages.message_ids import derive_message_key
from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.services.iso.payment.payment_processor import PaymentProcessor
from tallystick.services.iso.store import message_store
from tests.books.receiving_bank import WRITER, open_receiving_bank
from tests.unit.network.iso20022.samples import UETR, parse_single_message
from tests.unit.services.iso.instant_samples import build_instant

NAME = "Halvard Isenkrau"


def route_without_instant_payments(gateway, payment):
    """Return the reason code of a payment to the gateway's own account: AC03 unless stopped."""
    route = SimpleNamespace(
        customer=None, original=None, obstacle=None, payee=gateway.account.account
    )
    processor = SimpleNamespace(
        _ledger=AsyncMock(instant=SimpleNamespace(is_enabled=False)),
        _screening=gateway.screening,
        _database=gateway.database,
        _writer=WRITER,
        _apply_customer_limits=AsyncMock(),
        _wallet=gateway.account,
    )
    known = {payment[0].number: (*payment, route, None)}
    _, ((_, verdict),) = gateway.run(
        PaymentProcessor._route_payments(processor, [payment], known, 0)
    )
    return verdict.reason


def test_stop_outlasts_the_setting_until_officers_decide(tmp_path):
    with open_receiving_bank(tmp_path) as gateway:
        run, database, payer = gateway.run, gateway.database, gateway.account.account
        gateway.bank.import_name(NAME)
        text = build_instant(UETR, gateway.ledger.now_ms).replace("Müller &amp; Söhne", NAME)
        message = parse_single_message(text := text.replace("BANKDEFF", "BANKFRPP"))
        assert run(gateway.returns._intake.ingest_file([text.encode()])).rejection is None
        (row,) = run(
            database.read(message_store.find_messages, [derive_message_key(message)])
        ).values()
        payment = row, message
        assert not gateway.screening.debtors.may_have_stops
        gateway.screening.is_instant = lambda *_: True  # as if signed before the setting changed
        run(gateway.screening.screen_rejected(payer, [payment], {row.number: Verdict("RJCT")}))
        end = update(MESSAGES).values(state=int(State.ENDED))
        run(database.write(lambda connection: connection.execute(end).rowcount))
        gateway.screen()
        assert route_without_instant_payments(gateway, payment) == "MS03"
        gateway.restart()
        assert route_without_instant_payments(gateway, payment) == "MS03"
        gateway.bank.decide(NAME, "clear_hit")
        assert route_without_instant_payments(gateway, payment) == "AC03"
