"""Splits a pain.001 while it is read, into one self-contained pain.001 per credit transfer (order).

A file's orders are therefore never all in memory. Whether they may be paid is known only at the end
of the message, when its totals can be checked.
"""

import re
from dataclasses import dataclass, replace
from typing import Final

from tallystick.network.iso20022 import value_builder, values
from tallystick.network.iso20022.canonical_form import Writer
from tallystick.network.iso20022.xml_element import Element

_COUNT: Final = re.compile(rb"<NbOfTxs>\d+</NbOfTxs>")
_SUM: Final = re.compile(rb"<CtrlSum>[\d.]+</CtrlSum>")
_END: Final = b"</PmtInf></CstmrCdtTrfInitn></Document>"

CUT: Final = ("Batch", "Order")
"""The groups in `message_definitions` that are discarded from memory once they end."""


@dataclass(frozen=True, slots=True)
class SplitOrder:
    """One order of a pain.001, as a self-contained message."""

    number: int
    """The order's 1-based position in the whole message."""
    line: int
    content: values.Initiation
    canonical: bytes


class OrderSplitter:
    """Collects the orders of a pain.001 as it is read. `take` returns those completed so far."""

    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self._message_head = self._batch_head = b""
        self._initiation: values.Initiation | None = None
        self._batch: values.Batch | None = None
        self._found: list[SplitOrder] = []
        self._count = 0

    def begins(self, group: str) -> None:
        """Handle the start of a batch or order, before its start tag is written."""
        before = self._writer.take()
        if group == "Batch":
            self._message_head = self._message_head or _of_one(before)
            self._batch = None
            self._batch_head = b""
        elif not self._batch_head:
            self._batch_head = _of_one(before)

    def ends(self, order: Element, batch: Element, message: Element, sound: bool) -> None:
        """Turn a credit transfer that has just been read into its own pain.001.

        The transfer is dropped if `sound` is false, which means that validation errors have been
        found.
        """
        written = self._writer.take()
        self._count += 1
        if not sound or not isinstance(order.value, values.Order):
            return
        if self._initiation is None:
            self._initiation = value_builder.initiation(message)
        if self._batch is None:
            self._batch = value_builder.batch(batch)
        content = replace(self._initiation, batches=(replace(self._batch, orders=(order.value,)),))
        canonical = self._message_head + self._batch_head + written + _END
        self._found.append(SplitOrder(self._count, order.line, content, canonical))

    def take(self) -> list[SplitOrder]:
        found, self._found = self._found, []
        return found


def _of_one(head: bytes) -> bytes:
    """Rewrite a pain.001's header XML for a single payment: set the count to 1, drop the control
    sum.
    """
    return _SUM.sub(b"", _COUNT.sub(b"<NbOfTxs>1</NbOfTxs>", head, count=1), count=1)
