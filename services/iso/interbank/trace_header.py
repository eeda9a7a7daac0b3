"""The HTTP header that passes the traces of an envelope's payments to another bank's gateway.

Its items are `INDEX=TRACEPARENT`, by position in the batch. It is neither signed nor part of the
envelope, so it changes no wire format.
"""

from collections.abc import Iterable
from typing import Final

from tallystick.common.tracing import Traces, is_shared_with_bank
from tallystick.services.iso.interbank.envelope import Batch

HEADER: Final = "Tallystick-Traces"
ITEMS_PER_LINE: Final = 100
"""Keeps each line below the server's limit of 8 KB."""


def build_trace_headers(bank: int, batch: Batch, traces: Traces) -> list[tuple[str, str]]:
    """Return the header lines for a batch, or none unless traces are shared with the bank."""
    ids = [item.payment for item in batch.payments] if is_shared_with_bank(bank) else []
    items = [f"{index}={traces[id_]}" for index, id_ in enumerate(ids) if id_ in traces]
    starts = range(0, len(items), ITEMS_PER_LINE)
    return [(HEADER, ",".join(items[start : start + ITEMS_PER_LINE])) for start in starts]


def parse_trace_headers(bank: int, batch: Batch, lines: Iterable[str]) -> Traces:
    """Return each payment's parent, which is empty unless traces are shared with the bank."""
    items = ",".join(lines).split(",") if is_shared_with_bank(bank) else []
    parents = dict(item.strip().partition("=")[::2] for item in items)
    return {item.payment: parents.get(str(index), "") for index, item in enumerate(batch.payments)}
