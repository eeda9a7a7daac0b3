"""The fraud service is not ready while it can receive no payment, or lacks rules or lists."""

import pytest
from aiohttp.test_utils import TestClient, TestServer
from sqlalchemy import update

from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import NO_ACCOUNT, NewRole
from tallystick.network.wire.transactions.controls import LimitSet
from tallystick.services.database.tables.screening import LISTS
from tallystick.services.fraud.health import FraudServiceStatus
from tallystick.services.fraud.http import FraudHttpServer
from tallystick.services.fraud.key_check import KeyCheck
from tallystick.wallet.keys.signers import LocalSigner
from tests.books.ledgers import ALDER
from tests.books.settlement import SettlementScenario
from tests.ledger_actions import limit_row
from tests.sim.crypto import derive_spend_key
from tests.unit.services.fraud.screening.screening_bank import VARNIK, screening_bank


@pytest.mark.parametrize(
    ("validators", "missing"),
    [
        ({"a": False, "b": False}, ["no validator is connected"]),
        ({"a": False, "b": None}, ["connecting to the validators"]),
        ({"a": False, "b": True}, []),
        ({}, []),  # `connect = false`
    ],
)
async def test_readyz_requires_one_connected_validator(validators, missing):
    status = FraudServiceStatus(is_caught_up=True, height=7, validators=validators)
    async with TestClient(TestServer(FraudHttpServer(status, None, "").app())) as client:
        response = await client.get("/readyz")
        assert response.status == (503 if missing else 200)
        assert await response.json() == {
            "ready": not missing,
            "missing": missing,
            "height": 7,
            "standby": False,
            "validators": {
                "connected": sum(map(bool, validators.values())),
                "total": len(validators),
            },
        }


@pytest.mark.parametrize("url", ["sqlite"], indirect=True)
async def test_missing_or_corrupt_sanctions_list_is_a_cause(database, tmp_path):
    list_cause = "a sanctions list is missing or cannot be loaded"
    scenario = SettlementScenario()
    scenario.fake_ledger.upgrade_to()
    attester = scenario.attester
    role = NewRole("attester", attester.account, 0, ZERO)
    scenario.seal("role", scenario.make_policy_change(ALDER, roles=(role,)))
    signer = LocalSigner(derive_spend_key(attester.key).secret)
    async with screening_bank(database, scenario.fake_ledger, tmp_path) as bank:
        status = FraudServiceStatus(is_caught_up=True, screening=bank.screener.status)

        async def read_causes():
            await KeyCheck(bank.books, attester.account, signer, status).check()
            await bank.screener.reload_lists()
            return FraudHttpServer(status, None, "").check_readiness()[0]

        assert await read_causes() == [], "no rule requires a list yet"
        rule = LimitSet("USD", 2, NO_ACCOUNT, (limit_row("screening", 0, wait_ms=100),), ZERO)
        scenario.seal("rule", scenario.make_policy_change(ALDER, rule))
        await bank.index_new_blocks()
        assert await read_causes() == [list_cause]
        await bank.publish_list(VARNIK)
        assert await read_causes() == []
        corrupt_digest = update(LISTS).values(digest=bytes(32))
        await database.write_durably(lambda connection: connection.execute(corrupt_digest))
        assert await read_causes() == [list_cause]
        await bank.publish_list(VARNIK)
        assert await read_causes() == []
