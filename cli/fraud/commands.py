"""The `tallystick fraud` commands, which train, evaluate, approve and run fraud models."""

import json
import time
from ctypes.util import find_library
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from tallystick.cli.command_groups import top_level_group
from tallystick.cli.extras import MissingLibrary
from tallystick.cli.fraud import history_options as files
from tallystick.cli.fraud.support import Config, Keystore, PasswordFile, load_signer
from tallystick.cli.operator_support.options import Json
from tallystick.cli.operator_support.output import fail, print_line, print_result, print_text
from tallystick.deploy.compliance.fraud_folder import (
    DEFAULT_CONFIG,
    format_config_option,
    share_directories,
)
from tallystick.services.compliance.fraud_alerts.queries import (
    UNRESPONSIVE_AFTER_MS,
    read_last_health_report,
)
from tallystick.services.database.cursor import decode_position
from tallystick.services.database.tables.fraud import Health
from tallystick.services.fraud.config import load_config
from tallystick.services.fraud.configured_data import load_feature_settings, query_books
from tallystick.services.fraud.features import VERSION
from tallystick.services.fraud.history.reader import parse_start_time, read_history
from tallystick.services.fraud.model_approval import (
    ApprovalState,
    DecisionKind,
    read_approval_state,
)

fraud_app = top_level_group("fraud")


As = Annotated[str, typer.Option("--as", help="Your name, as listed under `people` in fraud.toml.")]
Model = Annotated[str, typer.Argument(help="The model's name, or a unique prefix of it.")]
Days = Annotated[int, typer.Option(min=8, max=365, help="Days of synthetic payments per town.")]
People = Annotated[
    int, typer.Option(min=100, max=20_000, help="Number of customers per synthetic town.")
]
Ledger = Annotated[
    bool,
    typer.Option(
        "--ledger",
        help="Also train on real payments from the books database, labelled with officers' "
        "dispositions.",
    ),
]
Features = Annotated[
    int, typer.Option(min=VERSION, max=VERSION, help="Version of the features to train on.")
]


@fraud_app.callback()
def check_model_library(context: typer.Context) -> None:
    """Raise `MissingLibrary` if the command uses LightGBM and its native library does not load."""
    if context.invoked_subcommand in ("install", "models", "rules", "screening", "status"):
        return
    if context.invoked_subcommand == "run" and find_library("gomp"):
        return  # the service imports LightGBM only for an approved model
    try:
        import_module("lightgbm")
    except OSError as error:
        message = f"error: LightGBM cannot be loaded: {error}"
        if "libgomp" in str(error):
            message += (
                "\nInstall the OpenMP runtime: sudo apt-get install libgomp1 (Debian, Ubuntu),"
                " or sudo dnf install libgomp (RHEL, Fedora)"
            )
        raise MissingLibrary(message) from None


@fraud_app.command("run")
def run(config: Config = DEFAULT_CONFIG, as_json: Json = False) -> None:
    """Assess the payments that validators receive, until SIGTERM. Logs are written to
    standard error as JSON lines.
    """
    from tallystick.services.fraud.service import run_fraud
    from tallystick.services.iso.reports.message_source import GatewayMessages

    def on_ready(address: str) -> None:
        print_line(
            as_json,
            {"name": "fraud", "address": address},
            f"fraud runs; status at {address}/readyz",
        )

    settings = load_config(config)
    signer = None
    if settings.keystore is not None:
        signer = load_signer(settings.keystore, settings.password_file)
    exit_code = run_fraud(settings, signer, on_ready, GatewayMessages())
    raise typer.Exit(exit_code)


@fraud_app.command("train")
def train(
    name: As,
    keystore: Keystore,
    config: Config = DEFAULT_CONFIG,
    password_file: PasswordFile = None,
    ledger: Ledger = False,
    days: Days = 30,
    people: People = 600,
    populations: Annotated[
        int,
        typer.Option(min=1, max=100, help="Number of synthetic populations."),
    ] = 3,
    seed: Annotated[
        int, typer.Option(min=0, max=900_000, help="Random seed for the synthetic populations.")
    ] = 0,
    as_json: Json = False,
    features: Features = VERSION,
    history: files.History = None,
    *,
    options: files.FileOptions,
    before: files.Before = "",
    no_synthetic: files.NoSynthetic = False,
) -> None:
    """Train and evaluate a model, and sign it as its author. The same data always produces the same
    model.
    """
    from tallystick.deploy.compliance.model_training import TrainingRequest, train_and_sign
    from tallystick.services.fraud.model_builder import (
        DatasetSize,
    )

    files.require_history(history, before=before, no_synthetic=no_synthetic)
    settings = share_directories(load_config(config))
    signer = load_signer(keystore, password_file)
    request = TrainingRequest(
        size=DatasetSize(days, people, populations),
        seed=seed,
        uses_synthetic=not no_synthetic,
        uses_ledger=ledger,
        history=history,
        history_options=options,
        before=before,
    )
    model, source, state = train_and_sign(settings, request, name, signer)
    print_result(
        as_json,
        _approval_state_to_json(state) | {"model": model, "features": features},
        f"{model}: trained by {name}",
        f"Training data: {source}.",
        f"Model card: {settings.models / model / 'card.md'}",
        f"A second person must approve it: tallystick fraud approve {model[:12]} --as NAME "
        f"--keystore FILE{format_config_option(config)}",
    )


@fraud_app.command("evaluate")
def evaluate(
    model: Model,
    config: Config = DEFAULT_CONFIG,
    days: Days = 30,
    people: People = 600,
    seed: Annotated[int, typer.Option(min=1, help="Random seed for the evaluation data.")] = 1,
    as_json: Json = False,
    history: files.History = None,
    *,
    options: files.FileOptions,
    since: files.Since = "",
    alerts: files.Alerts = 0.5,
) -> None:
    """Evaluate a fraud model on a payment history file. By default, the command uses simulated
    payments that were not used to train the model or to produce its model card."""
    from tallystick.deploy.compliance.model_decisions import resolve_model_name
    from tallystick.services.fraud.history_evaluation import (
        evaluate_history,
        format_history_evaluation,
    )
    from tallystick.services.fraud.model_builder import EVALUATION_SEED, DatasetSize, evaluate_model
    from tallystick.services.fraud.model_card import format_results
    from tallystick.services.fraud.models.model_store import load_model

    files.require_history(history, since=since, alerts=alerts != 0.5)
    settings = share_directories(load_config(config))
    loaded_model = load_model(settings.models, resolve_model_name(settings, model))
    if history is not None:
        payments = read_history(history, options, load_feature_settings(settings))
        since_ms = parse_start_time(since, options) if since else 0
        result = evaluate_history(loaded_model, payments, since_ms, alerts / 100)
        text = format_history_evaluation(result)
        print_text(json.dumps(msgspec.to_builtins(result), indent=2) if as_json else text)
        return
    results = evaluate_model(loaded_model, DatasetSize(days, people), EVALUATION_SEED + seed)
    print_text(
        json.dumps(msgspec.to_builtins(results), indent=2) if as_json else format_results(results)
    )


@fraud_app.command("approve")
def approve(
    model: Model,
    name: As,
    keystore: Keystore,
    config: Config = DEFAULT_CONFIG,
    password_file: PasswordFile = None,
    as_json: Json = False,
) -> None:
    """Approve and activate a model that another person trained."""
    _record_decision("approved", model, name, keystore, config, password_file, as_json)


@fraud_app.command("rollback")
def rollback(
    name: As,
    keystore: Keystore,
    config: Config = DEFAULT_CONFIG,
    password_file: PasswordFile = None,
    as_json: Json = False,
) -> None:
    """Roll back to the previously active model."""
    _record_decision("back", "", name, keystore, config, password_file, as_json)


@fraud_app.command("models")
def models(config: Config = DEFAULT_CONFIG, as_json: Json = False) -> None:
    """Show the active model and any model that is awaiting approval."""
    settings = share_directories(load_config(config))
    state = read_approval_state(settings.models, settings.keys, settings.trusted_until)
    last_decision = (
        f"last decision: {state.last}"
        if state.last
        else f"{settings.models} contains no decisions."
    )
    print_result(
        as_json, _approval_state_to_json(state), *_format_approval_state(state), last_decision
    )


@fraud_app.command("status")
def status(config: Config = DEFAULT_CONFIG, as_json: Json = False) -> None:
    """Show the fraud service's status and any model drift. Exits with 1 if there is drift or the
    service has stopped reporting.
    """

    report = query_books(
        load_config(config), lambda books: books.database.read(read_last_health_report)
    )
    if report is None:
        fail(
            "no fraud service has run on this books database; start one with `tallystick fraud run`"
        )
    health, reported_ms = report
    silent_s = time.time_ns() // 1_000_000_000 - reported_ms // 1_000
    is_silent = silent_s * 1_000 > UNRESPONSIVE_AFTER_MS
    lines = _format_health(health)
    if is_silent:
        lines.insert(0, f"The service has not reported for {silent_s} s. Last known status:")
    print_result(as_json, msgspec.to_builtins(health) | {"silent": is_silent}, *lines)
    has_drift = health.is_score_drift or health.drifted
    raise typer.Exit(1 if is_silent or has_drift else 0)


@fraud_app.command("replay")
def replay(config: Config = DEFAULT_CONFIG, as_json: Json = False) -> None:
    """Rescore the whole ledger, using the model that was active for each payment. Exits with 1 if
    any feature or score differs.
    """
    from tallystick.services.fraud.replay import replay_recorded_scores

    settings = share_directories(load_config(config))
    result = replay_recorded_scores(settings)
    if not result.payments and not result.differ:
        fail("the service has not scored any payments yet, so there is nothing to compare")
    mismatches = [
        (str(decode_position(mismatch.after + 1)), str(decode_position(mismatch.until)))
        for mismatch in result.differ
    ]
    lines = [
        f"The features or scores of payments {first} to {last} differ from the recorded ones."
        for first, last in mismatches
    ]
    unverifiable = result.unverifiable
    verified = result.payments - unverifiable
    success_message = (
        f"{verified:,} payments have the same features and scores as recorded, bit for bit."
    )
    document = {"payments": result.payments, "models": result.models, "differ": mismatches}
    lines = lines or [success_message]
    if unverifiable:
        document["unverifiable"] = unverifiable
        lines.append(
            f"{unverifiable:,} payments cannot be verified, because a customer was erased or "
            "unlinked, or a message arrived, after they were scored."
        )
    print_result(as_json, document, *lines)
    raise typer.Exit(1 if mismatches else 0)


def _format_health(health: Health) -> list[str]:
    model = f"Model {health.model[:12]}" if health.is_approved else "The online model"
    lines = [f"{model} is active; payments are scored up to block {health.height:,}."]
    if not health.judged:
        return [*lines, "Too few payments have been scored to measure drift."]
    lines.append(
        f"Of the last {health.judged:,} payments, {health.odd_per_mille / 10} % are anomalous; 1 % "
        "is normal."
    )
    if health.shadow:
        shadow_percent = health.shadow_odd_per_mille / 10
        lines.append(f"Shadow model {health.shadow[:12]} rates {shadow_percent} % as anomalous.")
    if health.is_score_drift:
        lines.append("Drift: far more payments are anomalous than expected.")
    lines += [
        f"Drift: {feature.words} (stability index {feature.index / 100})."
        for feature in health.drifted
    ]
    if health.is_score_drift or health.drifted:
        lines.append(
            "Retrain on recent payments (fraud train --ledger), or roll back this model "
            "(fraud rollback)."
        )
    return lines


def _record_decision(
    kind: DecisionKind,
    model: str,
    name: str,
    keystore: Path,
    config: Path,
    password_file: Path | None,
    as_json: bool,
) -> None:
    from tallystick.deploy.compliance.model_decisions import decide_on_model

    open_key = partial(load_signer, keystore, password_file)
    state = decide_on_model(config, kind, model, name, open_key)
    print_result(as_json, _approval_state_to_json(state), *_format_approval_state(state))


def _approval_state_to_json(state: ApprovalState) -> dict[str, object]:
    return {
        "counts": state.active,
        "shadow": state.shadow,
        "authors": dict(state.authors),
        "last": state.last,
    }


def _format_approval_state(state: ApprovalState) -> list[str]:
    if state.active is None:
        lines = [
            "No model is approved: the online model, which learns from live payments, is active."
        ]
    else:
        lines = [f"{state.active}: active; trained by {state.authors[state.active]}"]
    if state.shadow is not None:
        lines.append(f"{state.shadow}: awaiting approval; trained by {state.authors[state.shadow]}")
    return lines
