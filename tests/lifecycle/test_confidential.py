"""The conformance test on a confidential network, where each bank has only its feed and token."""

from collections.abc import Iterator

import pytest

from tests.lifecycle import conformance
from tests.lifecycle.clients import connect_erc20
from tests.lifecycle.harness import PAYEE_BANK, LifecycleHarness
from tests.lifecycle.histories import HISTORIES, SLOW_HISTORIES, History

pytestmark = pytest.mark.timeout(1_200)

QUICK_NAMES = (
    "settled",
    "held and released",
    "held and denied",
    "captured in part",
    "queued and settled",
)
"""The payee's bank sees all of some of these payments, only the end of others, and none of one."""
RECEIPT_READERS = ("http_node_transaction", "python_verifier", "javascript_verifier")
PAYMENT_READERS = ("http_books_payment", "web3_receipt", "payment_page")
"""On any network, these show the payee's bank only the payments that settled."""


def is_shown_to_payee(history: History) -> bool:
    return history.order.kind in ("authorization", "deal") or any(history.payees)


@pytest.fixture(scope="class")
def harness(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[LifecycleHarness]:
    folder = tmp_path_factory.mktemp("confidential") / "net"
    with conformance.run_histories(folder, request.cls.histories, request.cls.operators) as running:
        yield running


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    histories, name = metafunc.cls.histories, metafunc.function.__name__
    between_banks = [row for row in histories if row.order.kind not in ("seizure", "redemption")]
    if "sender" in name:
        metafunc.parametrize(("interface", "history"), conformance.sender_cases(histories))
    elif "reader" in name:
        metafunc.parametrize(("interface", "history"), conformance.reader_cases(histories))
    elif "interface" in metafunc.fixturenames:
        cases = [
            (reader, row.name)
            for row in filter(is_shown_to_payee, between_banks)
            for reader in (*RECEIPT_READERS, *(PAYMENT_READERS if any(row.payees) else ()))
        ]
        metafunc.parametrize(("interface", "history"), cases)
    elif "history" in metafunc.fixturenames:
        metafunc.parametrize(
            "history", [row.name for row in between_banks if not is_shown_to_payee(row)]
        )


class ConformanceChecks:
    """The checks. Each subclass runs them on a network of its own."""

    histories: tuple[History, ...]
    operators = 1

    def test_sender_reports_outcomes_and_pays_once(
        self, harness: LifecycleHarness, interface: str, history: str
    ) -> None:
        conformance.check_sender(harness, interface, history)

    def test_reader_reports_status_amounts_and_balances(
        self, harness: LifecycleHarness, interface: str, history: str
    ) -> None:
        conformance.check_reader(harness, interface, history)

    def test_payee_bank_gets_same_outcome(
        self, harness: LifecycleHarness, interface: str, history: str
    ) -> None:
        conformance.check_payee_reader(harness, interface, history)

    def test_payee_bank_cannot_find_unpaid_payment(
        self, harness: LifecycleHarness, history: str
    ) -> None:
        payment = harness.payments[conformance.READER_SENDER, history]
        site, token = harness.sites[PAYEE_BANK], harness.get_token(PAYEE_BANK)
        for server in (site.node, site.indexer):
            real, invented = (
                server.call(
                    "GET", f"/v1/receipts/{payment.payer.id.hex()}/{id_.hex()}", token=token
                )
                for id_ in (payment.id, bytes(32))
            )
            assert (real.status, real.code) == (invented.status, invented.code)
            assert real.status >= 400

    def test_web3_supply_includes_other_banks(self, harness: LifecycleHarness) -> None:
        accounts = {
            account for payment in harness.payments.values() for account in payment.accounts
        }
        supply = harness.get_or_create(connect_erc20, PAYEE_BANK).functions.totalSupply().call()
        assert supply == sum(sum(account.bookings) for account in accounts)


class TestPendingPayments(ConformanceChecks):
    histories = tuple(row for row in HISTORIES if row.name in QUICK_NAMES)


@pytest.mark.rotating(one_in=12, group="four operators")
class TestFourOperators(TestPendingPayments):
    operators = 4


@pytest.mark.rotating(one_in=12, group="other histories")
class TestOtherHistories(ConformanceChecks):
    histories = tuple(row for row in HISTORIES if row.name not in QUICK_NAMES)


@pytest.mark.rotating(one_in=12, group="slow histories")
class TestSlowHistories(ConformanceChecks):
    histories = SLOW_HISTORIES
