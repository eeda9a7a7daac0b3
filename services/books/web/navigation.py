"""Chooses the tabs of each role. A role only directs attention: each page checks access itself."""

from collections.abc import Collection
from enum import Enum, auto
from typing import Final, NamedTuple

from tallystick.services.books.web.sessions import Identity


class Role(Enum):
    """What a user comes to do, judging by their token."""

    SUPERVISOR = auto()
    OFFICER = auto()
    SIGNER = auto()
    """A treasurer or an approver, whose tokens are alike."""
    READER = auto()
    CUSTOMER = auto()


class Tab(NamedTuple):
    """A link in the navigation."""

    path: str
    name: str


class Navigation(NamedTuple):
    """The tabs in the header, and the user's other pages, which the footer lists."""

    tabs: tuple[Tab, ...]
    other_pages: tuple[Tab, ...]


_HOME_NAMES: Final = {
    Role.SUPERVISOR: "Supervision",
    Role.OFFICER: "Your work",
    Role.SIGNER: "Treasury",
    Role.READER: "Treasury",
    Role.CUSTOMER: "Account",
}
_OWN_PATHS: Final = {
    Role.SUPERVISOR: {"/compliance", "/payments", "/pending", "/accounts", "/rules"},
    Role.OFFICER: {"/compliance", "/cases", "/customers", "/payments"},
    Role.SIGNER: {"/approvals", "/payments", "/pay", "/pending", "/accounts", "/payees"},
    Role.READER: {"/payments", "/pending", "/accounts"},
    Role.CUSTOMER: {"/approvals", "/payments", "/pay", "/pending", "/accounts"},
}


def get_role(identity: Identity) -> Role:
    if identity.viewer.everything:
        return Role.SUPERVISOR
    if identity.viewer.bank is None:
        return Role.CUSTOMER
    if identity.compliance:
        return Role.OFFICER
    return Role.SIGNER if identity.token else Role.READER


def build_navigation(identity: Identity, active_paths: Collection[str]) -> Navigation:
    """Return the user's navigation.

    `active_paths` are the open page and the pages with work for the user. They get a tab in any
    role, because one person may have several.
    """
    role = get_role(identity)
    is_staff = identity.viewer.staff_bank is not None
    can_sign = bool(identity.token)
    availability = {
        Tab("/", _HOME_NAMES[role]): True,
        Tab("/compliance", "Compliance"): role is not Role.CUSTOMER,
        Tab("/cases", "Cases"): role is Role.OFFICER,
        Tab("/customers", "Customers"): role is Role.OFFICER,
        Tab("/approvals", "Approvals"): is_staff or (role is Role.CUSTOMER and can_sign),
        Tab("/payments", "Payments"): True,
        Tab("/pay", "Pay"): can_sign,
        Tab("/pending", "Pending"): True,
        Tab("/accounts", "Accounts"): True,
        Tab("/payees", "Payees"): is_staff,
        Tab("/rules", "Rules"): role is not Role.CUSTOMER,
        Tab("/treasury", "Treasury"): role is Role.OFFICER,
    }
    pages = [page for page, is_available in availability.items() if is_available]
    tab_paths = {"/", *_OWN_PATHS[role], *active_paths}
    return Navigation(
        tuple(page for page in pages if page.path in tab_paths),
        tuple(page for page in pages if page.path not in tab_paths),
    )
