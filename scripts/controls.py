"""Map compliance controls to the tests that demonstrate them.

Tests are marked with `@pytest.mark.control("PCI 8.2.1", "what it shows")`, and `controls.toml`
lists what each control requires and who is responsible. Without arguments, this script regenerates
`docs/security/compliance-controls.md`. With control names ("PCI 8", "GDPR 17", "AML R01"), it runs
the tests for those controls.
"""

import argparse
import ast
import os
import re
import subprocess
import sys
import tomllib
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parent.parent
PAGE: Final = ROOT / "docs/security/compliance-controls.md"
CATALOGUE: Final = ROOT / "scripts" / "controls.toml"

PAGE_HEADER: Final = """\
# Compliance controls

This page maps each control to the tests that demonstrate it and, where there is one, to a command
that demonstrates it on a running system. To run the tests for one control or a whole chapter:

```sh
./scripts/controls "PCI 8.2.5"          # or "PCI 8", "GDPR 32", "AML R01"
./scripts/controls --services "PCI 8"   # also install real servers and run the tests that need them
```

Controls that software cannot satisfy alone are listed below each table, with the responsible party.
The requirements are paraphrased; the official texts are binding.

Running `./scripts/controls` without arguments regenerates this page from the markers in the tests
and `scripts/controls.toml`.
"""


@dataclass(frozen=True, slots=True)
class ControlMarker:
    """A `control` marker that links a test to a compliance control."""

    control: str
    shows: str
    path: str
    function: str


def iter_control_markers() -> Iterator[ControlMarker]:
    """Yield all `control` markers in the tests, in file order. The files are parsed, not
    imported.
    """
    for path in sorted((ROOT / "tests").rglob("test_*.py")):
        text = path.read_text("utf-8")
        if "pytest.mark.control(" not in text:
            continue
        for node in ast.parse(text).body:
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                for call in node.decorator_list:
                    if ast.unparse(call).startswith("pytest.mark.control("):
                        control, description = map(ast.literal_eval, getattr(call, "args", ()))
                        yield ControlMarker(
                            control, description, str(path.relative_to(ROOT)), node.name
                        )


def render_page() -> str:
    """Return the text of compliance-controls.md. Raise `ValueError` if a marker names an unknown
    control, or if a control has no evidence.
    """
    links_by_control = defaultdict(list)
    for marker in iter_control_markers():
        links_by_control[marker.control].append(f"[{marker.shows}](../../{marker.path})")
    parts = [PAGE_HEADER]
    for name, chapter in tomllib.loads(CATALOGUE.read_text("utf-8")).items():
        rows, responsibility_rows = [], []
        for number, control in chapter["controls"].items():
            tests = links_by_control.pop(f"{name} {number}", [])
            command = control.get("command")
            if tests or command:
                evidence = "; ".join([*([f"`{command}`"] if command else []), *tests])
                rows.append(f"| {number} | {control['asks']} | {evidence} |")
            if responsible := control.get("people"):
                responsibility_rows.append(f"| {number} | {control['asks']} | {responsible} |")
            if not (tests or command or responsible):
                raise ValueError(
                    f"control {name} {number} has no test, command or responsible party"
                )
        parts.append(
            f"## {chapter['title']}\n\n{chapter['about']}\n\n| Control | Requirement | Evidence |\n|---|---|---|\n"
            + "\n".join(rows)
            + "\n\n**Your responsibilities:**\n\n| Control | Requirement | Responsible |\n|---|---|---|\n"
            + "\n".join(responsibility_rows)
            + "\n"
        )
    if links_by_control:
        raise ValueError(
            f"controls missing from controls.toml: {', '.join(sorted(links_by_control))}"
        )
    return "\n".join(parts)


def select_tests(patterns: Sequence[str]) -> list[str]:
    """Return the pytest ids of the tests for these controls and their subcontrols. "PCI 8.2" does
    not match PCI 8.20.
    """
    pattern = re.compile(
        "|".join(f"{re.escape(control.strip())}(?![0-9A-Za-z])" for control in patterns),
        re.IGNORECASE,
    )
    return list(
        dict.fromkeys(
            f"{marker.path}::{marker.function}"
            for marker in iter_control_markers()
            if pattern.match(marker.control)
        )
    )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "control", nargs="*", help='a control or chapter, such as "PCI 8.2.5" or "PCI 8"'
    )
    parser.add_argument(
        "--services",
        action="store_true",
        help="also run tests that need real servers, and install those servers (requires root on "
        "Debian)",
    )
    options = parser.parse_args()
    if not options.control:
        PAGE.write_text(render_page(), "utf-8")
        print(f"wrote {PAGE.relative_to(ROOT)}")
        return 0
    if not (tests := select_tests(options.control)):
        print(
            f"no test is marked with {' or '.join(options.control)}; see {PAGE.relative_to(ROOT)}",
            file=sys.stderr,
        )
        return 2
    environment = {**os.environ, **({"TALLYSTICK_SERVICES": "yes"} if options.services else {})}
    command = [sys.executable, "-m", "pytest", "-v", "-rs", "-p", "no:cacheprovider", *tests]
    return subprocess.run(command, cwd=ROOT, env=environment, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
