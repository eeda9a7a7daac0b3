"""The commands `tallystick fraud …`: models that say how odd a payment is, and who may let them count."""

import json
import time
from collections.abc import Awaitable, Callable
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, TypeVar

import typer

from tallystick.network.installing import pip_install
from tallystick.network.wire.faults import OperationalError, Refused
from tallystick.node.cli.output import fail, say, show, words_of

if TYPE_CHECKING:
    from tallystick.node.books.kept.fraud_tables import Health
    from tallystick.node.books.snapshot import Books
    from tallystick.node.fraud.approving import Standing, What
    from tallystick.node.fraud.config import FraudConfig
    from tallystick.wallet.signers import LocalSigner

T = TypeVar("T")

fraud_app = typer.Typer(
    no_args_is_help=True, help="Train, judge and approve models that notice odd payments."
)


def fraud_needs() -> str:
    """What to tell whoever lacks the models' libraries."""
    return f"""\
This needs the libraries of the models, which are not installed:
    {pip_install("books", "fraud")}\
"""


Config = Annotated[Path, typer.Option("--config", help="The file fraud.toml.")]
As = Annotated[str, typer.Option("--as", help="Your name in fraud.toml.")]
Keystore = Annotated[Path, typer.Option("--keystore", "-k", help="Your key's file.")]
PasswordFile = Annotated[
    Path | None,
    typer.Option("--password-file", help="Asked for on the terminal if absent."),
]
Json = Annotated[bool, typer.Option("--json", help="One JSON document instead of sentences.")]
Model = Annotated[str, typer.Argument(help="The model's name, or its first letters.")]
Days = Annotated[int, typer.Option(min=8, max=365, help="Length of a practice town's life.")]
People = Annotated[int, typer.Option(min=100, max=20_000, help="Customers of a practice town.")]

HERE = Path("fraud.toml")


@fraud_app.callback()
def _installed(context: typer.Context) -> None:
    if any(find_spec(each) is None for each in ("sqlalchemy", "lightgbm", "river")):
        typer.echo(fraud_needs(), err=True)
        raise typer.Exit(1)
    if context.invoked_subcommand not in ("install", "models", "status"):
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
def run(config: Config = HERE, as_json: Json = False) -> None:
    """Score payments until SIGTERM, and answer nodes that ask. Logs are JSON lines on standard error."""
    from tallystick.node.fraud.running import run_fraud

    def ready(address: str) -> None:
        say(
            as_json,
            {"name": "fraud", "address": address},
            f"fraud runs; {address}/readyz says how it goes",
        )

    try:
        settings = _settings(config)
        signer = None
        if settings.keystore is not None:
            signer = _signer(settings.keystore, settings.password_file)
        code = run_fraud(settings, signer, ready)
    except (OSError, OperationalError) as error:
        fail(as_json, words_of(error))
    raise typer.Exit(code)


@fraud_app.command("train")
def train(
    name: As,
    keystore: Keystore,
    config: Config = HERE,
    password_file: PasswordFile = None,
    ledger: Annotated[
        bool,
        typer.Option(
            "--ledger",
            help="Learn from the books' payments, too, and from what people said of them.",
        ),
    ] = False,
    days: Days = 30,
    people: People = 600,
    towns: Annotated[int, typer.Option(min=1, max=100, help="Practice towns.")] = 3,
    seed: Annotated[int, typer.Option(min=0, max=900_000, help="Another seed, other towns.")] = 0,
    as_json: Json = False,
) -> None:
    """Train a model, judge it, and sign that you made it. The same payments give the same model."""
    from tallystick.node.fraud.approving import check_person, decide, standing
    from tallystick.node.fraud.ledger_examples import examples_in, together
    from tallystick.node.fraud.making import Size, make_model, practised

    try:
        settings, signer = _settings(config), _signer(keystore, password_file)
        # Training takes long: what would refuse its result is told before.
        check_person(settings.keys, name, signer)
        standing(settings.models, settings.keys, settings.trusted_until)
        found = _asked(settings, examples_in) if ledger else []
        size = Size(days, people, towns)
        examples = practised(size, seed)
        source = f"{towns} practice towns of {people} people and {days} days, from seed {seed}"
        if ledger:
            judged = sum(each.is_judged for each in found)
            source = f"{len(found)} payments of the ledger, of which people have judged {judged}, and {source}"
            examples = together(examples, found)
        model = make_model(settings.models, examples, source, size)
        now = decide(
            settings.models, settings.keys, "made", model, name, signer, settings.trusted_until
        )
    except (OSError, OperationalError) as error:
        fail(as_json, words_of(error))
    lines = (
        f"{model}: made by {name}",
        f"It has learned from {source}.",
        f"Read its card: {settings.models / model / 'card.md'}",
        f"Somebody else lets it count: tallystick fraud approve {model[:12]} --as NAME --keystore FILE",
    )
    say(as_json, _document(now) | {"model": model}, *lines)


@fraud_app.command("judge")
def judge(
    model: Model,
    config: Config = HERE,
    days: Days = 30,
    people: People = 600,
    seed: Annotated[int, typer.Option(min=1, help="Which towns it has to do with.")] = 1,
    as_json: Json = False,
) -> None:
    """Judge a model anew, in towns that neither its training nor its card has seen."""
    import msgspec

    from tallystick.node.fraud.making import JUDGED_SEED, Size, table_of
    from tallystick.node.fraud.making import judge as judge_anew
    from tallystick.node.fraud.models.folder import load_model

    try:
        settings = _settings(config)
        found = load_model(settings.models, _whole(settings, model))
    except (OSError, OperationalError) as error:
        fail(as_json, words_of(error))
    lines = judge_anew(found, Size(days, people), JUDGED_SEED + seed)
    show(json.dumps(msgspec.to_builtins(lines), indent=2) if as_json else table_of(lines))


@fraud_app.command("approve")
def approve(
    model: Model,
    name: As,
    keystore: Keystore,
    config: Config = HERE,
    password_file: PasswordFile = None,
    as_json: Json = False,
) -> None:
    """Let a model count that somebody else has made."""
    _decide("approved", model, name, keystore, config, password_file, as_json)


@fraud_app.command("back")
def back(
    name: As,
    keystore: Keystore,
    config: Config = HERE,
    password_file: PasswordFile = None,
    as_json: Json = False,
) -> None:
    """Go back to the model that counted before."""
    _decide("back", "", name, keystore, config, password_file, as_json)


@fraud_app.command("models")
def models(config: Config = HERE, as_json: Json = False) -> None:
    """Show which model counts, and which one waits for somebody to approve it."""
    from tallystick.node.fraud.approving import standing

    try:
        settings = _settings(config)
        now = standing(settings.models, settings.keys, settings.trusted_until)
    except (OSError, OperationalError) as error:
        fail(as_json, words_of(error))
    last = f"last decision: {now.last}" if now.last else f"{settings.models} holds no decision."
    say(as_json, _document(now), *_lines(now), last)


@fraud_app.command("status")
def status(config: Config = HERE, as_json: Json = False) -> None:
    """Show how the service goes, and whether payments drift away from its model. Ends with 1 if they do, or it is silent."""
    import msgspec

    from tallystick.node.books.asking.notices import SILENT_MS, told_health

    try:
        found = _asked(_settings(config), lambda books: books.database.read(told_health))
    except (OSError, OperationalError) as error:
        fail(as_json, words_of(error))
    if found is None:
        fail(as_json, "no fraud service has run beside these books: tallystick fraud run")
    now, told_ms = found
    silent_s = time.time_ns() // 1_000_000_000 - told_ms // 1_000
    is_silent = silent_s * 1_000 > SILENT_MS
    silence = [f"The service has been silent for {silent_s} s. Then:"] * is_silent
    say(as_json, msgspec.to_builtins(now) | {"silent": is_silent}, *silence, *_how(now))
    raise typer.Exit(int(is_silent or now.is_score_drift or bool(now.drifted)))


@fraud_app.command("replay")
def replay(config: Config = HERE, as_json: Json = False) -> None:
    """Score the whole ledger again, each payment with the model that counted then. Ends with 1 if a feature or a score differs."""
    from tallystick.node.books.places import place_at
    from tallystick.node.fraud import replaying

    try:
        settings = _settings(config)
        loads = replaying.models_in(settings.models)
        found = _asked(settings, lambda books: replaying.replay(books, loads))
    except (OSError, OperationalError) as error:
        fail(as_json, words_of(error))
    if not found.payments and not found.differ:
        fail(as_json, "the service has scored no payment yet, so there is nothing to compare")
    differ = [(str(place_at(each.after + 1)), str(place_at(each.until))) for each in found.differ]
    lines = [f"The payments from {first} to {last} get other features or scores now." for first, last in differ]  # fmt: skip
    same = f"{found.payments:,} payments have the same features and scores as in the stream, bit for bit."
    document = {"payments": found.payments, "models": found.models, "differ": differ}
    say(as_json, document, *(lines or [same]))
    raise typer.Exit(int(bool(differ)))


def _asked(settings: "FraudConfig", ask: "Callable[[Books], Awaitable[T]]") -> T:
    """Return what `ask` gets from the books. `OperationalError` if there are none."""
    import asyncio

    from tallystick.node.fraud.config import open_ledger

    async def asked() -> T:
        books = open_ledger(settings)
        try:
            return await ask(books)
        except Refused as refused:
            raise OperationalError(refused.detail) from None
        finally:
            await books.database.close()

    return asyncio.run(asked())


def _how(now: "Health") -> list[str]:
    counts = (
        f"The model {now.model[:12]} counts" if now.is_approved else "The trees that learn count"
    )
    lines = [f"{counts}; payments are scored up to block {now.height:,}."]
    if not now.judged:
        return [*lines, "It has scored too few payments to tell of drift."]
    lines.append(
        f"Of the last {now.judged:,} payments {now.odd_per_mille / 10} % look odd; 1 % is usual."
    )
    if now.shadow:
        lines.append(
            f"The model {now.shadow[:12]} in its shadow finds {now.shadow_odd_per_mille / 10} % odd."
        )
    lines += ["Drift: far more payments look odd than should."] * now.is_score_drift
    lines += [f"Drift: {each.words} (stability index {each.index / 100})." for each in now.drifted]
    if now.is_score_drift or now.drifted:
        lines.append(
            "Train a model with today's payments (fraud train --ledger), or take this one back (fraud back)."
        )
    return lines


def _decide(
    what: "What", model: str, name: str, keystore: Path, config: Path, password_file: Path | None, as_json: bool
) -> None:  # fmt: skip
    from tallystick.node.fraud.approving import decide
    from tallystick.node.fraud.models.folder import load_model

    try:
        settings = _settings(config)
        if what == "approved":
            model = _whole(settings, model)
            load_model(settings.models, model)  # nobody approves what cannot run
        signer = _signer(keystore, password_file)
        now = decide(
            settings.models, settings.keys, what, model, name, signer, settings.trusted_until
        )
    except (OSError, OperationalError) as error:
        fail(as_json, words_of(error))
    if what == "back" and now.running is not None:
        try:
            load_model(settings.models, now.running)
        except OperationalError as error:
            fail(as_json, f"the model is taken back, but the one before cannot run: {error}. Put its folder back, or go back once more")  # fmt: skip
    say(as_json, _document(now), *_lines(now))


def _document(now: "Standing") -> dict[str, object]:
    return {
        "counts": now.running,
        "shadow": now.shadow,
        "authors": dict(now.authors),
        "last": now.last,
    }


def _lines(now: "Standing") -> list[str]:
    if now.running is None:
        lines = ["No model is approved: the trees that learn from the stream count."]
    else:
        lines = [f"{now.running}: counts; made by {now.authors[now.running]}"]
    if now.shadow is not None:
        lines.append(
            f"{now.shadow}: waits for somebody to approve it; made by {now.authors[now.shadow]}"
        )
    return lines


def _settings(path: Path) -> "FraudConfig":
    from tallystick.node.fraud.config import load_config

    return load_config(path)


def _signer(keystore: Path, password_file: Path | None) -> "LocalSigner":
    from tallystick.wallet.errors import BadFile, BadKeystore
    from tallystick.wallet.secret_file import read_secret_text
    from tallystick.wallet.signers import LocalSigner

    try:
        if password_file is None:
            password: str = typer.prompt("Password", hide_input=True, err=True)
        else:
            password = read_secret_text(password_file)
        return LocalSigner.from_keystore(keystore, password)
    except (BadFile, BadKeystore) as error:
        raise OperationalError(str(error)) from None


def _whole(settings: "FraudConfig", begin: str) -> str:
    """Return the one model whose name begins so. `OperationalError` names those that there are."""
    folders = settings.models.iterdir() if settings.models.is_dir() else ()
    names = sorted(each.name for each in folders if each.is_dir())
    found = [each for each in names if begin and each.startswith(begin)]
    if len(found) == 1:
        return found[0]
    known = ", ".join(each[:12] for each in names) or "none"
    raise OperationalError(
        f"{begin!r} names {len(found)} models in {settings.models}; there are {known}"
    )
