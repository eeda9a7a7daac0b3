"""Test helper for the payment fields that a reviewer's decision repeats in addition to the
digest.
"""

from typing import Any

from tallystick.network.wire.transactions import Decide, Payment


def payment_fields(payment: Payment | Decide) -> dict[str, Any]:
    """Return the payment's payee, asset and amount as keyword arguments for `Decide`."""
    return {name: getattr(payment, name) for name in ("creditor", "asset", "amount_minor")}
