"""The list of all kinds of personal data records in the store. A kind missing from this list would
be neither shown nor erased.
"""

from typing import Final

from tallystick.node.books.about_people import KINDS as OF_THE_BOOKS
from tallystick.node.books.authorship import AUTHORSHIP
from tallystick.node.iso.passing.people_records import PASSED_RECORDS
from tallystick.node.iso.people_records import HUB_RECORDS
from tallystick.node.people.payees_records import PAYEE_RECORDS
from tallystick.node.people.records import Kind

KINDS: Final[tuple[Kind, ...]] = (
    *OF_THE_BOOKS,
    PAYEE_RECORDS,
    AUTHORSHIP,
    PASSED_RECORDS,
    HUB_RECORDS,
)
