"""Checks that a caller may work on cases. Every query and action on a case takes an `Officer`."""

from dataclasses import dataclass

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.database.visibility import ComplianceDetail, Viewer


@dataclass(frozen=True, slots=True)
class Officer:
    """A user who may read and change one bank's cases."""

    bank: int
    viewer: Viewer

    @property
    def name(self) -> str:
        """The subject of the officer's token."""
        return get_user_name(self.viewer)


def get_user_name(viewer: Viewer) -> str:
    """Return a viewer's name without the kind of credential, such as `anna` for `token:anna`."""
    return viewer.name.partition(":")[2] or viewer.name


def require_officer(viewer: Viewer, *, compliance: bool) -> Officer:
    """Return the viewer as an officer, or raise `Refused(FORBIDDEN)`.

    `compliance` is whether their token has that scope.
    """
    if viewer.bank is None or not viewer.can_see_compliance(
        ComplianceDetail.CASES, compliance=compliance
    ):
        raise Refused(
            RejectReason.FORBIDDEN,
            "Cases require a bank's token with the scopes compliance and read:own.",
        )
    return Officer(viewer.bank, viewer)
