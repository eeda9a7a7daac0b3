"""Build the manual's site, or generate its reference pages from the code.

Without arguments, build a searchable site in build/site. A broken link or anchor fails the build.
`generate` rewrites the generated pages in docs/reference, which are committed.
"""

import argparse
import hashlib
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parent.parent
REFERENCE: Final = ROOT / "docs/reference"

MERMAID: Final = ROOT / "build/mermaid.min.js"
MERMAID_PACKAGE: Final = "mermaid@11.17.2"
MERMAID_SHA256: Final = "581ed7d74bd9048d0e3a91363927d72ef22942d7722546b27f7cc29e35390eb8"
"""The hash of dist/mermaid.min.js in that npm package."""
DOWNLOAD_S_MAX: Final = 120


def render_pages() -> dict[str, str]:
    """Return the text of each generated page by file name."""
    # These modules import every server, which building the site does not need.
    from reference import cli_page, metrics_page, reason_page, route_pages, sdk_page, settings_page

    return {
        "python-sdk.md": sdk_page.generate(),
        "cli.md": cli_page.generate(),
        **dict(route_pages.generate_files()),
        "settings.md": settings_page.generate(),
        "reason-codes.md": reason_page.generate(),
        "metrics.md": metrics_page.generate(),
    }


def update_pages(folder: Path, check: bool) -> int:
    """Rewrite the stale pages in `folder`, or with `check` only list them. Return the exit code."""
    stale = {
        folder / name: text
        for name, text in render_pages().items()
        if not (folder / name).exists() or (folder / name).read_text("utf-8") != text
    }
    if check and stale:
        names = ", ".join(path.name for path in stale)
        print(f"Out of date: {names}. Run ./scripts/docs generate and commit the result.")
        return 1
    for path, text in stale.items():
        path.write_text(text, "utf-8")
        print(f"wrote {path}")
    return 0


def fetch_mermaid() -> bool:
    """Download the pinned diagram renderer with npm, once. Return whether it is available."""
    if MERMAID.exists() and hashlib.sha256(MERMAID.read_bytes()).hexdigest() == MERMAID_SHA256:
        return True
    MERMAID.unlink(missing_ok=True)
    with tempfile.TemporaryDirectory() as folder:
        command = ["npm", "pack", "--silent", "--ignore-scripts", MERMAID_PACKAGE]
        try:
            subprocess.run(
                command, cwd=folder, capture_output=True, check=True, timeout=DOWNLOAD_S_MAX
            )
        except (OSError, subprocess.SubprocessError):
            return False
        with tarfile.open(next(Path(folder).glob("*.tgz"))) as package:
            member = package.extractfile("package/dist/mermaid.min.js")
            script = member.read() if member else b""
    if hashlib.sha256(script).hexdigest() != MERMAID_SHA256:
        sys.exit(f"docs: {MERMAID_PACKAGE} does not match the hash in scripts/docs.py")
    MERMAID.parent.mkdir(exist_ok=True)
    MERMAID.write_bytes(script)
    return True


def build(site: Path) -> int:
    """Build the site in strict mode, and return the exit code."""
    if not fetch_mermaid():
        print(f"docs: npm could not download {MERMAID_PACKAGE}, so diagrams are shown as text")
    command = [sys.executable, "-m", "mkdocs", "build", "--strict", "--site-dir", str(site)]
    exit_code = subprocess.run(command, cwd=ROOT, check=False).returncode
    if exit_code == 0:
        print("To read and search the site, run this command and open http://127.0.0.1:8000:")
        print(f"    python3 -m http.server --bind 127.0.0.1 --directory {site}")
    return exit_code


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="./scripts/docs",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "action",
        nargs="?",
        choices=("build", "generate", "check"),
        default="build",
        help="`check` fails if a generated page is out of date (default: build)",
    )
    parser.add_argument(
        "--out", type=Path, help="use this folder instead of build/site or docs/reference"
    )
    options = parser.parse_args()
    if options.action == "build":
        return build((options.out or ROOT / "build/site").resolve())
    return update_pages(options.out or REFERENCE, check=options.action == "check")


if __name__ == "__main__":
    sys.exit(main())
