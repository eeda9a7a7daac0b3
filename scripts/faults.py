"""Show that each test on the guarantees page fails when its guarantee is broken.

The script plants one fault of `tests/mutants/guarantees.toml` at a time in a temporary copy of the
checkout, and runs the fault's test there. Each test's output is saved in `build/faults`.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import venv
from pathlib import Path
from typing import Final
from xml.etree import ElementTree

import msgspec

ROOT: Final = Path(__file__).resolve().parent.parent
CATALOGUE: Final = ROOT / "tests/mutants/guarantees.toml"
LOGS: Final = ROOT / "build/faults"


class Edit(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A replacement of text that occurs exactly once in a file."""

    file: str
    old: str
    new: str


class Fault(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An entry of the catalogue, whose header describes the fields."""

    guarantee: str
    description: str
    test: str
    failure: str
    edits: tuple[Edit, ...]


def load_faults() -> dict[str, Fault]:
    return msgspec.toml.decode(CATALOGUE.read_bytes(), type=dict[str, Fault])


def copy_checkout(folder: Path) -> Path:
    """Copy the checkout into `folder`, with an environment whose interpreter imports the copy.

    PYTHONPATH would not suffice, because some tests start commands without it.
    """
    copy = folder / "checkout"
    ignore = shutil.ignore_patterns(".*", "build", "node_modules")
    shutil.copytree(ROOT, copy, symlinks=True, ignore=ignore)
    (folder / "shared").symlink_to(ROOT.parent / "shared")
    venv.create(copy / ".venv", symlinks=True)
    (site,) = copy.glob(".venv/lib/python*/site-packages")
    # Python does not read the .pth files of the libraries' folder, which point to the checkout.
    (site / "copy.pth").write_text(f"{copy}\n{sysconfig.get_path('purelib')}\n")
    command = Path(shutil.copy(ROOT / ".venv/bin/tallystick", copy / ".venv/bin"))
    command.write_text(command.read_text().replace(str(ROOT), str(copy)))
    return copy


def apply_edit(copy: Path, edit: Edit) -> None:
    source = (copy / edit.file).read_text("utf-8")
    if source.count(edit.old) != 1:
        sys.exit(f"{edit.file} must contain {edit.old!r} exactly once; update {CATALOGUE.name}")
    (copy / edit.file).write_text(source.replace(edit.old, edit.new), "utf-8")


def run_test(copy: Path, fault: Fault, log: Path) -> str:
    """Run a fault's test. Return "passed", "detected" or "failed for another reason".

    Only the test's own traceback counts as detection, not its logs or an error in a fixture.
    """
    report = copy / "report.xml"
    report.unlink(missing_ok=True)
    command = [f"{copy}/.venv/bin/python", "-m", "pytest", "--tb=short", f"--junitxml={report}"]
    with log.open("w") as output:
        subprocess.run([*command, fault.test], cwd=copy, stdout=output, stderr=output, check=False)
    cases = ElementTree.parse(report).findall(".//testcase") if report.exists() else []  # noqa: S314
    if len(cases) == 1 and len(cases[0]) == 0:
        return "passed"
    if any(re.search(fault.failure, case.findtext("failure", "")) for case in cases):
        return "detected"
    return "failed for another reason"


def main() -> int:
    faults = load_faults()
    parser = argparse.ArgumentParser(prog="./scripts/faults", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="FAULT", help="by default, every fault")
    parser.add_argument("--control", action="store_true", help="run the tests without the faults")
    options = parser.parse_args()
    if unknown_names := set(options.names) - faults.keys():
        parser.error(f"unknown faults {sorted(unknown_names)}; choose from {', '.join(faults)}")
    os.environ["TALLYSTICK_SERVICES"] = "yes"  # or a test with third-party servers is skipped
    LOGS.mkdir(parents=True, exist_ok=True)
    results = set()
    with tempfile.TemporaryDirectory(prefix="faults-") as folder:
        copy = copy_checkout(Path(folder))
        for name in options.names or faults:
            edits = () if options.control else faults[name].edits
            originals = {edit.file: (copy / edit.file).read_bytes() for edit in edits}
            for edit in edits:
                apply_edit(copy, edit)
            log = LOGS / (f"{name}.log" if edits else f"{name}.control.log")
            results.add(result := run_test(copy, faults[name], log))
            print(f"{name}: {'survived' if edits and result == 'passed' else result}", flush=True)
            for file, source in originals.items():
                (copy / file).write_bytes(source)
    return 0 if results == {"passed" if options.control else "detected"} else 1


if __name__ == "__main__":
    sys.exit(main())
