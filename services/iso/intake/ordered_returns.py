"""Returns the incoming payments that compliance officers have decided to send back.

Each return enters the gateway as an ordinary pacs.004, so it is screened, approved, paid exactly
once and answered like one from the payment hub. It names no party and no reason.
"""

from collections.abc import Callable
from datetime import date, datetime, tzinfo
from typing import Final

import structlog

from tallystick.common.errors import OperationalError
from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import Agent, BankTransfer, CustomerTransfer, PaymentIds
from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.iso20022.xml_writer import (
    agent_element,
    date_element,
    datetime_element,
    document_element,
    parent_element,
    text_element,
)
from tallystick.network.proofs.uetr_ids import UetrId, parse_uetr_id
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.money import asset_decimals, format_amount
from tallystick.network.wire.transactions.queues import date_from_number
from tallystick.services.compliance.screening.releases import (
    build_payment_release,
    is_permitted,
)
from tallystick.services.compliance.screening.stopped_payments import (
    StoppedPayment,
    load_stopped_payments,
    update_payment,
)
from tallystick.services.database.queries.business_dates import load_current_calendar
from tallystick.services.database.queries.name_lookup import (
    load_assets_by_code,
    load_parties_by_account,
)
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.screening import STOPPED
from tallystick.services.iso.intake.file_intake import Intake
from tallystick.services.iso.messages.message_ids import response_message_id
from tallystick.services.iso.payment.returns import NO_MESSAGE_ID
from tallystick.services.iso.reports.account_reports import Reporter
from tallystick.services.iso.store import interbank_store
from tallystick.services.iso.store.interbank_store import Key, Side
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.changes import Topic

MESSAGE_NAME: Final = "pacs.004.001.09"
REASON: Final = "MS03"
"""Reason not specified."""
INTERVAL_S: Final = 1.0
CUTOFF_MARGIN_MS: Final = 60_000
"""A return that is this close to the interbank cut-off is dated the next business day."""

log = structlog.get_logger("iso")


class OrderedReturns:
    """Passes one bank's ordered returns to the intake."""

    def __init__(
        self,
        reporter: Reporter,
        vault: Vault,
        intake: Intake,
        on_stored: Callable[[], None],
        clock_ms: Callable[[], int],
    ) -> None:
        self._reporter = reporter
        self._books = reporter.books
        self._vault = vault
        self._intake = intake
        self._on_stored = on_stored
        self._clock_ms = clock_ms

    async def run(self) -> None:
        """Send returns until cancelled."""
        changes = self._books.database.watch(Topic.RECORDS)
        while True:
            try:
                await self.send_due_returns()
            except (OperationalError, Refused) as error:
                log.debug("cannot store returns; will retry", why=str(error))
            await changes.wait(interval_s=INTERVAL_S)

    async def send_due_returns(self) -> None:
        """Store the pacs.004 of each payment whose return is due.

        After a crash between the two writes, the intake recognizes the return by its UETR.
        """
        database = self._books.database
        is_due = STOPPED.c.due_ms >= 0, STOPPED.c.state == "return_due"
        payments = await database.read(
            load_stopped_payments, *is_due, STOPPED.c.bank == self._reporter.bank
        )
        for payment in payments:
            release = build_payment_release("return_payment", payment)
            if not await database.read(is_permitted, payment.bank, release):
                continue  # the fraud service undoes it
            refusal = "NARR"
            if (document := await self._books.run_query(self._build_document, payment)) is not None:
                rejection = (await self._intake.ingest_file([document])).rejection
                refusal = "" if rejection is None else rejection.reason
            if not refusal:
                await database.write_durably(
                    update_payment, payment, state="return_sent", refusal=""
                )
                self._on_stored()
            elif refusal != payment.refusal:
                await database.write_durably(update_payment, payment, refusal=refusal)

    def _build_document(self, snapshot: ReadSnapshot, payment: StoppedPayment) -> bytes | None:
        """Return a payment's pacs.004, or None if it cannot be returned."""
        payer = load_parties_by_account(snapshot, [payment.payer])[payment.payer]
        key = Key(Side.RECEIVED, payer.participant or 0, payment.payment)
        rows = list(interbank_store.fetch_rows(snapshot.connection, [key]).values())
        original = next(iter(interbank_store.decrypt_payments(self._vault, rows)), None)
        credit = payment.payer, payment.asset, payment.amount_minor
        source: Message | tuple[UetrId, Amount, Agent]
        if original and (original[0].payer, original[0].asset, original[0].amount_minor) == credit:
            source = original[1]
        else:
            exponent = load_assets_by_code(snapshot, [payment.asset])[payment.asset].exponent
            minor, rest = divmod(
                payment.amount_minor * 10 ** asset_decimals(payment.asset), 10**exponent
            )
            if rest or (uetr_id := parse_uetr_id(payment.payment)) is None:
                return None
            agent = Agent(None, None, None, None, snapshot.banks.name_of(key.bank))
            source = uetr_id, Amount(payment.asset, minor), agent
        now_ms, zone = self._clock_ms(), self._reporter.zone
        return build_return(
            source,
            self._reporter.by,
            response_message_id(payment.digest, "return"),
            datetime.fromtimestamp(now_ms // 1_000, zone),
            _choose_value_date(snapshot, payment.asset, now_ms, zone),
        )


def build_return(
    original: Message | tuple[UetrId, Amount, Agent],
    writer: RespondingBank,
    message_id: str,
    now: datetime,
    value_date: date,
) -> bytes | None:
    """Return the pacs.004 for the whole of a pacs.008 or pacs.009, or None for another payment."""
    instructing: Agent | None
    if not isinstance(original, Message):
        (message_type, uetr, _), total, instructing = original
        name, original_id = f"{message_type}.001.08", NO_MESSAGE_ID
        ids, agent = PaymentIds(None, None, None, uetr), None
    elif isinstance(payment := original.content, CustomerTransfer | BankTransfer):
        name, original_id, ids = original.name, payment.message_id, payment.ids
        total, instructing, agent = payment.amount, payment.instructing, payment.debtor_agent
        if isinstance(payment, BankTransfer):
            agent = agent or payment.debtor
    else:
        return None
    currency = total.currency
    amount = format_amount(total.minor, asset_decimals(currency))
    header = parent_element(
        "GrpHdr",
        text_element("MsgId", message_id),
        datetime_element("CreDtTm", now),
        text_element("NbOfTxs", "1"),
        parent_element("SttlmInf", text_element("SttlmMtd", "CLRG")),
    )
    transaction = parent_element(
        "TxInf",
        text_element("RtrId", message_id),
        parent_element(
            "OrgnlGrpInf",
            text_element("OrgnlMsgId", original_id),
            text_element("OrgnlMsgNmId", name),
        ),
        text_element("OrgnlInstrId", ids.instruction),
        text_element("OrgnlEndToEndId", ids.end_to_end),
        text_element("OrgnlTxId", ids.transaction),
        text_element("OrgnlUETR", ids.uetr, 36),
        f'<OrgnlIntrBkSttlmAmt Ccy="{currency}">{amount}</OrgnlIntrBkSttlmAmt>',
        f'<RtrdIntrBkSttlmAmt Ccy="{currency}">{amount}</RtrdIntrBkSttlmAmt>',
        date_element("IntrBkSttlmDt", value_date),
        agent_element("InstgAgt", writer.agent),
        agent_element("InstdAgt", instructing),
        parent_element("RtrRsnInf", parent_element("Rsn", text_element("Cd", REASON))),
        "" if ids.uetr else parent_element("OrgnlTxRef", agent_element("DbtrAgt", agent)),
    )
    return document_element(MESSAGE_NAME, parent_element("PmtRtr", header, transaction)).encode()


def _choose_value_date(snapshot: ReadSnapshot, asset: str, now_ms: int, zone: tzinfo) -> date:
    """Return the first business day whose interbank cut-off a return meets, or else today."""
    calendar = load_current_calendar(snapshot, asset)
    day = calendar.day_at(now_ms)
    if day is not None and now_ms + CUTOFF_MARGIN_MS >= day.interbank_cutoff_ms:
        day = calendar.day_at(day.close_ms) or day
    if day is None:
        return datetime.fromtimestamp(now_ms / 1_000, zone).date()
    return date_from_number(day.date)
