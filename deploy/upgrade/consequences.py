"""The result of planning an upgrade. `plan` works it out."""

from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class UpgradePlan:
    """The consequences of an upgrade, each as a paragraph for the operator."""

    hub_changes: list[str]
    rejections: list[str]
    """The ids of the rejections that the hub has not taken."""
    follow_up: list[str]
    """What else needs attention, such as ledger state from older protocol levels."""
    gateway_folder: Path
