"""Connects a payment hub to the fault proxy, and plays the scenarios against it."""

from collections.abc import Callable, Iterable
from decimal import Decimal
from pathlib import Path
from typing import Protocol

from tallystick.common.errors import OperationalError
from tallystick.deploy.sandbox.certify.proxy import FaultProxy
from tallystick.deploy.sandbox.certify.scenarios import SCENARIOS, Certification, HubMistake
from tallystick.deploy.sandbox.layout import Sandbox
from tallystick.hub import Customer
from tallystick.hub.samples import DEBTOR

_PORT_OFFSET = 9


class HubControl(Protocol):
    """Operates the hub as its customer would."""

    def order_payment(self, amount: Decimal, creditor: Customer) -> None: ...

    def read_balance(self) -> Decimal: ...


def certify_hub(
    folder: Path,
    hub: HubControl,
    names: Iterable[str],
    timeout_s: float,
    delay_s: float,
    report: Callable[[str], None],
) -> dict[str, str | None]:
    """Return the hub's mistake in each named scenario, or None for a scenario that it passed."""
    sandbox = Sandbox.load(folder)
    sandbox.require_running()
    proxy = FaultProxy(sandbox.own)
    run = Certification(sandbox, proxy, hub.order_payment, hub.read_balance, timeout_s, delay_s)
    mistakes: dict[str, str | None] = dict.fromkeys(names)
    with proxy.serve(sandbox.own.first_port + _PORT_OFFSET) as url:
        report(f"Give {DEBTOR.name} the account {DEBTOR.iban} with at least 100 EUR.")
        report(f"Connect your hub to {url}, with its usual token and certificate.")
        try:
            run.wait_for(lambda: [proxy.has_fetched], f"fetch the outbox from {url}")
        except HubMistake as mistake:
            raise OperationalError(f"the hub is not connected: {mistake}") from None
        for name in list(mistakes):
            report(f"\n{name}: {SCENARIOS[name][1]}")
            try:
                run.play(name)
            except HubMistake as mistake:
                mistakes[name] = str(mistake)
            report(f"  FAILED: {mistakes[name]}" if mistakes[name] else "  passed")
    return mistakes
