"""Returns the incoming payments that compliance officers have decided to send back.

Each return enters the gateway as an ordinary pacs.004, so it is screened, approved, paid exactly
once and answered like one from the payment hub. It names no party and no reason.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from datetime import date, datetime, tzinfo
from secrets import randbits
from typing import Final

import structlog
from sqlalchemy import Connection

from tallystick.common.errors import OperationalError
from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import (
    Agent,
    BankTransfer,
    CustomerTransfer,
    PaymentIds,
    Return,
)
from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.iso20022.xml_writer import (
    agent_element,
    date_element,
    datetime_element,
    document_element,
    parent_element,
    text_element,
)
from tallystick.network.proofs.business_calendar import END_DAY
from tallystick.network.proofs.uetr_ids import UetrId, parse_uetr_id
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.money import asset_decimals, format_amount
from tallystick.network.wire.transactions.queues import date_from_number
from tallystick.services.compliance.stops import gates
from tallystick.services.compliance.stops.decisions import Step
from tallystick.services.compliance.stops.facts import Stop
from tallystick.services.compliance.stops.store import StoppedPayment, update_payment
from tallystick.services.database.queries.business_dates import load_current_calendar
from tallystick.services.database.queries.name_lookup import (
    load_assets_by_code,
    load_parties_by_account,
)
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.store.access_log import lock_access_log_head
from tallystick.services.iso.intake.duplicates import BadFile
from tallystick.services.iso.intake.validation import FileValidator
from tallystick.services.iso.messages.message_ids import (
    derive_conflict_key,
    derive_message_key,
)
from tallystick.services.iso.payment.returns import NO_MESSAGE_ID
from tallystick.services.iso.reports.account_reports import Reporter
from tallystick.services.iso.screening.return_orders import (
    derive_return_message_id,
    is_ordered_return,
)
from tallystick.services.iso.store import interbank_store, message_store
from tallystick.services.iso.store.interbank_store import Key, Side
from tallystick.services.iso.store.original_payments import read_original_subjects
from tallystick.services.iso.store.stored_messages import NewMessage, encrypt_messages
from tallystick.services.personal_data.erasure_barrier import require_not_erased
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
    """Stores and cancels one bank's ordered returns."""

    def __init__(
        self,
        reporter: Reporter,
        vault: Vault,
        validator: FileValidator,
        cancel: Callable[[bytes], Awaitable[object]],
        on_stored: Callable[[], None],
        clock_ms: Callable[[], int],
    ) -> None:
        """`cancel` uses up a ledger id, unless its payment settles first."""
        self._reporter = reporter
        self._books = reporter.books
        self._vault = vault
        self._validator = replace(validator, file_checks=[])  # those concern the hub's files
        self._cancel = cancel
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
        """Store the pacs.004 of each valid order, and cancel those whose orders are void."""
        for stop in await self._books.run_query(self._list_steps):
            if stop.return_id is None:
                continue
            if stop.step is Step.CANCEL_RETURN:
                await self._cancel(stop.return_id)
                self._on_stored()
            elif (
                stop.payment.return_message != stop.return_id
                or not await self._books.database.read(
                    self._has_own_message, stop.payment, stop.return_id
                )
            ):
                await self._store_return(stop, stop.return_id)

    def _list_steps(self, snapshot: ReadSnapshot) -> list[Stop]:
        return gates.list_return_steps(replace(snapshot, vault=self._vault), self._reporter.bank)

    def _has_own_message(
        self, connection: Connection, payment: StoppedPayment, return_id: bytes
    ) -> bool:
        rows = message_store.find_messages(connection, [return_id]).values()
        return any(
            message
            and isinstance(message.content, Return)
            and is_ordered_return(message.content, payment)
            for _, message in message_store.decrypt_intact_rows(self._vault, list(rows))
        )

    async def _store_return(self, stop: Stop, return_id: bytes) -> None:
        """Store an order's message under its attempt's id, or record why that is impossible."""
        database, refusal, run_query = self._books.database, "NARR", self._books.run_query
        asset, zone = stop.payment.asset, self._reporter.zone
        value_date = await run_query(_choose_value_date, asset, self._clock_ms(), zone)
        if value_date is None:
            return  # it waits for the calendar's renewal, because TM01 would use up an attempt
        if document := await run_query(self._build_document, stop.payment, return_id, value_date):
            now = datetime.fromtimestamp(self._clock_ms() / 1_000, zone)
            try:
                messages = await self._validator.validate([*self._validator.parse([document])], now)
            except BadFile as error:
                refusal = error.rejection.reason
            else:
                originals = await read_original_subjects(database, [messages[0].content])
                (new,) = await asyncio.to_thread(encrypt_messages, self._vault, messages, originals)
                await database.write_durably(self._claim, stop, replace(new, key=return_id))
                self._on_stored()
                return
        if refusal != stop.payment.refusal:
            await database.write_durably(update_payment, stop.payment, refusal=refusal)

    def _claim(self, connection: Connection, stop: Stop, new: NewMessage) -> None:
        """Store the message and its claim together. An unsigned return of the hub gives up the id,
        and is answered as a duplicate.
        """
        lock_access_log_head(connection, stop.payment.bank)
        rows = list(message_store.find_messages(connection, [new.key]).values())
        if rows and not message_store.lock_unsigned_messages(connection, [new.key]):
            return  # the ledger is about to show what has become of that message
        snapshot = replace(self._books.open_snapshot(connection), vault=self._vault)
        if not gates.claim_return(snapshot, stop) or self._has_own_message(
            connection, stop.payment, new.key
        ):
            return
        for row, message in message_store.decrypt_intact_rows(self._vault, rows):
            if message is not None:
                conflict_key = derive_conflict_key(derive_message_key(message), message)
                message_store.change_key(connection, row, conflict_key)
        message_store.delete_messages(connection, [new.key])  # an unreadable one
        require_not_erased(connection, self._vault, new.people)
        message_store.add_messages(connection, randbits(62), [new], self._clock_ms(), due_ms=0)

    def _build_document(
        self, snapshot: ReadSnapshot, payment: StoppedPayment, return_id: bytes, value_date: date
    ) -> bytes | None:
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
        return build_return(
            source,
            self._reporter.by,
            derive_return_message_id(payment, return_id),
            datetime.fromtimestamp(self._clock_ms() // 1_000, self._reporter.zone),
            value_date,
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


def _choose_value_date(
    snapshot: ReadSnapshot, asset: str, now_ms: int, zone: tzinfo
) -> date | None:
    """Return the first business day whose interbank cut-off a return meets, today if no calendar
    is in force, or None if the calendar has no such day.
    """
    calendar = load_current_calendar(snapshot, asset)
    day = calendar.day_at(now_ms)
    if day is not None and now_ms + CUTOFF_MARGIN_MS >= day.interbank_cutoff_ms:
        day = calendar.day_at(day.close_ms) or day
    if day is None:
        return datetime.fromtimestamp(now_ms / 1_000, zone).date()
    return None if day == END_DAY else date_from_number(day.date)
