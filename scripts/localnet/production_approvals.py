"""Finds the approval of a hub's payment on the production network."""

from typing import Any

from localnet.hub_messages import Order
from localnet.production_bank import StaffMember
from localnet.waiting import wait_until


def find_approval(approver: StaffMember, order: Order) -> dict[str, Any]:
    """Wait until a payment awaits approval, and return it as `approval list --json` prints it."""

    def list_matches() -> list[dict[str, Any]]:
        approvals = approver.query("approval", "list")["approvals"]
        return [approval for approval in approvals if approval["terms"].get("UETR") == order.uetr]

    matches: list[dict[str, Any]] = wait_until(
        list_matches, f"payment {order.uetr} does not await approval"
    )
    return matches[0]
