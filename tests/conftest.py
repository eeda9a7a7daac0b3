"""What every test may use, and the last check of a session: that no file was imported under two names."""

import gc
import logging
import os
import sys
import time
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import Any

import pytest
import structlog
import typer.main
import typer.testing
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers
from hypothesis.internal.constants_ast import Constants

ROOT = Path(__file__).resolve().parent.parent
BARE_NAMES = (
    "node",
    "consensus",
    "contracts",
    "wallet",
    "network",
    "services",
    "server",
    "cli",
    "common",
)
USUAL_PROCESSORS = tuple(structlog.get_config()["processors"])

settings.register_profile(
    "ours", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("ours")  # the same examples in every run, however busy the machine is
imported_constants = providers._get_local_constants


def constants_to_draw() -> Constants:
    """Hypothesis also draws constants out of those of our modules that are imported by then, so its examples would change with the order of
    tests. Only a run that asks for new examples gets them."""
    return Constants() if settings().derandomize else imported_constants()


providers._get_local_constants = constants_to_draw


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Modules and thousands of tests stay until the end, so no garbage collection walks through them: a third of the time of collecting, and
    some of each test's."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def rank(item: pytest.Item) -> int:
    """Return 0 for an ordinary test, 1 for a campaign, 2 for one that is marked `campaign(long=True)`."""
    return max(
        (1 + mark.kwargs.get("long", 0) for mark in item.iter_markers("campaign")), default=0
    )


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Put campaigns behind all other tests, and the long ones last."""
    items.sort(key=rank)


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Quieten the logs, and leave a campaign out once the time that `./scripts/test` gives them is over. Whoever calls pytest himself gets
    them all."""
    quiet_logs()
    if rank(item) and time.time() > float(os.environ.get("TALLYSTICK_CAMPAIGNS_UNTIL", "inf")):
        pytest.skip(f"{item.path.name}: the time for campaigns is over, --minutes gives more")


def quiet_logs() -> None:
    """Let nodes that run inside the tests' process print nothing, whatever an earlier test has set; a test of the logs captures or
    configures them itself. This is no fixture, since those of a module would start their nodes before it."""
    structlog.configure(
        processors=[*USUAL_PROCESSORS],
        wrapper_class=structlog.make_filtering_bound_logger(logging.INFO),
        logger_factory=structlog.ReturnLoggerFactory(),
    )


def _shape(app: typer.Typer) -> tuple[Any, ...]:
    """Return what tells one tree of commands from another: its names, its functions, and which of its groups show help."""
    return (
        app.registered_callback and app.registered_callback.callback,
        frozenset((each.name, each.callback) for each in app.registered_commands),
        frozenset((each.name, _shape(each.typer_instance)) for each in app.registered_groups),
        app.info.no_args_is_help is True,
    )


@pytest.fixture(scope="session", autouse=True)
def commands_built_once() -> Iterator[None]:
    """Typer's runner builds the whole tree of commands for each call, which takes ten times as long as most commands do."""
    built: dict[tuple[Any, ...], Any] = {}

    def command_of(app: typer.Typer) -> Any:
        if (shape := _shape(app)) not in built:
            built[shape] = typer.main.get_command(app)
        return built[shape]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(typer.testing, "_get_command", command_of)
        yield


@pytest.fixture(scope="session")
def shared_vectors() -> Path:
    """The folder of published test vectors beside the checkout; tests that need it skip where it is absent."""
    folder = ROOT.parent / "shared" / "vectors"
    if not folder.is_dir():
        pytest.skip(f"no published vectors at {folder}")
    return folder


def bare_imports() -> list[str]:
    """Modules of ours that were imported without `tallystick.`: their classes exist twice."""
    return sorted(name for name in sys.modules if name.split(".")[0] in BARE_NAMES)


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(session: pytest.Session) -> None:
    found = bare_imports()
    if found:
        session.exitstatus = pytest.ExitCode.TESTS_FAILED
        raise pytest.UsageError(f"imported without 'tallystick.': {', '.join(found)}")
