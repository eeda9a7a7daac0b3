"""Derives the key that identifies an ISO 20022 message. A resent message gets the same key,
regardless of how it arrives.

A payment's key is its id on the ledger. It is derived from the UETR as in `tallystick pay`, so a
manual payment with the same UETR counts as the same payment (`network.proofs.uetr_ids`). A message
arrives with the id of the first attempt, and `payment_attempts` may move it to a later one.
"""

import re
from typing import Final
from uuid import UUID

from tallystick.common.errors import fail_invariant
from tallystick.network.iso20022.messages import Message, convert_to_base_version
from tallystick.network.iso20022.values import (
    Agent,
    BankTransfer,
    BusinessDayRequest,
    CustomerTransfer,
    Initiation,
    Party,
    Recall,
    RecallResolution,
    ReportRequest,
    Return,
    StatusRequest,
)
from tallystick.network.iso20022.versions import BASE_VERSIONS
from tallystick.network.proofs.uetr_ids import derive_payment_id, list_attempt_ids, parse_uetr_id
from tallystick.network.wire.digest import Tag
from tallystick.services.iso.messages.header_totals import list_equivalent_messages
from tallystick.services.iso.messages.transaction_ids import get_ledger_uetr

PAYMENT_CONTENT_TYPES: Final = {
    "pacs.008.001.08": CustomerTransfer,
    "pacs.009.001.08": BankTransfer,
    "pacs.004.001.09": Return,
    "pacs.004.001.10": Return,
    "pain.001.001.03": Initiation,
    "pain.001.001.09": Initiation,
}
"""The message types that move money, and their content classes. In a pain.001, each order does."""
PAYMENT_CONTENT_TYPES.update(
    (name, PAYMENT_CONTENT_TYPES[base])
    for name, base in BASE_VERSIONS.items()
    if base in PAYMENT_CONTENT_TYPES
)

_QUERIES: Final = (BusinessDayRequest, ReportRequest, StatusRequest)
_MESSAGE: Final = Tag(b"tallystick/iso/message")
_ANSWER: Final = Tag(b"tallystick/iso/answer")
_OTHER: Final = Tag(b"tallystick/iso/other-content")
_GROUP_HEADER_IDS: Final = re.compile(rb"<GrpHdr><MsgId>[^<]*</MsgId><CreDtTm>[^<]*</CreDtTm>")
_ORDER_HEADER: Final = re.compile(rb"<GrpHdr>.*?</GrpHdr>", re.DOTALL)
"""An order's identity does not depend on its submitter or on the file's creation time."""


def is_payment_message(message: Message) -> bool:
    """Return whether a stored message is a single payment. A pain.001 is not, but its orders
    are.
    """
    return message.name in PAYMENT_CONTENT_TYPES and bool(message.canonical)


def is_return_id(id_: bytes) -> bool:
    """Return whether a ledger id is that of a pacs.004."""
    return (parsed := parse_uetr_id(id_)) is not None and parsed.message_type == "pacs.004"


def derive_message_key(message: Message) -> bytes:
    """Return a message's 32-byte key: a payment's ledger id, or else a hash of sender and message
    id.
    """
    uetr = get_uetr(message)
    if uetr is not None:
        return derive_payment_id(message.name, uetr)
    if isinstance(message.content, Initiation):
        return derive_file_key(message, message.order)
    return _derive_key(message.name, *_get_sender_and_id(message), message.order)


def derive_file_key(message: Message, order: int = 0) -> bytes:
    """Derive the key that identifies a pain.001 file from its debited account and `MsgId`. If an
    order's position is given, derive that order's key instead.
    """
    content = message.content
    if not isinstance(content, Initiation):
        fail_invariant(
            "tried to get the file key of a message that is not a pain.001", name=message.name
        )
    return _derive_key("pain.001", debited_account(content) or "", content.message_id, order)


def debited_account(orders: Initiation) -> str | None:
    """Return the normalized IBAN or number of the account that a pain.001's first batch debits, or
    None if it has no batch.

    It identifies the customer: names are neither unique nor stable.
    """
    if not orders.batches:
        return None
    account = orders.batches[0].debtor_account
    return (account.iban or account.number or "").strip().upper()


def derive_legacy_key(message: Message, order: int | None = None) -> bytes | None:
    """Return the key that earlier releases gave to a pain.001, or to an order without a UETR.

    They identified the customer by the initiating party. Stores and the ledger still hold such
    keys. Returns None for every other message.

    Args:
        order: Return the key of the order at this position in the same pain.001 instead.
    """
    if not isinstance(message.content, Initiation) or get_uetr(message) is not None:
        return None
    return _derive_key(
        "pain.001.001.09", *_get_sender_and_id(message), message.order if order is None else order
    )


def list_message_keys(message: Message) -> tuple[bytes, ...]:
    """Return the database keys under which a message may be stored: the ids of its attempts,
    or else its current key and any key that earlier software versions used.

    A message that conflicts with another one is stored under neither (`derive_conflict_key`).
    """
    if get_uetr(message) is not None:
        return tuple(list_attempt_ids(derive_message_key(message)))
    legacy = derive_legacy_key(message)
    return (
        (derive_message_key(message),) if legacy is None else (derive_message_key(message), legacy)
    )


def _derive_key(name: str, sender: str, message_id: str, order: int) -> bytes:
    key = _MESSAGE.hash(repr((name, sender, message_id, order)).encode())
    # An order without a UETR is sent with a derived one, which returns and recalls then refer to.
    return derive_payment_id(name, derive_uetr(key)) if order else key


def deduplication_hash(message: Message) -> bytes:
    """Return a content hash for keys and fingerprints. Compare with `has_same_content`.

    A payment's message id and creation time are ignored. Many systems regenerate them for each
    attempt, and would pay again if they received RJCT. A query's `BizMsgIdr` is included, because
    T2 software writes NONREF in every `MsgId`.
    """
    if isinstance(message.content, _QUERIES) and message.header is not None:
        return _OTHER.hash(message.content_hash + message.header.message_id.encode())
    if not is_payment_message(message):
        return message.content_hash
    volatile_part = _ORDER_HEADER if message.order else _GROUP_HEADER_IDS
    return _OTHER.hash(volatile_part.sub(b"", convert_to_base_version(message).canonical, count=1))


def has_same_content(first: Message, second: Message) -> bool:
    """Return whether one message is a retransmission of the other, alone or in a batch."""
    return deduplication_hash(first) in map(deduplication_hash, list_equivalent_messages(second))


def get_uetr(message: Message) -> str | None:
    """Return the UETR of the payment that a message instructs, or None if there is none.

    That of an interbank payment may be derived from its `TxId` (`transaction_ids`).
    """
    match message.content:
        case (CustomerTransfer() | BankTransfer()) as payment:
            return get_ledger_uetr(payment)
        case Return(original=original):
            return get_ledger_uetr(original)
        case Initiation(batches=batches) if message.order:
            return batches[0].orders[0].ids.uetr
    return None


def derive_uetr(key: bytes) -> str:
    """Derive a deterministic UETR from the key of a payment that has none."""
    base_uuid = UUID(bytes=key[16:32])
    return str(UUID(int=base_uuid.int, version=4))


def derive_conflict_key(key: bytes, message: Message) -> bytes:
    """Return a separate key for a message that reuses an earlier one's key with different
    content.
    """
    return _OTHER.hash(key + deduplication_hash(message))


def response_message_id(key: bytes, response_kind: str) -> str:
    """Return the 32-character message id of a response. A regenerated response gets the same id."""
    return _ANSWER.hash(key + response_kind.encode()).hex()[:32]


def _get_sender_and_id(message: Message) -> tuple[str, str]:
    """Return a message's sender and its message id."""
    content = message.content
    if content is None:
        fail_invariant("tried to get the key of an invalid message", name=message.name)
    sender = None if message.header is None else message.header.sender
    match content:
        case Initiation(initiator=initiator):
            return _party_identifier(initiator), content.message_id
        case Recall(assigner=assigner) | RecallResolution(assigner=assigner):
            return _party_identifier(assigner), content.message_id
    return ("" if sender is None else _party_identifier(sender)), content.message_id


def _party_identifier(party: Agent | Party) -> str:
    member = party.member_id if isinstance(party, Agent) else "/".join(party.other_ids)
    return party.bic or party.lei or member or party.name or ""
