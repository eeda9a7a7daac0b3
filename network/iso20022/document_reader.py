"""Validates one AppHdr or Document in a single pass, building its value and canonical form.

Only the path from the root to the current element, and the current payment's subtree, are kept in
memory.
"""

from typing import Final

from tallystick.network.iso20022 import amounts, bounds, identifier_codes, value_builder
from tallystick.network.iso20022.business_rules import PAYMENTS, RULES, SUMS
from tallystick.network.iso20022.canonical_form import Writer
from tallystick.network.iso20022.errors import Fault, shortened
from tallystick.network.iso20022.field_formats import CARD_RULE, Format
from tallystick.network.iso20022.pain001_splitter import CUT, OrderSplitter
from tallystick.network.iso20022.structure_notation import FREE, Group, Part
from tallystick.network.iso20022.xml_element import Element

_INSTANCE: Final = "http://www.w3.org/2001/XMLSchema-instance "
_HINTS: Final = {f"{_INSTANCE}schemaLocation", f"{_INSTANCE}noNamespaceSchemaLocation"}
"""Attributes that give a schema's location. They are not part of the message's content."""

_ORIGINAL_PAYMENT: Final = "OriginalPayment"
"""The group that quotes an earlier payment, whose addresses were valid when it was made."""


class DocumentReader:
    """The streaming validator for one AppHdr or Document, with the errors found so far."""

    def __init__(
        self, root: str, namespace: str, content: Group, line: int, in_orders: bool = False
    ) -> None:
        """Start validating an AppHdr or Document element.

        With `in_orders`, each credit transfer of a pain.001 is passed on as soon as it has been
        read, and is not kept in memory.
        """
        self.line = line
        self.faults: list[Fault] = []
        self.faults_more = 0
        self.root = Element(root, content, line, namespace=namespace)
        self.writer = Writer()
        self.writer.start(root, namespace)
        self.orders = OrderSplitter(self.writer) if in_orders else None
        self._namespace = namespace
        self._prefix = f"{namespace} "
        self._stack = [self.root]
        self._texts: list[str] = []
        self._misfits = 0

    def start(self, name: str, attributes: dict[str, str], line: int) -> None:
        """Handle a start tag."""
        above = self._stack[-1]
        self._no_text(above)
        if name.startswith(self._prefix):
            namespace, tag = self._namespace, name[len(self._prefix) :]
        else:
            namespace, _, tag = name.rpartition(" ")
        element = Element(tag, FREE, line, namespace=namespace, misfits_before=self._misfits)
        self._stack.append(element)
        if isinstance(above.content, Format):
            self._misfit("is not allowed inside a text element")
        elif not above.content.free:
            part = above.content.parts.get(tag) if namespace == self._namespace else None
            if part is None:
                self._misfit(f"is not allowed here: {_expected(above)}")
            else:
                element.content = part.content
                self._place(above, part)
                element.number = above.times if part.most > 1 else 0
        if self.orders is not None and (group := _cut_group(element)):
            self.orders.begins(group)
        if element.content is FREE:
            around = None if namespace == above.namespace else namespace
            self.writer.start(tag, around, attributes.items())
        elif attributes or (isinstance(element.content, Format) and element.content.is_amount):
            currency = attributes.pop("Ccy", None)
            self._attributes(element, currency, attributes)
            self.writer.start(tag, None, () if currency is None else (("Ccy", currency),))
        else:
            self.writer.start(tag)

    def text(self, piece: str) -> None:
        self._texts.append(piece)

    def end(self) -> bool:
        """Handle an end tag, and return whether it closed the root element."""
        element = self._stack[-1]
        content = element.content
        if isinstance(content, Format):
            element.text = "".join(self._texts)
            self._texts.clear()
            self._judge(element, content)
            self.writer.text(element.text)
        elif content.free:
            if not element.children:
                text = "".join(self._texts)
                self._texts.clear()
                if self.root.tag == "Document" and identifier_codes.holds_card_number(text):
                    self.tell(self._path(), text, CARD_RULE, element.line)
                self.writer.text(text)
            self._no_text(element)
        else:
            self._no_text(element)
            self._complete(element, content)
            self._finish(element, content)
        self.writer.end(element.tag)
        self._stack.pop()
        if not self._stack:
            return True
        above = self._stack[-1]
        if self.orders is not None and (group := _cut_group(element)):
            if group == "Order":
                self.orders.ends(element, above, self._stack[1], not self.faults)
            above.sum_up([element])
        elif isinstance(above.content, Group) and above.content.free:
            above.children = [element]  # only the existence of a child matters
        else:
            above.children.append(element)
        return False

    def tell(
        self, element: str, value: str | None, rule: str, line: int, structural: bool = False
    ) -> None:
        """Record a validation error, or only count it once the limit of listed errors is
        reached.
        """
        if len(self.faults) == bounds.FAULTS_MAX:
            self.faults_more += 1
            return
        shown = None if value is None else shortened(identifier_codes.without_card_numbers(value))
        self.faults.append(Fault(element, shown, rule, line, structural))

    def _path(self) -> str:
        named = (
            self._stack if len(self._stack) == 1 or self.root.tag == "AppHdr" else self._stack[1:]
        )
        return "/".join(each.tag + (f"[{each.number}]" if each.number else "") for each in named)

    def _misfit(self, rule: str, value: str | None = None, below: str = "") -> None:
        self._misfits += 1
        self.tell(self._path() + below, value, rule, self._stack[-1].line, structural=True)

    def _no_text(self, element: Element) -> None:
        """Report any text between child elements, ignoring whitespace."""
        if self._texts:
            text = "".join(self._texts)
            self._texts.clear()
            if text.strip(" \t\r\n"):
                self._misfit(
                    "is not allowed here: this element may contain only other elements",
                    text.strip(),
                )

    def _place(self, above: Element, part: Part) -> None:
        """Check that a child element is in the right position and does not occur too often."""
        group = above.content
        if not isinstance(group, Group):
            return
        if part.place == above.place:
            above.times += 1
            if above.times > part.most:
                self._misfit(f"occurs more than {_times(part.most)}")
            return
        before, above.times = above.place, 1
        if group.choice:
            above.place = part.place
            if before >= 0:
                self._misfit(
                    "conflicts with an earlier element: only one of the alternatives is allowed"
                )
            return
        if part.place < before:
            self._misfit(f"is out of order: it must come before {self._later(above, part)}")
            return
        above.place = part.place
        for missing in group.required:
            if before < missing.place < part.place:
                self._misfit(f"must be preceded by {missing.tag}, which is missing")

    def _later(self, above: Element, part: Part) -> str:
        """Return the tag that an out-of-order element should have preceded, for the error message.

        Returns "" once the maximum number of listed errors is reached.
        """
        group = above.content
        if len(self.faults) == bounds.FAULTS_MAX or not isinstance(group, Group):
            return ""
        later = (each.tag for each in above.children if _place_of(each, group) > part.place)
        return next(later, next(reversed(group.parts)))

    def _complete(self, element: Element, group: Group) -> None:
        """Report the required children that are missing at the end of an element."""
        if group.choice:
            if element.place < 0:
                self._misfit(f"is empty: {_expected(element)}")
            return
        for missing in group.required:
            if missing.place > element.place:
                self._misfit("is missing", below=f"/{missing.tag}")

    def _attributes(self, element: Element, currency: str | None, others: dict[str, str]) -> None:
        is_amount = isinstance(element.content, Format) and element.content.is_amount
        if is_amount:
            element.currency = currency or ""
            if not (
                len(element.currency) == 3
                and element.currency.isascii()
                and element.currency.isupper()
            ):
                self._misfit("requires a Ccy attribute with a currency code such as EUR", currency)
                element.currency = ""
        elif currency is not None:
            self._misfit("is in a Ccy attribute, which is allowed only on amounts", currency)
        for name in others.keys() - _HINTS:
            self._misfit(f"has the attribute {name.rpartition(' ')[2]}, which is not allowed")

    def _judge(self, element: Element, kind: Format) -> None:
        """Validate an element's text and convert it to its canonical form."""
        text = element.text
        misfit = kind.misfit(text)
        if misfit is not None:
            self._misfit(misfit, text)
            return
        fault = None if kind.fault is None else kind.fault(text)
        if kind.is_amount and element.currency:
            found = amounts.amount_of(text, element.currency, kind)
            if isinstance(found, str):
                fault = found
            else:
                element.amount = found
                element.text = amounts.canonical_amount(found)
        if fault is not None:
            self.tell(self._path(), text, fault, element.line)
        elif kind.plain is not None:
            element.text = kind.plain(text)

    def _finish(self, element: Element, group: Group) -> None:
        """Finish an element that has children: total its payments, apply business rules and parse
        it.
        """
        name = group.name
        if name in PAYMENTS:
            amount = next(
                (found.amount for path in PAYMENTS[name] if (found := element.find(path))), None
            )
            element.payments, element.total = (
                1,
                None if amount is None else amounts.control_sum_units(amount),
            )
        elif name in SUMS:
            element.sum_up(list(element.all(SUMS[name])))
        message = self._stack[1] if len(self._stack) > 1 else element
        if (
            name in RULES
            and self._misfits == element.misfits_before
            and not self._is_original_address(name)
        ):
            for path, value, rule in RULES[name](element, message):
                found = element.find(path)
                self.tell(
                    f"{self._path()}/{path}", value, rule, found.line if found else element.line
                )
        if name in value_builder.PARTS:
            if not self.faults:
                element.value = value_builder.PARTS[name](element, message)
            element.children = []
            self.writer.settle()

    def _is_original_address(self, name: str) -> bool:
        """Return whether the element is a postal address within the copied details of an earlier
        payment.
        """
        return name == "Address" and any(
            isinstance(each.content, Group) and each.content.name == _ORIGINAL_PAYMENT
            for each in self._stack
        )


def _cut_group(element: Element) -> str:
    """Return the element's type name if a pain.001 is split at this element, otherwise "".

    A pain.001 is split at its batches and at their individual credit transfers.
    """
    content = element.content
    return content.name if isinstance(content, Group) and content.name in CUT else ""


def _place_of(element: Element, group: Group) -> int:
    """Return the position that the schema gives an element within its parent, or -1 if not
    allowed.
    """
    part = group.parts.get(element.tag)
    return -1 if part is None else part.place


def _expected(element: Element) -> str:
    """Describe the children that an element allows, for an error message."""
    tags = list(element.content.parts) if isinstance(element.content, Group) else []
    if len(tags) > 8:
        return f"see the schema for the elements that {element.tag} allows"
    return f"{element.tag} allows {', '.join(tags)}"


def _times(most: int) -> str:
    return "once" if most == 1 else f"{most} times"
