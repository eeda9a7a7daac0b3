"""Reads the fields that a payment hub needs from any ISO 20022 message."""

from copy import deepcopy
from dataclasses import dataclass, replace
from decimal import Decimal
from functools import cached_property
from xml.etree.ElementTree import Element, fromstring, tostring

from tallystick.network.iso20022.messages import NAMESPACE
from tallystick.network.iso20022.xml_writer import NOT_PROVIDED


@dataclass(frozen=True)
class HubMessage:
    """One ISO 20022 message, which is not validated. A field that it lacks is an empty string."""

    xml: str
    """The message's text. Store it, and restore the message with `HubMessage(xml)`."""
    id: str = ""
    """The message's id in the outbox, which is the same in every delivery."""
    kind: str = ""
    """The part of the outbox: `out`, `received`, `credited`, `booked` or `offers`."""

    @cached_property
    def document(self) -> Element:
        """The `Document` element. Its tags have no namespace."""
        root = fromstring(self.xml)  # noqa: S314  # the gateway passes on no DOCTYPE
        document = next((part for part in root.iter() if part.tag.endswith("}Document")), None)
        if document is None:
            raise ValueError("the XML contains no ISO 20022 Document element")
        document.set("xmlns", document.tag[1:].partition("}")[0])
        for element in document.iter():
            element.tag = element.tag.rpartition("}")[2]
        return document

    def find(self, *paths: str) -> str:
        """Look up an element's text.

        Args:
            paths: Alternative paths at any depth, such as `CdtrAcct/Id/IBAN`.

        Returns:
            The text at the first path that has one, or an empty string.
        """
        return next(filter(None, (self.document.findtext(f".//{path}") for path in paths)), "")

    def split(self) -> list["HubMessage"]:
        """Split a message about several payments, because the fields describe only the first.

        Returns:
            A copy for each recalled payment, status or account entry, or else the message itself.
        """
        tags, messages = ("TxInf", "TxInfAndSts", "Ntry"), []
        copy = deepcopy(self.document)
        parents = [parent for parent in copy.iter() if any(part.tag in tags for part in parent)]
        parts: list[tuple[Element, int, Element]] = []
        for parent in parents:
            others: list[Element] = []
            for child in parent:
                if child.tag in tags:
                    parts.append((parent, len(others), child))
                else:
                    others.append(child)
            parent[:] = others
        for parent, position, part in parts:
            parent.insert(position, part)
            messages.append(replace(self, xml=tostring(copy, "unicode")))
            del parent[position]
        return messages or [self]

    @property
    def type(self) -> str:
        """The message type without its version, such as `pacs.008`."""
        return self.document.attrib["xmlns"].removeprefix(NAMESPACE)[:8]

    @property
    def original_type(self) -> str:
        """The type of the message that this one refers to. A return has its payment's UETR."""
        return self.find("OrgnlMsgNmId").removeprefix(NOT_PROVIDED)[:8]

    @property
    def uetr(self) -> str:
        """The UETR of the payment that the message makes or refers to."""
        return self.find("OrgnlUETR", "PmtId/UETR", "Refs/UETR")

    @property
    def reference(self) -> str:
        """The payment's UETR, or its `TxId` if it has none."""
        return self.uetr or self.find("OrgnlTxId", "TxId")

    @property
    def sender(self) -> str:
        """The BIC of the instructing agent or the assigner."""
        return self.find("InstgAgt/FinInstnId/BICFI", "Assgnr/Agt/FinInstnId/BICFI")

    @property
    def status(self) -> str:
        """The status of a payment or recall, such as `ACSC` or `RJCR`."""
        return self.find("TxSts", "GrpSts", "Sts/Conf")

    @property
    def is_final(self) -> bool:
        """Whether the message reports a final status. `PDNG` is never final."""
        return self.status in ("ACSC", "RJCT", "CNCL", "RJCR")

    @property
    def reason(self) -> str:
        """The reason code of a rejection, return or recall, or `BLOCKED` for blocked funds."""
        return self.find("Rsn/Cd", "Rsn/Prtry", "RjctgPtyRsn")

    @property
    def amount(self) -> Decimal:
        """The amount of a payment, return or account entry, or else 0."""
        return Decimal(self._find_amount().text or 0)

    @property
    def currency(self) -> str:
        """The currency of the amount."""
        return self._find_amount().get("Ccy", "")

    def _find_amount(self) -> Element:
        paths = ("./*/TxInf/RtrdIntrBkSttlmAmt", "./*/*/IntrBkSttlmAmt", "./*/*/Ntry/Amt")
        return next((part for path in paths for part in self.document.iterfind(path)), Element(""))
