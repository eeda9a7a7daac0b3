"""The README's example runs as written."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

from localnet.network import LocalNetwork

README = Path(__file__).resolve().parent.parent.parent / "README.md"


def read_example() -> str:
    examples = re.findall(
        r"<!-- example: .*? -->\n```python\n(.*?)```", README.read_text("utf-8"), re.DOTALL
    )
    assert len(examples) == 1
    return str(examples[0])


def test_readme_example_is_short() -> None:
    lines = [
        line
        for line in read_example().splitlines()
        if line.strip() and not line.startswith(("import", "from"))
    ]
    assert len(lines) <= 15


def test_readme_example_prints_documented_output(network: LocalNetwork, tmp_path: Path) -> None:
    """The test network takes the place of the one that `./scripts/demo --keep` leaves behind."""
    (expected_output,) = re.findall(r"```text\n(.*?)```", README.read_text("utf-8"), re.DOTALL)
    (tmp_path / "tallystick-demo").symlink_to(network.folder)
    script = tmp_path / "example.py"
    script.write_text(read_example())
    for _ in range(2):  # the second run returns the first outcome
        completed = subprocess.run(
            [sys.executable, str(script)],
            cwd=tmp_path,
            capture_output=True,
            text=True,
            check=False,
            timeout=60,
        )
        assert completed.returncode == 0, completed.stderr
        assert completed.stdout == expected_output
    shutil.rmtree(tmp_path, ignore_errors=True)
