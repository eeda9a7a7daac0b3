"""Builds the npm package `tallystick` from `js`, with one dependency-free bundle for
Node and one for browsers.

esbuild bundles the source modules and the pinned noble libraries without minifying them. Run
`npm pack build/javascript` to create the tarball.
"""

import hashlib
import shutil
import sys
from pathlib import Path
from typing import Final

import tallystick
import verifier
from verifier import BUILT, ROOT, SOURCE, CannotBuild, bundle, install, list_components

PACKAGE: Final = ROOT / "build" / "javascript"
BUNDLES: Final = {
    "node.mjs": ("node.js", "--platform=node"),
    "browser.mjs": ("browser.js", "--platform=browser"),
}


def build() -> Path:
    """Build the package if its sources have changed, and return its directory. Raise `CannotBuild`
    on failure.
    """
    if (why := verifier.missing()) is not None:
        raise verifier.NotInstalled(why)
    with verifier.build_lock():
        want, stamp = _digest(), BUILT / "javascript.stamp"
        if not (PACKAGE.is_dir() and stamp.is_file() and stamp.read_text() == want):
            _make()
            stamp.write_text(want)
    return PACKAGE


def _make() -> None:
    install()
    shutil.rmtree(PACKAGE, ignore_errors=True)
    PACKAGE.mkdir(parents=True)
    for name, (source, platform) in BUNDLES.items():
        bundle(source, PACKAGE / name, platform, "--format=esm")
    for each in ("README.md", "index.d.ts"):
        shutil.copy(SOURCE / "package" / each, PACKAGE)
    shutil.copy(ROOT / "LICENSE", PACKAGE)
    list_components(PACKAGE)
    verifier.write_licences(PACKAGE)
    described = (SOURCE / "package" / "package.json").read_text("utf-8")
    (PACKAGE / "package.json").write_text(described.replace("0.0.0", tallystick.__version__))


def _digest() -> str:
    parts = sorted((SOURCE / "package").iterdir())
    said = b"".join(path.read_bytes() for path in (Path(__file__), *parts))
    return f"{verifier.digest_of_sources()} {hashlib.sha256(said).hexdigest()} {tallystick.__version__}"


def main() -> int:
    try:
        folder = build()
    except CannotBuild as error:
        print(f"javascript: {error}", file=sys.stderr)
        return 1
    print(f"built {folder.relative_to(ROOT)}: npm install ./{folder.relative_to(ROOT)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
