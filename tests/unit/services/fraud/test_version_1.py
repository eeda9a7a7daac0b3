"""Version 1 models and replay digests keep their exact scores.

The files in version_1/ and the digests below were produced by the code that had only version 1.
"""

from functools import cache
from pathlib import Path

import pytest

from tallystick.common.errors import OperationalError
from tallystick.services.fraud.history_store.snapshot_import import _decode_snapshot
from tallystick.services.fraud.models.half_space_trees import DIGEST
from tallystick.services.fraud.models.model_store import load_model
from tallystick.services.fraud.payment_record import ObservedPayment
from tallystick.services.fraud.score_recorder import ScoreDigest
from tallystick.services.fraud.scorer import PaymentScorer
from tests.unit.services.fraud.simple_towns import generate_payments

FOLDER = Path(__file__).with_name("version_1")
MODEL = "c717b7599c3ff16e194ffc51599ab108b8881f9cfc34d10eb1566b4d1a7c2689"
SAVED_PAYMENTS = 60
"""Number of payments in the state file."""


@cache
def sample_payments() -> list[ObservedPayment]:
    return [labelled.payment for labelled in generate_payments(7, 16, 150)]


def replay_digest(scorer: PaymentScorer, scored: list[ObservedPayment]) -> str:
    digest = ScoreDigest(-1, scorer.digest)
    digest.add(scorer.process_payments(scored), scored[-1].position)
    return digest.to_range().digest.hex()


def test_online_model_digest_and_replay_are_stable() -> None:
    assert DIGEST.hex() == "a6de7965568bdd809cc66d7ee4cf7defab1d81a104d67491c02f7a687cd1cc86"
    digest = replay_digest(PaymentScorer(), sample_payments())
    assert digest == "c037f4935782373d9bda98d89745868b9ecf1b02569a983697a8407408e075b7"


def test_stored_model_replay_digest_is_stable() -> None:
    scorer = PaymentScorer()
    scorer.process_payments(sample_payments()[:SAVED_PAYMENTS])
    scorer.set_models(load_model(FOLDER, MODEL), None)
    digest = replay_digest(scorer, sample_payments()[SAVED_PAYMENTS:400])
    assert digest == "c3e3dd38a8824baecdacf870d48304969ecefad807e1a000812e87a75869a6f3"


def test_version_1_state_is_not_imported() -> None:
    content = memoryview((FOLDER / "fraud.state").read_bytes())
    with pytest.raises(OperationalError, match="has feature version 1"):
        _decode_snapshot(content, bytes(32), sample_payments()[-1].position)
