"""The upgrade plan names what older protocol levels left behind, and never hides a failed check."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from tallystick.common.clock import unix_ms
from tallystick.contracts.aml.rules.fraud_score import R28
from tallystick.deploy.upgrade.old_ledger_state import describe_old_ledger_state
from tallystick.network.proofs.business_calendar import END_DAY
from tallystick.network.proofs.governance_records import ScoreRule
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Change, NewLimit, Ruling
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.tx_builder import build_envelope
from tests.books.harness import BooksHarness
from tests.books.held_payment_scenario import MANUAL_REVIEW_RULE, people_decide
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR, FakeLedger
from tests.books.queues import QueueScenario, make_business_day
from tests.networks import run_network, sending_at_any_level

BANK = "bank-b"


@pytest.fixture(scope="module")
def network(tmp_path_factory):
    """A network that has reached the newest level with its root accounts' public seeds."""
    with run_network(tmp_path_factory.mktemp("old") / "network", members=1) as running:
        yield running


@pytest.fixture
def empty_books(tmp_path):
    with BooksHarness(tmp_path, FakeLedger()) as harness:
        yield harness.books


async def describe(network, books, bank=ALDER):
    async with network.wallet(BANK) as wallet:
        return await describe_old_ledger_state(wallet, books, bank)


async def test_seed_and_rule_are_listed_until_they_are_replaced(tmp_path, empty_books):
    with run_network(tmp_path / "network", members=1, level=3) as network:
        limits = (
            NewLimit(MANUAL_REVIEW_RULE, "USD", 1, 50_000_00, 0, ZERO),
            NewLimit(R28, "USD", 1, ScoreRule(7_500, none_waits=True).limit, 0, ZERO),
        )
        async with network.wallet("central-bank") as governor:
            envelope = build_envelope(governor.terms, governor.account, b"1" * 32, unix_ms(), None)
            change = Change(*envelope, limits=limits, tiers=(), assets=(), roles=())
            with sending_at_any_level():
                assert await governor.send(governor.sign(change))
        network.raise_to_latest_level()
        async with network.wallet(BANK) as wallet:
            bank = (await wallet.balance()).participant
            seed, rules = await describe_old_ledger_state(wallet, empty_books, bank)
            assert seed.startswith("The root account's seed is public.")
            assert "`tallystick controls gaps`" in rules
            network.replace_public_seeds()
            assert await describe_old_ledger_state(wallet, empty_books, bank) == [rules]


async def test_recovery_is_listed(network, empty_books):
    async with network.wallet(BANK) as wallet:
        bank = (await wallet.balance()).participant
        before = await describe_old_ledger_state(wallet, empty_books, bank)
        wallet.bank_standing = AsyncMock(return_value=SimpleNamespace(recovered_ms=1))
        *unchanged, recovery = await describe_old_ledger_state(wallet, empty_books, bank)
    assert unchanged == before
    assert recovery.startswith("The bank's root keys have been recovered.")


async def test_only_open_holds_of_the_bank_from_before_level_8_are_listed(network, tmp_path):
    ledger = FakeLedger(level=7)
    alice, bob = ledger.open(ALDER), ledger.open(BIRCH)
    ledger.seal(ledger.make_issue(alice, 100_000_00))
    people_decide(ledger)
    (old_hold,) = ledger.seal(ledger.make_holdable_payment(alice, bob, CAP_MINOR + 1))
    ledger.upgrade_to()
    (new_hold,) = ledger.seal(ledger.make_holdable_payment(alice, bob, CAP_MINOR + 2))
    assert new_hold.status == old_hold.status

    async def has_old_holds(bank):
        paragraphs = await describe(network, harness.books, bank)
        return any(text.startswith("Payments have been held since") for text in paragraphs)

    with BooksHarness(tmp_path, ledger) as harness:
        assert (await has_old_holds(ALDER), await has_old_holds(BIRCH)) == (True, False)
        reviewer = ledger.get_root_holder(ALDER)
        ledger.seal(ledger.make_decision(reviewer, old_hold.digest, Ruling.DENY))
        harness.index_new_blocks()
        assert not await has_old_holds(ALDER)


async def test_calendar_without_an_end_day_is_listed_until_it_is_renewed(network, tmp_path):
    scenario = QueueScenario()

    async def is_listed_after(*days):
        scenario.seal("set", scenario.make_set_calendar(*days))
        harness.index_new_blocks()
        paragraphs = await describe(network, harness.books, ALDER)
        return any("when its calendar runs out" in text for text in paragraphs)

    with BooksHarness(tmp_path, scenario.fake_ledger) as harness:
        assert await is_listed_after(make_business_day(6))
        assert not await is_listed_after(make_business_day(6), END_DAY)


async def test_failed_checks_are_reported_as_unknown(network):
    refusal = Refused(RejectReason.NOT_READY, "the tables are being rebuilt")
    books = SimpleNamespace(run_query=AsyncMock(side_effect=refusal))
    async with Wallet(network.folder, token="invalid") as wallet:
        paragraphs = await describe_old_ledger_state(wallet, books, ALDER)
    assert [text.startswith("It is unknown whether") for text in paragraphs] == [True] * 5
    assert refusal.detail in paragraphs[-1]
