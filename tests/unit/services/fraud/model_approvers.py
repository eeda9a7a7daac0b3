"""A fraud service fixture, and the approvers who sign its models."""

import pytest

from tallystick.network.proofs.governance_records import ScoreRule
from tallystick.services.fraud.config import FraudConfig
from tallystick.services.fraud.model_approval import record_decision
from tallystick.services.fraud.models.model_store import save_model
from tallystick.wallet.keys.signers import LocalSigner
from tests.unit.services.fraud.bank import HIGH_SCORE, fraud_harness
from tests.unit.services.fraud.trained_models import training_result


@pytest.fixture
async def bank(database):
    async with fraud_harness(database, ScoreRule(HIGH_SCORE)) as instance:
        yield instance


class ModelApprovers:
    """Two approvers and a model directory."""

    def __init__(self, folder):
        self.keys = {name: LocalSigner(name.encode().ljust(32, b".")) for name in ("anna", "ben")}
        people = {name: signer.key.hex() for name, signer in self.keys.items()}
        self.config = FraudConfig(
            folder / "models", listen="127.0.0.1:0", state=folder / "state", people=people
        )

    def register_model(self, model_card):
        name = save_model(self.config.models, training_result(), "practice", b"[]", model_card)
        self.record_decision("made", name, "anna")
        return name

    def record_decision(self, what, name, by):
        record_decision(self.config.models, self.config.keys, what, name, by, self.keys[by])
