"""A fixture for a bank whose attester is the screening service."""

from types import SimpleNamespace

import pytest

from tallystick.contracts.aml.measures.assessments import MONITORING, SCREENING
from tallystick.network.proofs.governance_records import ATTESTER
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import ChangePolicy, NewRole
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.network.wire.transactions.controls import Assessment, LimitRow, LimitSet
from tallystick.network.wire.transactions.envelope import NO_ACCOUNT
from tallystick.services.fraud import score_requests
from tallystick.services.fraud.attestations import ScoreAttester
from tallystick.services.fraud.monitoring.monitor import RuleMonitor
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.services.sql.connections import open_database
from tallystick.wallet.keys.signers import LocalSigner
from tests.books.ledgers import ALDER, BIRCH, FakeLedger
from tests.sim.crypto import derive_spend_key
from tests.unit.services.fraud.screening.screening_bank import VARNIK, screening_bank
from tests.unit.services.fraud.trained_models import strict_model

HOLD, REJECT = 2, 3


def sign_transaction(fake_ledger: FakeLedger, kind, sender, **fields) -> bytes:
    return fake_ledger.purse.sign(
        kind(**fake_ledger._next_common_fields(sender), **fields), sender.key
    )


@pytest.fixture
async def env(tmp_path, monkeypatch, request):
    """Alder Bank, whose attester is the service. Its customer has 100.00 USD. A parameter sets
    the screening row's `if_missing`.
    """
    if_missing = getattr(request, "param", 0)
    monkeypatch.setattr(score_requests, "TIME_BUDGET_S", 60)
    ledger = FakeLedger()
    payer, attester, listed, other, stranger = (
        ledger.open(bank_id) for bank_id in (ALDER, ALDER, BIRCH, BIRCH, BIRCH)
    )
    ledger.seal(ledger.make_issue(payer, 100_00))
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    async with screening_bank(database, ledger, tmp_path) as bank:
        rows = (
            LimitRow(SCREENING.number, 0, False, 0, REJECT, if_missing),
            LimitRow(MONITORING.number, 0, False, 0, HOLD),
        )
        policy = {
            "roles": (NewRole(ATTESTER, attester.account, 0, ZERO),),
            "limit_sets": (LimitSet("USD", 2, NO_ACCOUNT, rows, ZERO),),
        }
        change = sign_transaction(
            ledger,
            ChangePolicy,
            ledger.get_root_holder(ALDER),
            for_bank=True,
            limits=(),
            tiers=(),
            assets=(),
            **policy,
        )
        assert ledger.seal(change)[0].status == Status.SETTLED
        await bank.name(listed, "Oskel Varnik")
        await bank.name(other, "Corner Bakery")
        await bank.publish_list(VARNIK)
        scorer, monitor = PaymentScorer(strict_model()), RuleMonitor()
        score_attester = ScoreAttester(
            ledger.genesis, attester.account, LocalSigner(derive_spend_key(attester.key).secret)
        )
        handler = score_requests.ScoreRequestHandler(
            bank.books, scorer, score_attester, monitor, bank.screener
        )

        async def submit(raw: bytes):
            (attestation,) = await handler.score_payments([raw], ledger.now_ms)
            assert await handler.score_payments([raw], ledger.now_ms) == [attestation]
            assert [result.status for result in ledger.seal(attestation)] == [Status.SETTLED]
            return Assessment.from_value(TRANSACTION.decode(attestation).value), ledger.seal(raw)[0]

        yield SimpleNamespace(
            fake_ledger=ledger,
            bank=bank,
            payer=payer,
            attester=attester,
            scorer=scorer,
            listed=listed,
            other=other,
            stranger=stranger,
            handler=handler,
            monitor=monitor,
            submit=submit,
        )
    await database.close()
