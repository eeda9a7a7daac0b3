"""The Python examples of the quickstart and the payment guides pass a strict type check."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from stage_plans import MYPY_CACHES

ROOT = Path(__file__).resolve().parents[4]
PAGES = (
    "quickstart.md",
    "guides/accept-payments.md",
    "guides/delivery-versus-payment.md",
    "guides/other-ledgers.md",
    "guides/manage-liquidity.md",
    "guides/send-payments.md",
)


def write_examples(page: Path, folder: Path) -> list[Path]:
    """Save each example under the file name in its first line, so that others can import it."""
    files = []
    examples = re.findall(r"```python\n(.*?)```", page.read_text("utf-8"), re.DOTALL)
    assert examples, f"{page.name} has no Python example"
    for number, code in enumerate(examples):
        named = re.match(r"# (\w+\.py)", code)
        file = folder / (named[1] if named else f"{page.stem.replace('-', '_')}_{number}.py")
        file.write_text(code, "utf-8")
        files.append(file)
    return files


@pytest.mark.timeout(600)
def test_payment_examples_pass_strict_mypy(tmp_path: Path) -> None:
    cache = MYPY_CACHES / "examples"  # shared with test_outcome_types.py
    files = [file for page in PAGES for file in write_examples(ROOT / "docs" / page, tmp_path)]
    options = "--config-file=", "--strict", "--follow-imports=silent"
    result = subprocess.run(
        [sys.executable, "-m", "mypy", *options, "--cache-dir", cache, *files],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
