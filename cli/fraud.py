"""The `tallystick fraud` commands, which train, evaluate, approve and run fraud models."""

import json
import time
from collections.abc import Awaitable, Callable
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, TypeVar

import typer

from tallystick.cli import fraud_history as files
from tallystick.cli.output import error_text, fail, print_result, show
from tallystick.common.install_hint import pip_install
from tallystick.network.wire.errors import OperationalError, Refused

if TYPE_CHECKING:
    from tallystick.services.books.read_snapshot import Books
    from tallystick.services.books.store.fraud_tables import Health
    from tallystick.services.fraud.config import FraudConfig
    from tallystick.services.fraud.history.reader import HistoryOptions
    from tallystick.services.fraud.model_approval import ApprovalState, DecisionKind
    from tallystick.services.fraud.training_examples import Example
    from tallystick.wallet.keys.signers import LocalSigner

T = TypeVar("T")

fraud_app = typer.Typer(
    no_args_is_help=True,
    help="Score payments for fraud, and train, evaluate and approve the models.",
)


def fraud_install_hint() -> str:
    """Return installation instructions for the fraud service's optional dependencies."""
    return f"""\
This command requires the fraud model libraries. Install them with:
    {pip_install("books", "fraud")}\
"""


Config = Annotated[Path, typer.Option("--config", help="Path to fraud.toml.")]
As = Annotated[str, typer.Option("--as", help="Your name, as listed under `people` in fraud.toml.")]
Keystore = Annotated[Path, typer.Option("--keystore", "-k", help="Path to your keystore file.")]
PasswordFile = Annotated[
    Path | None,
    typer.Option(
        "--password-file", help="File with the keystore password. If omitted, you are prompted."
    ),
]
Json = Annotated[bool, typer.Option("--json", help="Print the result as JSON.")]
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
    int | None,
    typer.Option(
        min=1,
        max=2,
        help="Version of the features; 2 is recommended. The default is 2 with --history, or if "
        "fraud.toml sets `thresholds` or `customers`, and otherwise 1.",
    ),
]

DEFAULT_CONFIG = Path("fraud.toml")


@fraud_app.callback()
def _installed(context: typer.Context) -> None:
    if any(find_spec(each) is None for each in ("sqlalchemy", "lightgbm", "river", "rapidfuzz")):
        typer.echo(fraud_install_hint(), err=True)
        raise typer.Exit(1)
    if context.invoked_subcommand not in ("install", "models", "rules", "screening", "status"):
        _load_lightgbm()


def _load_lightgbm() -> None:
    """Exit with a message if LightGBM's native library does not load."""
    try:
        import_module("lightgbm")
    except OSError as error:
        typer.echo(f"error: LightGBM cannot be loaded: {error}", err=True)
        if "libgomp" in str(error):
            typer.echo(
                "Install the OpenMP runtime: sudo apt-get install libgomp1 (Debian, Ubuntu),"
                " or sudo dnf install libgomp (RHEL, Fedora)",
                err=True,
            )
        raise typer.Exit(1) from None


@fraud_app.command("run")
def run(config: Config = DEFAULT_CONFIG, as_json: Json = False) -> None:
    """Score payments and serve score requests from nodes until SIGTERM. Logs JSON lines to standard
    error.
    """
    from tallystick.services.fraud.service import run_fraud

    def ready(address: str) -> None:
        print_result(
            as_json,
            {"name": "fraud", "address": address},
            f"fraud runs; status at {address}/readyz",
        )

    try:
        settings = _settings(config)
        signer = None
        if settings.keystore is not None:
            signer = _signer(settings.keystore, settings.password_file)
        code = run_fraud(settings, signer, ready)
    except (OSError, OperationalError) as error:
        fail(as_json, error_text(error))
    raise typer.Exit(code)


@fraud_app.command("train")
def train(
    name: As,
    keystore: Keystore,
    config: Config = DEFAULT_CONFIG,
    password_file: PasswordFile = None,
    ledger: Ledger = False,
    days: Days = 30,
    people: People = 600,
    towns: Annotated[int, typer.Option(min=1, max=100, help="Number of synthetic towns.")] = 3,
    seed: Annotated[
        int, typer.Option(min=0, max=900_000, help="Random seed for the synthetic towns.")
    ] = 0,
    as_json: Json = False,
    features: Features = None,
    history: files.History = None,
    columns: files.Columns = None,
    asset: files.Asset = "",
    time_zone: files.TimeZone = "",
    date_order: files.DateOrder = None,
    encoding: files.Encoding = "",
    skip_bad_rows: files.SkipBadRows = False,
    before: files.Before = "",
    no_synthetic: files.NoSynthetic = False,
) -> None:
    """Train and evaluate a model, and sign it as its author. The same data always produces the same
    model.
    """
    from tallystick.services.fraud.model_approval import check_signer, decide, read_approval_state
    from tallystick.services.fraud.model_builder import DatasetSize, make_model, training_data

    try:
        files.require_history(history, before=before, no_synthetic=no_synthetic)
        options = files.history_options(
            columns, asset, time_zone, date_order, encoding, skip_bad_rows
        )
        settings, signer = _settings(config), _signer(keystore, password_file)
        # Training is slow, so check first that its result can be signed and recorded.
        check_signer(settings.keys, name, signer)
        read_approval_state(settings.models, settings.keys, settings.trusted_until)
        size = DatasetSize(days, people, towns)
        # An earlier release had only version 1, and its commands must give the same scores.
        version = features or (2 if history or settings.thresholds or settings.customers else 1)
        real = _real_examples(settings, ledger, history, options, before)
        examples, source = training_data(None if no_synthetic else size, seed, version, *real)
        model = make_model(settings.models, examples, source, size, version)
        now = decide(
            settings.models, settings.keys, "made", model, name, signer, settings.trusted_until
        )
    except (OSError, OperationalError) as error:
        fail(as_json, error_text(error))
    print_result(
        as_json,
        _document(now) | {"model": model, "features": version},
        f"{model}: trained by {name}",
        f"Training data: {source}.",
        f"Model card: {settings.models / model / 'card.md'}",
        f"A second person must approve it: tallystick fraud approve {model[:12]} --as NAME "
        "--keystore FILE",
    )
    if features is None and version == 1 and not as_json:
        typer.echo("note: this is a version 1 model; --features 2 detects more fraud", err=True)


def _real_examples(
    settings: "FraudConfig",
    ledger: bool,
    history: Path | None,
    options: "HistoryOptions",
    before: str,
) -> "tuple[list[Example] | None, list[Example] | None]":
    """Return the examples from the ledger and from the history file, or None if not requested."""
    from tallystick.services.fraud.config import feature_settings
    from tallystick.services.fraud.history.examples import history_examples
    from tallystick.services.fraud.history.reader import read_history, start_of
    from tallystick.services.fraud.ledger_examples import examples_in

    of_ledger = of_file = None
    if history is not None:
        payments = read_history(history, options, feature_settings(settings))
        of_file = history_examples(payments, start_of(before, options) if before else None)
    if ledger:
        of_ledger = _query_books(
            settings, lambda books: examples_in(books, feature_settings(settings, books))
        )
    return of_ledger, of_file


@fraud_app.command("judge", hidden=True)
@fraud_app.command("evaluate")
def evaluate(
    model: Model,
    config: Config = DEFAULT_CONFIG,
    days: Days = 30,
    people: People = 600,
    seed: Annotated[int, typer.Option(min=1, help="Random seed for the evaluation towns.")] = 1,
    as_json: Json = False,
    history: files.History = None,
    columns: files.Columns = None,
    asset: files.Asset = "",
    time_zone: files.TimeZone = "",
    date_order: files.DateOrder = None,
    encoding: files.Encoding = "",
    skip_bad_rows: files.SkipBadRows = False,
    since: files.Since = "",
    alerts: files.Alerts = 0.5,
) -> None:
    """Evaluate a model on a history file or, by default, on simulated payments that were used
    neither for training nor for the model card."""
    import msgspec

    from tallystick.services.fraud.config import feature_settings
    from tallystick.services.fraud.history.reader import read_history, start_of
    from tallystick.services.fraud.history_evaluation import (
        evaluate_history,
        format_history_evaluation,
    )
    from tallystick.services.fraud.model_builder import (
        EVALUATION_SEED,
        DatasetSize,
        evaluate_model,
        format_results,
    )
    from tallystick.services.fraud.models.model_store import load_model

    try:
        files.require_history(history, since=since, alerts=alerts != 0.5)
        options = files.history_options(
            columns, asset, time_zone, date_order, encoding, skip_bad_rows
        )
        settings = _settings(config)
        found = load_model(settings.models, _resolve_model_name(settings, model))
        if history is not None:
            payments = read_history(history, options, feature_settings(settings))
            since_ms = start_of(since, options) if since else 0
            result = evaluate_history(found, payments, since_ms, alerts / 100)
            text = format_history_evaluation(result)
            show(json.dumps(msgspec.to_builtins(result), indent=2) if as_json else text)
            return
    except (OSError, OperationalError) as error:
        fail(as_json, error_text(error))
    lines = evaluate_model(found, DatasetSize(days, people), EVALUATION_SEED + seed)
    show(json.dumps(msgspec.to_builtins(lines), indent=2) if as_json else format_results(lines))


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
    _decide("approved", model, name, keystore, config, password_file, as_json)


@fraud_app.command("back", hidden=True)
@fraud_app.command("rollback")
def rollback(
    name: As,
    keystore: Keystore,
    config: Config = DEFAULT_CONFIG,
    password_file: PasswordFile = None,
    as_json: Json = False,
) -> None:
    """Roll back to the previously active model."""
    _decide("back", "", name, keystore, config, password_file, as_json)


@fraud_app.command("models")
def models(config: Config = DEFAULT_CONFIG, as_json: Json = False) -> None:
    """Show the active model and any model that is awaiting approval."""
    from tallystick.services.fraud.model_approval import read_approval_state

    try:
        settings = _settings(config)
        now = read_approval_state(settings.models, settings.keys, settings.trusted_until)
    except (OSError, OperationalError) as error:
        fail(as_json, error_text(error))
    last = f"last decision: {now.last}" if now.last else f"{settings.models} contains no decisions."
    print_result(as_json, _document(now), *_lines(now), last)


@fraud_app.command("status")
def status(config: Config = DEFAULT_CONFIG, as_json: Json = False) -> None:
    """Show the fraud service's status and any model drift. Exits with 1 if there is drift or the
    service has stopped reporting.
    """
    import msgspec

    from tallystick.services.books.queries.fraud_alerts import SILENT_MS, last_health_report

    try:
        found = _query_books(
            _settings(config), lambda books: books.database.read(last_health_report)
        )
    except (OSError, OperationalError) as error:
        fail(as_json, error_text(error))
    if found is None:
        fail(
            as_json,
            "no fraud service has run on this books database; start one with `tallystick fraud "
            "run`",
        )
    now, told_ms = found
    silent_s = time.time_ns() // 1_000_000_000 - told_ms // 1_000
    is_silent = silent_s * 1_000 > SILENT_MS
    silence = [f"The service has not reported for {silent_s} s. Last known status:"] * is_silent
    print_result(
        as_json, msgspec.to_builtins(now) | {"silent": is_silent}, *silence, *_status_lines(now)
    )
    raise typer.Exit(int(is_silent or now.is_score_drift or bool(now.drifted)))


@fraud_app.command("replay")
def replay(config: Config = DEFAULT_CONFIG, as_json: Json = False) -> None:
    """Rescore the whole ledger, using the model that was active for each payment. Exits with 1 if
    any feature or score differs.
    """
    from tallystick.services.books.cursor import place_at
    from tallystick.services.fraud import replay as replaying
    from tallystick.services.fraud.settings_log import SettingsLog

    try:
        settings = _settings(config)
        loads, log = replaying.models_in(settings.models), SettingsLog(settings.settings_log)
        found = _query_books(settings, lambda books: replaying.replay(books, loads, log))
    except (OSError, OperationalError) as error:
        fail(as_json, error_text(error))
    if not found.payments and not found.differ:
        fail(as_json, "the service has not scored any payments yet, so there is nothing to compare")
    differ = [(str(place_at(each.after + 1)), str(place_at(each.until))) for each in found.differ]
    lines = [f"The features or scores of payments {first} to {last} differ from the recorded ones." for first, last in differ]  # fmt: skip
    same = (
        f"{found.payments:,} payments have the same features and scores as recorded, bit for bit."
    )
    document = {"payments": found.payments, "models": found.models, "differ": differ}
    print_result(as_json, document, *(lines or [same]))
    raise typer.Exit(int(bool(differ)))


def _query_books(settings: "FraudConfig", ask: "Callable[[Books], Awaitable[T]]") -> T:
    """Run `ask` on the books database and return its result. Raise `OperationalError` if the
    database is unavailable.
    """
    import asyncio

    from tallystick.services.fraud.config import open_ledger

    async def asked() -> T:
        books = open_ledger(settings)
        try:
            return await ask(books)
        except Refused as refused:
            raise OperationalError(refused.detail) from None
        finally:
            await books.database.close()

    return asyncio.run(asked())


def _status_lines(now: "Health") -> list[str]:
    counts = (
        f"Model {now.model[:12]} is active" if now.is_approved else "The online model is active"
    )
    lines = [f"{counts}; payments are scored up to block {now.height:,}."]
    if not now.judged:
        return [*lines, "Too few payments have been scored to measure drift."]
    lines.append(
        f"Of the last {now.judged:,} payments, {now.odd_per_mille / 10} % are anomalous; 1 % "
        "is normal."
    )
    if now.shadow:
        lines.append(
            f"Shadow model {now.shadow[:12]} rates {now.shadow_odd_per_mille / 10} % as anomalous."
        )
    lines += ["Drift: far more payments are anomalous than expected."] * now.is_score_drift
    lines += [f"Drift: {each.words} (stability index {each.index / 100})." for each in now.drifted]
    if now.is_score_drift or now.drifted:
        lines.append(
            "Retrain on recent payments (fraud train --ledger), or roll back this model "
            "(fraud rollback)."
        )
    return lines


def _decide(
    what: "DecisionKind", model: str, name: str, keystore: Path, config: Path, password_file: Path | None, as_json: bool
) -> None:  # fmt: skip
    from tallystick.services.fraud.model_approval import decide
    from tallystick.services.fraud.models.model_store import load_model

    try:
        settings = _settings(config)
        if what == "approved":
            model = _resolve_model_name(settings, model)
            load_model(settings.models, model)  # never approve a model that cannot be loaded
        signer = _signer(keystore, password_file)
        now = decide(
            settings.models, settings.keys, what, model, name, signer, settings.trusted_until
        )
    except (OSError, OperationalError) as error:
        fail(as_json, error_text(error))
    if what == "back" and now.running is not None:
        try:
            load_model(settings.models, now.running)
        except OperationalError as error:
            fail(as_json, f"the model was rolled back, but the previous one cannot be loaded: {error}. " "Restore its directory, or roll back again")  # fmt: skip
    print_result(as_json, _document(now), *_lines(now))


def _document(now: "ApprovalState") -> dict[str, object]:
    return {
        "counts": now.running,
        "shadow": now.shadow,
        "authors": dict(now.authors),
        "last": now.last,
    }


def _lines(now: "ApprovalState") -> list[str]:
    if now.running is None:
        lines = [
            "No model is approved: the online model, which learns from live payments, is active."
        ]
    else:
        lines = [f"{now.running}: active; trained by {now.authors[now.running]}"]
    if now.shadow is not None:
        lines.append(f"{now.shadow}: awaiting approval; trained by {now.authors[now.shadow]}")
    return lines


def _settings(path: Path) -> "FraudConfig":
    from tallystick.services.fraud.config import load_config

    return load_config(path)


def _signer(keystore: Path, password_file: Path | None) -> "LocalSigner":
    from tallystick.wallet.errors import BadFile, BadKeystore
    from tallystick.wallet.keys.signers import LocalSigner
    from tallystick.wallet.transport.secret_file import read_secret_text

    try:
        if password_file is None:
            password: str = typer.prompt("Password", hide_input=True, err=True)
        else:
            password = read_secret_text(password_file)
        return LocalSigner.from_keystore(keystore, password)
    except (BadFile, BadKeystore) as error:
        raise OperationalError(str(error)) from None


def _resolve_model_name(settings: "FraudConfig", begin: str) -> str:
    """Return the full name of the only model that starts with `begin`. Otherwise raise
    `OperationalError`, listing the available models.
    """
    folders = settings.models.iterdir() if settings.models.is_dir() else ()
    names = sorted(each.name for each in folders if each.is_dir())
    found = [each for each in names if begin and each.startswith(begin)]
    if len(found) == 1:
        return found[0]
    known = ", ".join(each[:12] for each in names) or "none"
    raise OperationalError(
        f"{begin!r} matches {len(found)} models in {settings.models}; available models: {known}"
    )
