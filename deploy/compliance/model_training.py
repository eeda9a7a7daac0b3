"""Trains a fraud model for a bank, and records its author's signature."""

from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from tallystick.deploy.compliance.fraud_folder import share_directories
from tallystick.services.fraud.config import FraudConfig
from tallystick.services.fraud.configured_data import load_feature_settings, query_books
from tallystick.services.fraud.history.examples import build_history_examples
from tallystick.services.fraud.history.reader import HistoryOptions, parse_start_time, read_history
from tallystick.services.fraud.ledger_examples import load_ledger_examples
from tallystick.services.fraud.model_approval import (
    ApprovalState,
    SigningKey,
    check_signer,
    read_approval_state,
    record_decision,
)
from tallystick.services.fraud.model_builder import DatasetSize, build_model, combine_training_data
from tallystick.services.fraud.training_examples import Example


@dataclass(frozen=True, slots=True)
class TrainingRequest:
    """The options of `fraud train`."""

    size: DatasetSize
    seed: int
    uses_synthetic: bool
    uses_ledger: bool
    history: Path | None
    history_options: HistoryOptions
    before: str


class TrainedModel(NamedTuple):
    """A model that awaits approval."""

    name: str
    data_description: str
    state: ApprovalState


def train_and_sign(
    settings: FraudConfig, request: TrainingRequest, author: str, signer: SigningKey
) -> TrainedModel:
    """Train a model, sign it, and share it with the bank's fraud services."""
    # Training is slow, so check first that its result can be signed and recorded.
    check_signer(settings.keys, author, signer)
    read_approval_state(settings.models, settings.keys, settings.trusted_until)
    real_examples = _load_training_examples(
        settings, request.uses_ledger, request.history, request.history_options, request.before
    )
    synthetic_size = request.size if request.uses_synthetic else None
    examples, source = combine_training_data(synthetic_size, request.seed, *real_examples)
    model = build_model(settings.models, examples, source, request.size)
    state = record_decision(
        settings.models, settings.keys, "made", model, author, signer, settings.trusted_until
    )
    share_directories(settings, settings.models)
    return TrainedModel(model, source, state)


def _load_training_examples(
    settings: FraudConfig,
    ledger: bool,
    history: Path | None,
    options: HistoryOptions,
    before: str,
) -> tuple[list[Example] | None, list[Example] | None]:
    """Return the examples from the ledger and from the history file, or None if not requested."""
    ledger_examples = file_examples = None
    if history is not None:
        payments = read_history(history, options, load_feature_settings(settings))
        before_ms = parse_start_time(before, options) if before else None
        file_examples = build_history_examples(payments, before_ms)
    if ledger:
        ledger_examples = query_books(
            settings,
            lambda books: load_ledger_examples(books, load_feature_settings(settings, books)),
        )
    return ledger_examples, file_examples
