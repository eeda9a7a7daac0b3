"""Keeps the payments that screening withholds out of a data subject's export.

A payment that the bank has received but never credited would tip off the customer.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from sqlalchemy import Connection

from tallystick.network.proofs.uetr_ids import derive_return_ids
from tallystick.services.iso.screening.delivery_gate import find_withheld
from tallystick.services.iso.store.interbank_store import KIND, Side, decode_key
from tallystick.services.iso.store.store_ownership import owner
from tallystick.services.personal_data.record_kinds import Record, record_identifier

_RECEIVED_PREFIX: Final = record_identifier(KIND, bytes([Side.RECEIVED]))


def omit_withheld_records(
    connection: Connection, by_kind: Mapping[str, Sequence[Record]]
) -> Mapping[str, Sequence[Record]]:
    """Remove withheld messages, and every other record about a withheld payment.

    The original of a withheld return stays, because the customer has made that payment.
    """
    received = {
        decode_key(bytes.fromhex(record.link.rpartition("/")[2])): record
        for records in by_kind.values()
        for record in records
        if record.link.startswith(_RECEIVED_PREFIX)
    }
    if not received or (gateway := owner(connection)) is None:
        return by_kind
    withheld = find_withheld(connection, gateway.bank, received)
    links = {received[key].link for key in withheld}
    uetrs = {
        uetr for key in withheld if derive_return_ids(key.id) for uetr in received[key].payments
    }

    def is_disclosed(record: Record) -> bool:
        return record.link not in links and uetrs.isdisjoint(record.payments)

    return {kind: list(filter(is_disclosed, records)) for kind, records in by_kind.items()}
