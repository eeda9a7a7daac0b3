"""The keys of the alert facts that code reads. They are stored and sent, so they never change."""

from typing import Final

ROLE_FACT: Final = "Role"
"""A screened party's roles in a payment, separated by commas."""
