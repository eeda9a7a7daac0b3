"""Version 1 models, state files and replay digests keep their exact scores.

The files in version_1/ and the digests below were produced by the code that had only version 1.
"""

from functools import cache
from pathlib import Path

import pytest

from tallystick.services.fraud.features import HistoryOutdated
from tallystick.services.fraud.models.half_space_trees import DIGEST
from tallystick.services.fraud.models.model_store import load_model
from tallystick.services.fraud.models.training import digest_of
from tallystick.services.fraud.payment_record import ObservedPayment
from tallystick.services.fraud.profile_snapshot import load_state
from tallystick.services.fraud.score_recorder import ScoreDigest
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.services.fraud.synthetic.dataset import generate_payments
from tests.unit.services.fraud.made import examples, strict

FOLDER = Path(__file__).with_name("version_1")
MODEL = "c717b7599c3ff16e194ffc51599ab108b8881f9cfc34d10eb1566b4d1a7c2689"
SAVED = 60
"""Number of payments in the state file."""


@cache
def payments() -> list[ObservedPayment]:
    return [each.payment for each in generate_payments(7, 16, 150)]


def replay_digest(scorer: PaymentScorer, scored: list[ObservedPayment]) -> str:
    digest = ScoreDigest(-1, scorer.digest)
    digest.add(scorer.take_all(scored), scored[-1].position)
    return digest.stretch().digest.hex()


def saved(version_min: int = 1) -> PaymentScorer:
    return load_state(FOLDER / "fraud.state", bytes(32), payments()[-1].position, version_min)


def test_the_online_model_keeps_its_name_and_its_replay_digest() -> None:
    assert DIGEST.hex() == "a6de7965568bdd809cc66d7ee4cf7defab1d81a104d67491c02f7a687cd1cc86"
    found = replay_digest(PaymentScorer(), payments())
    assert found == "c037f4935782373d9bda98d89745868b9ecf1b02569a983697a8407408e075b7"


@pytest.mark.parametrize("from_file", [True, False])
def test_a_stored_model_keeps_its_replay_digest(from_file: bool) -> None:
    scorer = saved() if from_file else PaymentScorer()
    if not from_file:
        scorer.take_all(payments()[:SAVED])
    scorer.use(load_model(FOLDER, MODEL), None)
    found = replay_digest(scorer, payments()[SAVED:400])
    assert found == "c3e3dd38a8824baecdacf870d48304969ecefad807e1a000812e87a75869a6f3"


def test_version_1_training_data_keeps_its_digest() -> None:
    found = digest_of(examples(), feature_version=1)
    assert found == "6c1bbc5413c28496d5e11fc66ca610c5b22ec97ba8670541ebfd85830d9ef6a8"


def test_a_version_1_state_is_never_used_for_a_version_2_model() -> None:
    saved_again = PaymentScorer.restored(saved().dump())
    with pytest.raises(HistoryOutdated):
        saved_again.use(None, strict())
    assert saved(version_min=2).dump() == PaymentScorer().dump()
