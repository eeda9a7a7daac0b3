"""Fraud models for tests, each trained once per process."""

from functools import cache

from msgspec.structs import replace

from tallystick.services.fraud.model_builder import DatasetSize, synthetic_examples
from tallystick.services.fraud.models.boosted_trees import TrainedTrees
from tallystick.services.fraud.models.training import TrainingResult, train
from tallystick.services.fraud.training_examples import Example

SMALL = DatasetSize(days=10, people=150, towns=2)


@cache
def examples(seed: int = 0) -> tuple[Example, ...]:
    return tuple(synthetic_examples(SMALL, seed, feature_version=1))  # basic towns are quicker


@cache
def trained() -> TrainingResult:
    return train(examples())


@cache
def model() -> TrainedTrees:
    return TrainedTrees(trained().text, trained().scale, b"m" * 32, trained().spread)


@cache
def full() -> TrainedTrees:
    """Return the model of `fraud train --features 1`, for quality tests. Training takes several
    seconds.
    """
    found = train(synthetic_examples(DatasetSize(), 0, 1), 1)
    return TrainedTrees(found.text, found.scale, b"f" * 32, found.spread)


@cache
def strict() -> TrainedTrees:
    """Return a predictable model that scores high only from the third payment in a day just below
    the limit.
    """
    usual = [
        replace(each, pattern="")
        for each in examples()[-1_200:]
        if each.features.just_below_day < 3
    ]
    odd = [
        replace(each, pattern="parts", features=replace(each.features, just_below_day=3 + at % 5))
        for at, each in enumerate(usual)
    ]
    found = train([*usual, *odd])
    return TrainedTrees(found.text, found.scale, b"s" * 32, found.spread)
