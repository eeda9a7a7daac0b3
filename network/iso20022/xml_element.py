"""One element of a message while it is read, and the way to what lies below it."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from tallystick.network.iso20022.field_formats import Format
from tallystick.network.iso20022.structure_notation import Group


@dataclass(frozen=True, slots=True)
class Amount:
    """Money in minor units of its currency."""

    currency: str
    minor: int


@dataclass(slots=True, eq=False)
class Element:
    """An element with what was found in it so far."""

    tag: str
    content: Group | Format
    line: int
    number: int = 0
    """Which one of several with its name, from 1 on; 0 if there can be one only."""
    namespace: str = ""
    children: list["Element"] = field(default_factory=list)
    text: str = ""
    """In its canonical spelling."""
    currency: str = ""
    amount: Amount | None = None
    payments: int = 0
    """How many payments it holds."""
    total: int | None = 0
    """Their amounts together, as `amounts.to_add` has them; None if one is not known."""
    value: object = None
    """What a payment was turned into. Its children are gone then."""
    place: int = -1
    """Where the last child stands in the group's order."""
    times: int = 0
    """How often that child came in a row."""
    misfits_before: int = 0

    def find(self, path: str) -> "Element | None":
        """The first element at a path such as `PmtId/UETR`."""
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
        """What lies at a path in the group's header, which is the first child. Nothing else is searched: payments ask, and may be many."""
        first = self.children[0] if self.children else None
        return first.find(path) if first is not None and first.tag == "GrpHdr" else None

    def sum_up(self, parts: "Iterable[Element]") -> None:
        """Add how many payments the parts hold, and their total."""
        for part in parts:
            self.payments += part.payments
            known = self.total is not None and part.total is not None
            self.total = (self.total or 0) + (part.total or 0) if known else None

    def all(self, tag: str) -> Iterator["Element"]:
        """The children with this name."""
        return (child for child in self.children if child.tag == tag)

    def words(self, *paths: str) -> str | None:
        """The text at the first of these paths that exists."""
        for path in paths:
            found = self.find(path)
            if found is not None:
                return found.text
        return None
