"""Searches the store for payments by the ids from which no ledger id follows.

Such an id need not be unique, so the other ids, the amount and the value date that a request gives
must match too.
"""

from typing import Final

from sqlalchemy import Connection, Table, select

from tallystick.network.iso20022.business_rules import NO_TRANSACTION_IDS
from tallystick.network.iso20022.entry_details import extract_details
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import (
    AskedPayment,
    BankTransfer,
    CustomerTransfer,
    Initiation,
    Original,
    Return,
)
from tallystick.network.proofs.uetr_ids import MESSAGE_TYPES, UetrId, parse_uetr_id
from tallystick.services.database.tables.gateway import MESSAGES, State
from tallystick.services.iso.messages.bank_codes import is_same_bank
from tallystick.services.iso.messages.execution_dates import value_date
from tallystick.services.iso.messages.message_ids import get_uetr
from tallystick.services.iso.messages.payment_status import PENDING, Verdict
from tallystick.services.iso.messages.transaction_ids import get_ledger_uetr, list_uetrs
from tallystick.services.iso.store.message_index import is_index_complete
from tallystick.services.iso.store.message_store import decrypt_intact_rows, find_messages
from tallystick.services.iso.store.search_tokens import compute_text_tokens
from tallystick.services.personal_data.vault import Vault

MATCHES_MAX: Final = 30
"""Maximum number of stored messages that are compared with one request."""

AMBIGUOUS: Final = Verdict(PENDING, None, "Several payments have this id. Give the payment's UETR.")
_OTHER_DEBTOR: Final = Verdict(
    PENDING,
    None,
    "This TxId was used with another debtor agent. Give DbtrAgt or the payment's UETR.",
)
_NOT_INDEXED: Final = Verdict(
    PENDING, None, "The gateway is still indexing its stored messages. Give the payment's UETR."
)


def search_keys(
    connection: Connection, vault: Vault, table: Table, original: Original
) -> list[bytes] | Verdict:
    """Return the keys of the messages that have the most specific id of a request. Return PDNG if
    that list would be incomplete.
    """
    texts = {
        "transaction_token": original.ids.transaction,
        "end_to_end_token": original.ids.end_to_end,
        "instruction_token": original.ids.instruction,
        "message_token": original.message_id,
    }
    name = next((name for name, text in texts.items() if text not in NO_TRANSACTION_IDS), None)
    if name is None:
        return []
    if not is_index_complete(connection, table.c[name]):
        return _NOT_INDEXED
    tokens = compute_text_tokens(vault, texts[name] or "")
    query = select(table.c.key).where(table.c[name].in_(tokens))
    keys = list(connection.scalars(query.limit(MATCHES_MAX + 1)))
    return AMBIGUOUS if len(keys) > MATCHES_MAX else keys


def search_sent_payment(
    connection: Connection, vault: Vault, request: AskedPayment
) -> UetrId | Verdict | None:
    """Return the one stored outgoing payment that fits a request without a UETR, None if none
    does, or else PDNG. The UETR that derives from the request is left to `PaymentFinder`.
    """
    keys = search_keys(connection, vault, MESSAGES, request.original)
    if isinstance(keys, Verdict):
        return keys
    rows = find_messages(connection, keys).values()
    released = [row for row in rows if row.state is not State.CHECKED]
    matches: dict[str, UetrId] = {}
    for row, message in decrypt_intact_rows(vault, sorted(released, key=lambda row: row.key)):
        id_ = parse_uetr_id(row.key)
        is_candidate = id_ and id_.message_type in list_requested_types(request.original)
        if id_ and is_candidate and message and matches_request(message, request):
            if _may_mean_other_debtor(message, request):
                return _OTHER_DEBTOR
            matches.setdefault(id_.uetr, id_)
    matches.pop(get_ledger_uetr(request.original), None)
    return AMBIGUOUS if len(matches) > 1 else next(iter(matches.values()), None)


def _may_mean_other_debtor(message: Message, request: AskedPayment) -> bool:
    """Return whether only the `TxId` matches, which each debtor agent chooses independently."""
    original, agent = request.original, extract_details(message).debtor_agent
    is_other_agent = (
        request.has_default_agent and is_same_bank(agent, original.debtor_agent) is False
    )
    has_transaction_id = original.ids.transaction not in NO_TRANSACTION_IDS
    return is_other_agent and has_transaction_id and original.ids.end_to_end in NO_TRANSACTION_IDS


def list_requested_types(original: Original) -> tuple[str, ...]:
    """Return the types of ledger id that a request can mean. A return must be named."""
    name = (original.message_name or "")[:8]
    return (name,) if name in MESSAGE_TYPES else ("pacs.008", "pacs.009")


def matches_request(message: Message, request: AskedPayment) -> bool:
    """Return whether nothing in a request contradicts a payment message."""
    details, original = extract_details(message), request.original
    pairs = (
        (details.ids.uetr, original.ids.uetr),
        (details.ids.transaction, original.ids.transaction),
        (details.ids.end_to_end, original.ids.end_to_end),
        (details.ids.instruction, original.ids.instruction),
    )
    if any(len({*pair}.difference(NO_TRANSACTION_IDS)) > 1 for pair in pairs):
        return False
    is_other_message = original.message_id not in (details.message_id, *NO_TRANSACTION_IDS)
    if is_other_message and not get_ledger_uetr(original):  # customers repeat end-to-end ids
        return False
    if _has_other_terms(message, original):
        return False
    content, debtor_agent = message.content, details.debtor_agent
    if isinstance(content, Return):
        debtor_agent = content.original.debtor_agent
    elif is_same_bank(details.creditor_agent, request.creditor_agent) is False:
        return False
    is_other_debtor = is_same_bank(debtor_agent, original.debtor_agent) is False
    return request.has_default_agent or not is_other_debtor


def _has_other_terms(message: Message, original: Original) -> bool:
    """Return whether a request gives another amount or value date than a payment has.

    Recurring payments may differ in nothing else. A ledger id stays the same when its date changes.
    """
    match message.content:
        case CustomerTransfer() | BankTransfer() as payment:
            amount = payment.amount
        case Initiation(batches=(batch,)) if batch.orders:
            amount = batch.orders[0].amount
        case _:
            return False
    if original.amount not in (None, amount):
        return True
    is_identified = get_uetr(message) in list_uetrs(original)
    return not is_identified and original.settlement_date not in (None, value_date(message))
