"""Splits a pain.001 or a batched pacs.008 while it is read, into one message per credit transfer.

A file's orders are therefore never all in memory. Whether they may be paid is known only at the end
of the message, when its totals can be checked.
"""

import re
from dataclasses import dataclass, replace
from typing import Final

from tallystick.network.iso20022 import amounts, value_builder, values
from tallystick.network.iso20022.canonical_form import CanonicalWriter
from tallystick.network.iso20022.xml_element import Amount, Element

_COUNT_PATTERN: Final = re.compile(rb"<NbOfTxs>\d+</NbOfTxs>")
_CONTROL_SUM_PATTERN: Final = re.compile(rb"<CtrlSum>[\d.]+</CtrlSum>")
_TOTAL_PATTERN: Final = re.compile(rb"<TtlIntrBkSttlmAmt [^<]*</TtlIntrBkSttlmAmt>")
_CLOSING_TAGS: Final = b"</PmtInf></CstmrCdtTrfInitn></Document>"

SPLIT_GROUPS: Final = ("Batch", "Order", "CustomerPayment")
"""The groups in `message_definitions` that are discarded from memory once they end."""


@dataclass(frozen=True, slots=True)
class SplitOrder:
    """One credit transfer, as a self-contained message."""

    number: int
    """The order's 1-based position in its pain.001, or 0 in a pacs.008."""
    line: int
    content: values.Initiation | values.CustomerTransfer
    canonical: bytes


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
        if group == "CustomerPayment":
            self._message_head = self._message_head or preceding_xml
        elif group == "Batch":
            self._message_head = self._message_head or _rewrite_for_single_order(preceding_xml)
            self._batch = None
            self._batch_head = b""
        elif not self._batch_head:
            self._batch_head = _rewrite_for_single_order(preceding_xml)

    def finish_order(self, order: Element, batch: Element, message: Element) -> None:
        """Turn a credit transfer that has just been read into its own message, if it is valid."""
        order_xml = self._writer.drain()
        self._order_count += 1
        if isinstance(payment := order.value, values.CustomerTransfer):
            head = _rewrite_totals(self._message_head, payment.amount)
            canonical = head + order_xml + b"</FIToFICstmrCdtTrf></Document>"
            self._completed_orders.append(SplitOrder(0, order.line, payment, canonical))
        if not isinstance(order.value, values.Order):
            return
        if self._initiation is None:
            self._initiation = value_builder.build_initiation(message)
        if self._batch is None:
            self._batch = value_builder.build_batch(batch)
        content = replace(self._initiation, batches=(replace(self._batch, orders=(order.value,)),))
        canonical = self._message_head + self._batch_head + order_xml + _CLOSING_TAGS
        self._completed_orders.append(SplitOrder(self._order_count, order.line, content, canonical))

    def take_orders(self) -> list[SplitOrder]:
        orders, self._completed_orders = self._completed_orders, []
        return orders


def format_totals(amount: Amount) -> tuple[bytes, bytes]:
    """Return the canonical `CtrlSum` and `TtlIntrBkSttlmAmt` of a pacs.008 with one payment."""
    text = amounts.format_canonical_amount(amount)
    control_sum = text.rstrip("0").rstrip(".") if "." in text else text
    return (
        f"<CtrlSum>{control_sum}</CtrlSum>".encode(),
        f'<TtlIntrBkSttlmAmt Ccy="{amount.currency}">{text}</TtlIntrBkSttlmAmt>'.encode(),
    )


def _rewrite_totals(head: bytes, amount: Amount) -> bytes:
    """Return a pacs.008's header XML as it would be if one of its payments were sent alone."""
    control_sum, total = format_totals(amount)
    head = _COUNT_PATTERN.sub(b"<NbOfTxs>1</NbOfTxs>", head)
    return _TOTAL_PATTERN.sub(total, _CONTROL_SUM_PATTERN.sub(control_sum, head))


def _rewrite_for_single_order(head: bytes) -> bytes:
    """Rewrite a pain.001's header XML for a single payment: set the count to 1, drop the control
    sum.
    """
    return _CONTROL_SUM_PATTERN.sub(
        b"", _COUNT_PATTERN.sub(b"<NbOfTxs>1</NbOfTxs>", head, count=1), count=1
    )
