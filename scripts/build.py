"""Build the wheel for this Python version and platform, and its software bill of materials (SBOM)
in CycloneDX format.

The SBOM is written next to the wheel, and inside it as `*.dist-info/sboms/tallystick.cdx.json` (PEP
770).
"""

import argparse
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import components
import tallystick

ROOT: Final = Path(__file__).resolve().parent.parent
NAME: Final = "tallystick.cdx.json"


def build(target: Path) -> tuple[Path, Path]:
    """Build the wheel and its SBOM in `target`, and return both paths."""
    listed = components.of_wheel()
    target.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory() as folder:
        plain, open_ = Path(folder, "plain"), Path(folder, "open")
        run("pip", "wheel", "--no-deps", "--no-build-isolation", "-w", str(plain), str(ROOT))
        [wheel] = plain.iterdir()
        run("wheel", "unpack", "-d", str(open_), str(wheel))
        [content] = open_.iterdir()
        [info] = content.glob("*.dist-info")
        (info / "sboms").mkdir()
        (info / "sboms" / NAME).write_text(listed, "utf-8")
        run("wheel", "pack", "-d", str(target), str(content))
    beside = target / f"tallystick-{tallystick.__version__}.cdx.json"
    beside.write_text(listed, "utf-8")
    return target / wheel.name, beside


def run(*command: str) -> None:
    done = subprocess.run(
        [sys.executable, "-m", *command], capture_output=True, text=True, check=False
    )
    if done.returncode != 0:
        raise SystemExit(
            f"build: {' '.join(command[:2])} failed: {(done.stdout + done.stderr)[-2000:]}"
        )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--out",
        type=Path,
        default=ROOT / "dist",
        help="output directory for both files (default: dist)",
    )
    for path in build(parser.parse_args().out):
        print(f"built {path}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
