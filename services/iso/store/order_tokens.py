"""Stores a search token of each customer order without a UETR, by which `order_claims` finds
identical orders in other files.

The token is keyed and stays in the store, because readers of blocks could guess a plain hash. It is
written and deleted with its message.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from sqlalchemy import Connection, bindparam, false, insert, select, update

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import Initiation
from tallystick.services.database.tables.gateway import MESSAGES, ORDER_TOKENS
from tallystick.services.iso.messages.message_ids import debited_account, derive_file_key, get_uetr
from tallystick.services.personal_data.vault import Vault

PURPOSE: Final = "customer order"


class OrderToken(NamedTuple):
    """An order's token, and its place in its file."""

    token: bytes
    file_key: bytes
    position: int


def describe_order(message: Message | None) -> str | None:
    """Return the text that identical orders share, or None for anything but an order without a
    UETR. Stored tokens depend on this text, so it must not change.
    """
    if message is None or not message.order or get_uetr(message) is not None:
        return None
    if not isinstance(content := message.content, Initiation):
        return None
    (batch,) = content.batches
    (order,) = batch.orders
    account = order.creditor_account
    creditor = (account.iban or account.number or account.alias or "") if account else ""
    terms = (
        debited_account(content),
        (order.ids.end_to_end or "").strip(),
        creditor.strip().upper(),
        order.amount.minor,
        order.amount.currency,
        batch.execution.strip()[:10],
    )
    return repr(terms)


def compute_order_token(vault: Vault, message: Message | None) -> OrderToken | None:
    """Return the token to store with a message, if it is an order without a UETR."""
    if message is None or (text := describe_order(message)) is None:
        return None
    token = vault.search_tokens(text, PURPOSE)[0]
    return OrderToken(token, derive_file_key(message), message.order)


def add_order_tokens(connection: Connection, tokens: Mapping[bytes, OrderToken]) -> None:
    """Store the tokens of the stored messages that have these keys."""
    if tokens:
        connection.execute(_INSERT, _list_parameters(tokens))


def replace_order_tokens(connection: Connection, tokens: Mapping[bytes, OrderToken]) -> None:
    """Replace the tokens of those of these messages that have one. Each keeps its claim."""
    if tokens:
        connection.execute(_REPLACE, _list_parameters(tokens))


def _list_parameters(tokens: Mapping[bytes, OrderToken]) -> Sequence[dict[str, object]]:
    return [
        {"of": key, "new_token": order.token, "in_file": order.file_key, "at": order.position}
        for key, order in tokens.items()
    ]


_NUMBER: Final = select(MESSAGES.c.number).where(MESSAGES.c.key == bindparam("of"))
_INSERT: Final = insert(ORDER_TOKENS).from_select(
    ["message", "token", "file_key", "position", "has_claim"],
    _NUMBER.add_columns(
        bindparam("new_token", type_=ORDER_TOKENS.c.token.type),
        bindparam("in_file", type_=ORDER_TOKENS.c.file_key.type),
        bindparam("at", type_=ORDER_TOKENS.c.position.type),
        false(),
    ),
)
_REPLACE: Final = (
    update(ORDER_TOKENS)
    .where(ORDER_TOKENS.c.message == _NUMBER.scalar_subquery())
    .values(token=bindparam("new_token"))
)
