"""Reads an account's restrictions from a ledger's state records."""

from collections.abc import Mapping

from tallystick.network.proofs.control_records import (
    BLOCKED_AMOUNT,
    BLOCKED_AMOUNT_RECORD,
    CONTROLS,
    CONTROLS_RECORD,
    Restriction,
)


def list_restrictions(records: Mapping[bytes, bytes], account: bytes) -> list[Restriction]:
    """Return the account's own restrictions, with each separate block instead of their totals."""
    entries: list[Restriction] = []
    for key, value in records.items():
        if key.startswith(CONTROLS + account):
            entries[:0] = CONTROLS_RECORD.decode(value).restrictions
        elif key.startswith(BLOCKED_AMOUNT + account):
            entries += BLOCKED_AMOUNT_RECORD.decode(value).restrictions
    return [entry for entry in entries if not entry.is_total]
