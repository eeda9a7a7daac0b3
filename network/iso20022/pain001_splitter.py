"""Splits a pain.001, pacs.008 or pacs.004 while it is read, into one message per payment.

A file's orders are therefore never all in memory. Whether they may be paid is known only at the end
of the message, when its totals can be checked.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from tallystick.network.iso20022 import amounts, value_builder, values
from tallystick.network.iso20022.canonical_form import CanonicalWriter
from tallystick.network.iso20022.errors import Fault
from tallystick.network.iso20022.xml_element import Element

_COUNT_PATTERN: Final = re.compile(rb"<NbOfTxs>\d+</NbOfTxs>")
_CONTROL_SUM_PATTERN: Final = re.compile(rb"<CtrlSum>[\d.]+</CtrlSum>")
_TOTAL_PATTERN: Final = re.compile(rb"<(Ttl(?:Rtrd)?IntrBkSttlmAmt) [^<]*</\1>")
_CLOSING_TAGS: Final = b"</PmtInf></CstmrCdtTrfInitn></Document>"

_INTERBANK_GROUPS: Final = ("CustomerPayment", "ReturnedPayment")
SPLIT_GROUPS: Final = ("Batch", "Order", *_INTERBANK_GROUPS)
"""The groups in `message_definitions` that are discarded from memory once they end."""


@dataclass(frozen=True, slots=True)
class SplitOrder:
    """One credit transfer, as a self-contained message."""

    number: int
    """The order's 1-based position in its pain.001, or 0 in an interbank message."""
    line: int
    content: values.Initiation | values.CustomerTransfer | values.Return
    canonical: bytes
    faults: tuple[Fault, ...]


class OrderSplitter:
    """Collects the credit transfers of a message as it is read."""

    def __init__(self, writer: CanonicalWriter) -> None:
        self._writer = writer
        self._message_head = self._batch_head = b""
        self._initiation: values.Initiation | None = None
        self._batch: values.Batch | None = None
        self._completed_orders: list[SplitOrder] = []
        self._order_count = 0

    def start_group(self, group: str) -> None:
        """Handle the start of a batch or order, before its start tag is written."""
        preceding_xml = self._writer.drain()
        if group in _INTERBANK_GROUPS:
            self._message_head = self._message_head or preceding_xml
        elif group == "Batch":
            self._message_head = self._message_head or _rewrite_for_single_order(preceding_xml)
            self._batch = None
            self._batch_head = b""
        elif not self._batch_head:
            self._batch_head = _rewrite_for_single_order(preceding_xml)

    def finish_order(
        self, order: Element, batch: Element, message: Element, faults: Sequence[Fault]
    ) -> None:
        """Turn a payment that has just ended into its own message, if it is readable."""
        order_xml = self._writer.drain()
        self._order_count += 1
        if isinstance(payment := order.value, values.CustomerTransfer | values.Return):
            head = _rewrite_totals(self._message_head, payment)
            canonical = head + order_xml + f"</{message.tag}></Document>".encode()
            self._completed_orders.append(
                SplitOrder(0, order.line, payment, canonical, tuple(faults))
            )
        if not isinstance(order.value, values.Order):
            return
        if self._initiation is None:
            self._initiation = value_builder.build_initiation(message)
        if self._batch is None:
            self._batch = value_builder.build_batch(batch)
        content = replace(self._initiation, batches=(replace(self._batch, orders=(order.value,)),))
        canonical = self._message_head + self._batch_head + order_xml + _CLOSING_TAGS
        self._completed_orders.append(
            SplitOrder(self._order_count, order.line, content, canonical, tuple(faults))
        )

    def take_orders(self) -> list[SplitOrder]:
        orders, self._completed_orders = self._completed_orders, []
        return orders


def format_totals(payment: values.CustomerTransfer | values.Return) -> tuple[bytes, bytes]:
    """Return the canonical control sum and total of a message that has only this payment."""
    amount = payment.amount
    tag = "TtlRtrdIntrBkSttlmAmt" if isinstance(payment, values.Return) else "TtlIntrBkSttlmAmt"
    text = amounts.format_canonical_amount(amount)
    control_sum = text.rstrip("0").rstrip(".") if "." in text else text
    return (
        f"<CtrlSum>{control_sum}</CtrlSum>".encode(),
        f'<{tag} Ccy="{amount.currency}">{text}</{tag}>'.encode(),
    )


def _rewrite_totals(head: bytes, payment: values.CustomerTransfer | values.Return) -> bytes:
    """Return a batch's header XML as it would be if one of its payments were sent alone."""
    control_sum, total = format_totals(payment)
    head = _COUNT_PATTERN.sub(b"<NbOfTxs>1</NbOfTxs>", head)
    return _TOTAL_PATTERN.sub(total, _CONTROL_SUM_PATTERN.sub(control_sum, head))


def _rewrite_for_single_order(head: bytes) -> bytes:
    """Rewrite a pain.001's header XML for a single payment: set the count to 1, drop the control
    sum.
    """
    return _CONTROL_SUM_PATTERN.sub(
        b"", _COUNT_PATTERN.sub(b"<NbOfTxs>1</NbOfTxs>", head, count=1), count=1
    )
