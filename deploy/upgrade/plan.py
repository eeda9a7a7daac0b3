"""Works out what an existing bank's operator must know and do before this release starts.

Planning only reads, so it can run beside the previous release's services.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tallystick.deploy.upgrade.old_ledger_state import describe_old_ledger_state
from tallystick.deploy.upgrade.stopped_amounts import describe_stopped_amounts
from tallystick.deploy.upgrade.unread_rejections import list_unread_rejections
from tallystick.network.wire.ids import ParticipantId
from tallystick.services.database.read_snapshot import Books
from tallystick.services.iso.config import IsoConfig
from tallystick.services.iso.required_switches import SWITCH_EFFECTS, find_missing_switches
from tallystick.wallet.client import Wallet

HUB_CHANGES: Final = (
    "The hub's token needs the scope `gateway`, also if it has the gateway's issuer and subject.",
    SWITCH_EFFECTS["directory"],
    (
        "After a sanctions hit is cleared, RJCT waits until reviewers have released the payment's "
        "blocked amount. Until then, the payment keeps PDNG or BLCK."
    ),
    (
        "A pacs.004 for a credit that the hub has not received gets an admi.002, and its file is not "
        "stored. It got PDNG before. The hub must send it again once it has the credit."
    ),
)
"""What this release changes for every payment hub. The changelog has the same table."""


@dataclass(frozen=True, slots=True)
class UpgradePlan:
    """The consequences of an upgrade, each as a paragraph for the operator."""

    hub_changes: list[str]
    rejections: list[str]
    """The ids of the rejections that the hub has not taken."""
    follow_up: list[str]
    """What else needs attention, such as ledger state from older protocol levels."""
    gateway_folder: Path


async def plan_upgrade(
    wallet: Wallet, books: Books, gateway: IsoConfig, bank: ParticipantId
) -> UpgradePlan:
    """Return the plan for the bank whose gateway has these settings. `books` needs its vault."""
    switches = [SWITCH_EFFECTS[name] for name in find_missing_switches(gateway)]
    return UpgradePlan(
        hub_changes=list(dict.fromkeys([*HUB_CHANGES, *switches])),
        rejections=await books.database.read(list_unread_rejections, books.keys, gateway.folder),
        follow_up=[
            *await describe_old_ledger_state(wallet, books, bank),
            *await describe_stopped_amounts(books, bank),
        ],
        gateway_folder=gateway.folder,
    )
