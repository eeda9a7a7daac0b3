"""The in-memory form of an XML element while a message is read, with lookups by path."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from tallystick.network.iso20022.field_formats import Format
from tallystick.network.iso20022.structure_notation import Group


@dataclass(frozen=True, slots=True)
class Amount:
    """An amount of money in the minor units of its currency."""

    currency: str
    minor: int


@dataclass(slots=True, eq=False)
class Element:
    """An XML element, with the children and validation state collected so far."""

    tag: str
    content: Group | Format
    line: int
    number: int = 0
    """The 1-based index among siblings with the same tag, or 0 if the element cannot repeat."""
    namespace: str = ""
    children: list["Element"] = field(default_factory=list)
    text: str = ""
    """The text, in canonical form."""
    currency: str = ""
    amount: Amount | None = None
    payments: int = 0
    """The number of payments that the element contains."""
    total: int | None = 0
    """The sum of their amounts, scaled by `amounts.control_sum_units`, or None if one is
    unknown.
    """
    value: object = None
    """The value built from a payment element, whose children are then discarded."""
    place: int = -1
    """The position of the last child in the group's sequence."""
    times: int = 0
    """The number of consecutive occurrences of the last child."""
    misfits_before: int = 0

    def find(self, path: str) -> "Element | None":
        """Return the first element at a path such as `PmtId/UETR`, or None."""
        found = self
        for tag in path.split("/"):
            for child in found.children:
                if child.tag == tag:
                    found = child
                    break
            else:
                return None
        return found

    def below_header(self, path: str) -> "Element | None":
        """Return the element at a path in the group header (`GrpHdr`), or None.

        Only the first child is examined, because this is called for each of possibly many payments.
        """
        first = self.children[0] if self.children else None
        return first.find(path) if first is not None and first.tag == "GrpHdr" else None

    def sum_up(self, parts: "Iterable[Element]") -> None:
        """Add the payment counts and amount totals of the given child elements to this element's
        totals.
        """
        for part in parts:
            self.payments += part.payments
            known = self.total is not None and part.total is not None
            self.total = (self.total or 0) + (part.total or 0) if known else None

    def all(self, tag: str) -> Iterator["Element"]:
        """Iterate over the children with this tag."""
        return (child for child in self.children if child.tag == tag)

    def words(self, *paths: str) -> str | None:
        """Return the text at the first of these paths that exists, or None."""
        for path in paths:
            found = self.find(path)
            if found is not None:
                return found.text
        return None
