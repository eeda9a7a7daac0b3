"""A test ledger with incoming payments that other banks have reported."""

from functools import cache

from tallystick.contracts.aml.rule_outcome import REPORT
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import NO_ACCOUNT
from tallystick.network.wire.transactions.controls import LimitSet
from tests.books.ledgers import ALDER, BIRCH, CEDAR
from tests.books.settlement import SettlementScenario
from tests.ledger_actions import limit_row

AT_BIRCH, AT_CEDAR = 23, 1


@cache
def ledger_with_reports() -> SettlementScenario:
    """Return a network in which Alice has paid the shop 23 times, and Carol once, above 10 USD."""
    scenario = SettlementScenario()
    fake_ledger, alice = scenario.fake_ledger, scenario.alice
    rows = limit_row("received_amount", 10_00, action=REPORT), limit_row("received_amount", 900_00)
    limits = LimitSet("USD", 2, NO_ACCOUNT, rows, ZERO)
    fake_ledger.seal(
        fake_ledger.make_issue(alice, 4_000_00),
        *(scenario.make_policy_change(bank, limits) for bank in (BIRCH, CEDAR)),
    )
    threshold = LimitSet(
        "USD", 2, NO_ACCOUNT, (limit_row("sent_amount", 76_99, action=REPORT),), ZERO
    )
    fake_ledger.seal(scenario.make_policy_change(ALDER, threshold))
    fake_ledger.seal(
        fake_ledger.make_transfer(alice, scenario.carol, 33_00),
        *(fake_ledger.make_transfer(alice, scenario.shop, 11_00 + index) for index in range(21)),
    )
    fake_ledger.seal(fake_ledger.make_transfer(alice, scenario.shop, 1_00))
    scenario.seal("!refused", fake_ledger.make_transfer(alice, scenario.shop, 901_00))
    scenario.seal("last", fake_ledger.make_transfer(alice, scenario.shop, 77_00))
    return scenario
