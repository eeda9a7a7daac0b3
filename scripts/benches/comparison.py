"""Measures this checkout and the previous release in alternating rounds, and reports one table.

A row is one cost of one feature through one interface. A workload only yields rows and values, so
the rows of any workloads fit in the same table.
"""

import compileall
import shutil
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median

from rich.table import Table

from benches.runner import Result, log_progress
from localnet.releases import CURRENT_PYTHON, PREVIOUS_VERSION, ROOT, unpack_previous_release


@dataclass(frozen=True, slots=True)
class Row:
    """What a value measures."""

    feature: str
    interface: str
    unit: str
    target: float
    """The intended ratio of this checkout's value to the previous release's."""


@dataclass(frozen=True, slots=True)
class Release:
    """One side of the comparison."""

    name: str
    python: str
    folder: Path
    """For the release's data, which lasts from one round to the next."""


Samples = Iterable[tuple[Row, float]]


def install_previous_release(folder: Path) -> str:
    """Return a Python that imports the previous release, compiled as an installer would."""
    python = unpack_previous_release(folder)
    source = Path(python).parents[2]
    for package in filter(Path.is_symlink, (ROOT / "tallystick").iterdir()):
        for extension in package.rglob("*.so"):  # git does not have the compiled C modules
            shutil.copy(extension, source / extension.resolve().relative_to(ROOT))
    _compile_source(source)
    return python


def _compile_source(tree: Path) -> None:
    for package in tree / "tallystick", *filter(Path.is_dir, (tree / "tallystick").iterdir()):
        compileall.compile_dir(package, quiet=1)


def prepare_releases(folder: Path) -> tuple[Release, Release]:
    """Return the previous release and this checkout, both compiled."""
    python = install_previous_release(folder)
    _compile_source(ROOT)
    return (
        Release(PREVIOUS_VERSION, python, folder / "previous"),
        Release("this checkout", CURRENT_PYTHON, folder / "current"),
    )


def compare_releases(
    releases: tuple[Release, Release], workload: Callable[[Release], Samples], rounds: int
) -> Result:
    """Run `workload` for each release in each round, and return each row's medians and their ratio.
    The releases take turns to go first, which spreads drift evenly over both.
    """
    values: dict[Row, dict[Release, list[float]]] = defaultdict(lambda: defaultdict(list))
    for number in range(rounds):
        for release in releases[::-1] if number % 2 else releases:
            log_progress(f"round {number + 1} of {rounds}: {release.name}")
            for row, value in workload(release):
                values[row][release].append(value)
    rows = []
    for row, by_release in values.items():
        previous, current = (median(by_release[release]) for release in releases)
        figures = {"previous": previous, "current": current, "ratio": current / previous}
        rows.append(asdict(row) | figures)
    return {"rows": rows}


def build_comparison_table(result: Result) -> Table:
    table = Table("feature", "interface", "unit", PREVIOUS_VERSION, "now", "ratio", "target")
    for row in result["rows"]:
        figures = (f"{row[key]:,.2f}" for key in ("previous", "current", "ratio", "target"))
        table.add_row(row["feature"], row["interface"], row["unit"], *figures)
    return table
