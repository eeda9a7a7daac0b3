"""Adds the bank's ISO 20022 messages to query results, for the viewers who may read them."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TypeVar

from tallystick.network.wire.money import asset_decimals
from tallystick.services.database.payment_messages import (
    MessageKey,
    MessageProgress,
    PaymentKey,
    PaymentMessage,
)
from tallystick.services.database.queries.name_lookup import load_parties_by_account
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import Asset, IndexedPayment, Line, Party
from tallystick.services.database.visibility import Viewer

Entry = TypeVar("Entry", Line, IndexedPayment)


def read_messages(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    payments: Sequence[PaymentKey],
    rejections: Sequence[PaymentKey] = (),
) -> dict[PaymentKey, PaymentMessage]:
    """Return the messages of payments that the viewer may see. Only a bank's staff get any."""
    source, vault, bank = snapshot.messages, snapshot.vault, viewer.staff_bank
    if source is None or vault is None or bank is None or not (payments or rejections):
        return {}
    return dict(source.read_messages(snapshot.connection, vault, bank, payments, rejections))


def read_message_progress(
    snapshot: ReadSnapshot, viewer: Viewer, payments: Sequence[MessageKey]
) -> Mapping[MessageKey, MessageProgress]:
    """Return what the gateway has done with these payments' messages, for the bank's staff."""
    source, bank = snapshot.messages, viewer.staff_bank
    if source is None or bank is None or not payments:
        return {}
    return source.read_progress(snapshot.connection, bank, payments)


def attach_gateway_messages(
    snapshot: ReadSnapshot, viewer: Viewer, entries: Sequence[Entry]
) -> tuple[Entry, ...]:
    """Set `message` in each of these visible entries that has one."""
    if snapshot.messages is None or viewer.staff_bank is None:
        return tuple(entries)
    owners = load_parties_by_account(snapshot, _collect_line_accounts(entries))
    keys = [_entry_payment_key(entry, owners) for entry in entries]
    keyed_entries = [
        (entry, key) for entry, key in zip(entries, keys, strict=True) if key is not None
    ]
    payment_keys = [key for entry, key in keyed_entries if not entry.is_marker]
    rejection_keys = [key for entry, key in keyed_entries if entry.gateway_reason]
    messages = read_messages(snapshot, viewer, payment_keys, rejection_keys)
    return tuple(
        replace(entry, message=messages[key]) if key in messages else entry
        for entry, key in zip(entries, keys, strict=True)
    )


def replace_placeholders(payment: IndexedPayment) -> IndexedPayment:
    """Replace a marker's placeholder payee and amount, which people must not take for real ones.

    A rejection marker gets the amount in its message, if that is available.
    """
    if not payment.is_marker:
        return payment
    message = payment.message
    if message is None:
        return replace(payment, payee=None, asset=None, asked_minor=None)
    return replace(
        payment, payee=None, asset=message_asset(message), asked_minor=message.amount_minor
    )


def message_asset(message: PaymentMessage) -> Asset:
    """Return a message's currency, which need not be an asset of the network."""
    return Asset(message.asset, asset_decimals(message.asset))


def payment_key(
    id_: bytes, payer: Party, payee: Party, asset: Asset, amount_minor: int
) -> PaymentKey:
    """Return the key under which `read_messages` returns a payment's message."""
    sides = payer.account, payer.participant, payee.account, payee.participant
    return PaymentKey(id_, *sides, asset.code, amount_minor)


def _collect_line_accounts(entries: Sequence[Line | IndexedPayment]) -> set[bytes]:
    return {entry.account for entry in entries if isinstance(entry, Line)}


def _entry_payment_key(
    entry: Line | IndexedPayment, owners: Mapping[bytes, Party]
) -> PaymentKey | None:
    if isinstance(entry, IndexedPayment):
        payer, payee = entry.payer, entry.payee
    elif entry.other is not None and entry.paid_minor > 0:
        payer, payee = entry.other, owners[entry.account]
    else:
        payer, payee = owners[entry.account], entry.other
    if payee is None or entry.asset is None or entry.asked_minor is None:
        return None
    return payment_key(entry.id, payer, payee, entry.asset, entry.asked_minor)
