"""Cuts a pain.001 into its orders while it is read: each becomes a pain.001 of its own, which can be kept, sent and read by itself.

So a file's orders are never in memory together. Whether they may be paid is known only with the message's end: its totals come last.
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
"""The groups, as `message_definitions` calls them, that are not kept once they have ended."""


@dataclass(frozen=True, slots=True)
class CutOrder:
    """One order as a message of its own."""

    number: int
    """Which one in the whole message, from 1 on."""
    line: int
    content: values.Initiation
    canonical: bytes


class Orders:
    """Follows the reading of one pain.001. `take` gives the orders that have ended since the last call."""

    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self._message_head = self._batch_head = b""
        self._initiation: values.Initiation | None = None
        self._batch: values.Batch | None = None
        self._found: list[CutOrder] = []
        self._count = 0

    def begins(self, group: str) -> None:
        """An element begins that is of one of the groups of `CUT`, and is not written yet."""
        before = self._writer.take()
        if group == "Batch":
            self._message_head = self._message_head or _of_one(before)
            self._batch = None
            self._batch_head = b""
        elif not self._batch_head:
            self._batch_head = _of_one(before)

    def ends(self, order: Element, batch: Element, message: Element, sound: bool) -> None:
        """An order has ended, and is written. `sound`: the message has no fault so far; else nobody will ask for its orders."""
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
        self._found.append(CutOrder(self._count, order.line, content, canonical))

    def take(self) -> list[CutOrder]:
        found, self._found = self._found, []
        return found


def _of_one(head: bytes) -> bytes:
    """What stands before the orders, with the totals of a message that has one."""
    return _SUM.sub(b"", _COUNT.sub(b"<NbOfTxs>1</NbOfTxs>", head, count=1), count=1)
