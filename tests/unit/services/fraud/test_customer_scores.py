"""The fraud model scores each customer of a hub separately, and late messages are monitored."""

from unittest.mock import patch

import pytest
from sqlalchemy import select, update

from tallystick.deploy.bank.record_kinds import KINDS
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import Appoint, UnlinkCustomer
from tallystick.services.books.people.erasure import erase_subject, load_subject_data
from tallystick.services.database.tables.customers import CUSTOMER_PAYMENTS
from tallystick.services.database.tables.fraud import HISTORIES, SCORED_RANGES
from tallystick.services.fraud.feature_settings import FeatureSettings
from tallystick.services.fraud.ledger_examples import load_ledger_examples
from tallystick.services.fraud.monitoring.backtest import Backtest, replay_ledger
from tallystick.services.fraud.replay import replay_scores
from tests.books.hub_customers import BAKER, ERIKA, MAX, make_order, open_hub_bank
from tests.books.ledgers import ALDER


class CountingModel:
    """Scores a payment high if its payer has made two others today, and remembers the counts."""

    digest, feature_version = b"c" * 32, 2

    def __init__(self):
        self.spread, self.counts = {}, []

    def score_batch(self, rows):
        self.counts += [row.sent_day for row in rows]
        return [10_000 if row.sent_day >= 2 else 0 for row in rows]

    def feature_contributions(self, features):
        return [0.0] * len(features.__struct_fields__)


@pytest.fixture
async def bank(database, tmp_path):
    async with open_hub_bank(database, tmp_path) as bank:
        bank.stream.scorer.set_models(CountingModel(), None)
        yield bank


async def replay(bank) -> tuple[int, int]:
    result = await replay_scores(bank.books, lambda _: CountingModel())
    return len(result.differ), result.unverifiable


async def test_scores_cases_and_training_use_the_customer_s_own_history(bank):
    bank.stream._results._high_threshold = 9_000
    await bank.screening.name(bank.checking, *MAX)
    bank.link_accounts()
    await bank.catch_up()
    await bank.pay(bank.make_payment(bank.savings, 5_00))
    await bank.pay(*(make_order(debtor, 10) for debtor in (ERIKA, MAX, ERIKA, BAKER, ERIKA)))
    counts = [0, 1, 1, 0, 2]
    assert bank.stream.scorer.model.counts == [0, 0, *counts, *counts]  # before and after ordering
    assert await bank.read_alerts() == [(ERIKA[0], 1)]
    examples = await load_ledger_examples(bank.books)
    assert [example.features.sent_day for example in examples] == [0, 1, 0]  # Erika is undecided
    assert await replay(bank) == (0, 0)


async def test_replay_verifies_scores_by_account_and_reports_erased_input(bank):
    async def update_ranges(*conditions, **values):
        statement = update(SCORED_RANGES).where(*conditions).values(values)
        await bank.database.write(lambda connection: connection.execute(statement).rowcount)

    bank.stream.scorer.by_account_until = 2**62  # as release 0.4.0 scores
    await bank.pay(make_order(ERIKA, 10), make_order(MAX, 10))
    assert await replay(bank) == (1, 0)
    await update_ranges(by_customer=None)
    await bank.restart_service()
    bank.stream.scorer.set_models(model := CountingModel(), None)
    await bank.stream.take_over(lambda _: None)
    assert bank.stream.scorer.by_account_until == bank.stream.scorer.history.position
    await bank.pay(make_order(ERIKA, 10))
    assert (model.counts, await replay(bank)) == ([1, 1], (0, 0))

    await erase(bank, ERIKA)
    assert await replay(bank) == (0, 1)


async def erase(bank, customer):
    (person,) = bank.vault.search_persons(customer[1])
    subject = (await load_subject_data(bank.books, KINDS, person)).subject
    await erase_subject(bank.books, KINDS, subject)


@pytest.mark.parametrize("erased", [ERIKA, BAKER], ids=["customer", "counterparty"])
async def test_erasure_reaches_stored_and_unwritten_histories(bank, erased):
    async def count_mentions():
        query = select(HISTORIES)
        rows = await bank.database.read(lambda connection: connection.execute(query).all())
        return sum(person in row.key + row.activity for row in rows)

    await bank.pay(make_order(ERIKA, 10, BAKER))
    await bank.receive(BAKER, ERIKA, 10)
    (person,) = bank.vault.search_persons(erased[1])
    assert await count_mentions() == 2
    with patch.object(bank.stream, "write_results"):
        await bank.receive(BAKER, ERIKA, 10)
    await erase(bank, erased)
    assert await count_mentions() == 0
    await bank.stream.write_results()
    await bank.receive(*((BAKER, MAX) if erased == ERIKA else (MAX, ERIKA)), 10)
    assert await count_mentions() == 0


@pytest.mark.parametrize("change", ["erasure", "erasure with account", "unlink", "late message"])
async def test_changed_input_excuses_only_the_affected_scores(bank, change):
    if change == "erasure with account":
        await bank.screening.name(bank.checking, *ERIKA)
    bank.link_accounts()
    late, other = make_order(BAKER, 900, ERIKA), make_order(MAX, 10)
    await bank.settle_incoming(late)
    await bank.pay(make_order(ERIKA, 10), other, make_order(MAX, 20))
    await bank.pay(*(bank.make_payment(payer, 5_00) for payer in (bank.savings, bank.checking)))
    assert await replay(bank) == (0, 0)
    if change == "unlink":
        reviewers = [bank.ledger.open(ALDER) for _ in range(2)]
        accounts = tuple(sorted(reviewer.account for reviewer in reviewers))
        bank.change(Appoint, deciders=accounts, two_above=(), replaces=ZERO)
        for reviewer in reviewers:
            bank.ledger.seal(bank.sign(UnlinkCustomer, reviewer, holder=bank.savings.account))
        await bank.catch_up()
    elif change == "late message":
        await bank.store_incoming(late)
        await bank.stream.monitor_late_messages()
    else:
        await erase(bank, ERIKA)
    differ, unverifiable = await replay(bank)
    assert differ == 0
    assert unverifiable == 1 if change == "unlink" else unverifiable > 0

    other_model = CountingModel()
    other_model.score_batch = lambda rows: [1] * len(rows)
    assert (await replay_scores(bank.books, lambda _: other_model)).differ
    statement = update(CUSTOMER_PAYMENTS).filter_by(id=other.id).values(person=bytes(16))
    await bank.database.write(lambda connection: connection.execute(statement).rowcount)
    assert await replay(bank) == (1, 0)


@pytest.mark.parametrize("with_state", [True, False])
async def test_late_messages_raise_the_alerts_of_a_backtest(bank, with_state):
    bank.set_rules("in_band_7d >= 3", "amount >= 800", fields='direction = "incoming"')
    late = [make_order(BAKER, 900, creditor) for creditor in (ERIKA, MAX, MAX, ERIKA)]
    await bank.receive(BAKER, ERIKA, 900)
    for order in late:
        await bank.settle_incoming(order)
    await bank.receive(BAKER, ERIKA, 900)
    await bank.stream.monitor_late_messages()
    assert await bank.read_alerts() == []

    for order in late:
        await bank.store_incoming(order)
    for _ in range(2):
        await bank.restart_service(with_state)
        assert await bank.stream.process_next_batch()
        await bank.stream.monitor_late_messages()
    await bank.receive(BAKER, MAX, 900)
    assert await bank.read_alerts() == [(ERIKA[0], 1), (ERIKA[0], 1), (MAX[0], 2)]
    findings = []
    backtest = Backtest(bank.monitor.active[ALDER], on_finding=findings.append)
    await replay_ledger(backtest, bank.books, FeatureSettings())
    alerts = await bank.screening.read_alerts()
    assert [row.position for row, _ in alerts] == [
        item.payment.payment.position for item in findings
    ]
    assert [details.reasons[0].split(": ")[1][0] for _, details in alerts] == ["3", "4", "3"]
