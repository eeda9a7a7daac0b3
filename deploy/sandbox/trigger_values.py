"""The sandbox's test values. Only the simulated hub, the lists and the limits know them."""

from typing import Final

from tallystick.hub import build_iban

CLOSED_ACCOUNT, SILENT_HUB, LATER_RETURN, RECALL_REFUSED = (
    build_iban("FR", f"99999{number:018}") for number in range(1, 5)
)
"""Creditors at the other bank."""
RETURN_DELAY_MS: Final = 10_000
LIMITED_IBANS: Final = {
    "reject": build_iban("DE", "999999990000000001"),
    "hold": build_iban("DE", "999999990000000002"),
}
"""Debtors at the user's bank."""
LISTED_NAME: Final = "Drovenhal Shipping"
LISTED_IN_SAMPLE_CASE: Final = "Korvexin Minerals"
"""A second name, so that a decision on the sample case does not affect the first."""
LISTED_BY_OTHER_BANK: Final = "Tazmerov Aviation"
