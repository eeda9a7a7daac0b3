"""Trains a LightGBM model deterministically: the same examples produce a byte-identical model.

Examples are split by time and by account. The trees are trained on one half of the accounts. Later
payments of the other half calibrate the score scale and provide the reference feature
distributions. Examples come from `services.fraud.training_examples`, and evaluation is in
`services.fraud.evaluation`.
"""

from collections.abc import Sequence
from hashlib import sha256
from typing import Any, Final

import lightgbm
import msgspec
import numpy as np
from msgspec import Struct

from tallystick.network.wire.errors import OperationalError
from tallystick.services.fraud.drift import FeatureDistributions, feature_distributions
from tallystick.services.fraud.features import VERSION, values_in
from tallystick.services.fraud.models.boosted_trees import INPUTS, raw_scores, table
from tallystick.services.fraud.models.score_scale import Scale, scale_of
from tallystick.services.fraud.training_examples import Example

LEARN_PERCENT: Final = 75
"""The earliest percentage of the examples that is used for training."""
EXAMPLES_MIN: Final = 1_000
FRAUD_MIN: Final = 20

SETTINGS: Final[dict[str, Any]] = {
    "objective": "binary",
    "num_leaves": 8,
    "learning_rate": 0.03,
    "min_data_in_leaf": 40,
    "feature_fraction": 0.7,
    "lambda_l2": 20.0,
    "deterministic": True,
    "force_row_wise": True,
    "num_threads": 1,
    "seed": 1,
    "verbosity": -1,
}
"""LightGBM parameters for many small trees with a low learning rate. Deeper trees overfit the
training patterns and miss all others.
"""
ROUNDS: Final = 300

_RISING: Final = frozenset(
    ("amount_of_usual", "amount_of_greatest", "amount_of_threshold", "near_threshold_day",
     "near_threshold_week", "payee_near_threshold_week", "pair_week_of_threshold",
     "pair_month_of_threshold", "pair_share_month", "just_below_day", "new_payees_hour",
     "dormant_days", "payee_dormant_days")
)  # fmt: skip
_FALLING: Final = frozenset(("pair_age_hours", "pair_returned_month"))
SETTINGS_BY_VERSION: Final = {
    1: SETTINGS,
    2: SETTINGS
    | {
        "learning_rate": 0.08,
        "monotone_constraints": [(name in _RISING) - (name in _FALLING) for name in INPUTS[2]],
    },
}
"""In version 2, a larger amount or a younger pair can never lower the score. This finds more fraud
in patterns that were left out of training.
"""


class TrainingResult(Struct, frozen=True):
    """The result of training: the model, its calibration, and a summary of the training data."""

    text: str
    scale: Scale
    data: str
    """SHA-256 of all examples, in hex."""
    examples: int
    fraud: int
    spread: FeatureDistributions
    feature_version: int


def train(examples: Sequence[Example], feature_version: int = VERSION) -> TrainingResult:
    """Train a model on examples in ledger order. Raise `OperationalError` if there is not enough
    data.
    """
    fraud = sum(each.is_fraud for each in examples)
    if len(examples) < EXAMPLES_MIN or fraud < FRAUD_MIN:
        raise OperationalError(
            f"not enough training data: found {len(examples)} payments, {fraud} of them "
            f"fraudulent; at least {EXAMPLES_MIN} payments and {FRAUD_MIN} fraudulent ones are "
            "required"
        )
    times = sorted(each.time_ms for each in examples)
    until_ms = times[len(times) * LEARN_PERCENT // 100]
    learn = [
        each
        for each in examples
        if each.is_judged or (each.time_ms < until_ms and not _is_held_out(each))
    ]
    check = [
        each
        for each in examples
        if not each.is_judged and each.time_ms >= until_ms and _is_held_out(each)
    ]
    if not any(each.is_fraud for each in learn):
        raise OperationalError(
            "cannot train: the first three quarters of the payments contain no fraud"
        )
    inputs, settings = INPUTS[feature_version], SETTINGS_BY_VERSION[feature_version]
    text = lightgbm.train(settings, _dataset(learn, feature_version), ROUNDS).model_to_string()
    ordinary = [each.features for each in check if not each.is_fraud]
    if not ordinary:
        raise OperationalError(
            "cannot calibrate scores: the last quarter of the payments contains no legitimate ones"
        )
    scale = scale_of(raw_scores(lightgbm.Booster(model_str=text), ordinary, inputs))
    return TrainingResult(
        text,
        scale,
        digest_of(examples, feature_version),
        len(examples),
        fraud,
        feature_distributions(ordinary),
        feature_version,
    )


def digest_of(examples: Sequence[Example], feature_version: int = VERSION) -> str:
    """Return the SHA-256 of the examples, which identifies a model's training data."""
    digest = sha256()
    for each in examples:
        values = values_in(each.features, feature_version)
        row = each.time_ms, each.payer, values, each.pattern, each.is_judged
        digest.update(msgspec.msgpack.encode(row))
    return digest.hexdigest()


def _is_held_out(example: Example) -> bool:
    """Return whether the payer belongs to the half of the accounts that is held out from
    training.
    """
    return bool(sha256(example.payer).digest()[0] & 1)


def _dataset(examples: Sequence[Example], feature_version: int) -> lightgbm.Dataset:
    inputs = INPUTS[feature_version]
    return lightgbm.Dataset(
        table([each.features for each in examples], inputs),
        np.array([each.is_fraud for each in examples], dtype=np.float64),
        feature_name=list(inputs),
        params=SETTINGS_BY_VERSION[feature_version],
    )
