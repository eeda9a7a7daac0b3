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
SBOM_FILE: Final = "tallystick.cdx.json"


def build(target: Path) -> tuple[Path, Path]:
    """Build the wheel and its SBOM in `target`, and return both paths."""
    sbom = components.build_wheel_sbom()
    target.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory() as folder:
        built_folder = Path(folder, "plain")
        unpacked_folder = Path(folder, "open")
        run_module(
            "pip", "wheel", "--no-deps", "--no-build-isolation", "-w", str(built_folder), str(ROOT)
        )
        [wheel] = built_folder.iterdir()
        run_module("wheel", "unpack", "-d", str(unpacked_folder), str(wheel))
        [content] = unpacked_folder.iterdir()
        [dist_info] = content.glob("*.dist-info")
        (dist_info / "sboms").mkdir()
        (dist_info / "sboms" / SBOM_FILE).write_text(sbom, "utf-8")
        run_module("wheel", "pack", "-d", str(target), str(content))
    sbom_path = target / f"tallystick-{tallystick.__version__}.cdx.json"
    sbom_path.write_text(sbom, "utf-8")
    return target / wheel.name, sbom_path


def run_module(*command: str) -> None:
    result = subprocess.run(
        [sys.executable, "-m", *command], capture_output=True, text=True, check=False
    )
    if result.returncode != 0:
        raise SystemExit(
            f"build: {' '.join(command[:2])} failed: {(result.stdout + result.stderr)[-2000:]}"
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
