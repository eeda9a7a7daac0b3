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
from verifier import (
    BUILD_FOLDER,
    ROOT,
    SOURCE,
    BuildError,
    bundle_module,
    install_packages,
    write_component_list,
)

PACKAGE: Final = ROOT / "build" / "javascript"
BUNDLES: Final = {
    "node.mjs": ("node.js", "--platform=node"),
    "browser.mjs": ("browser.js", "--platform=browser"),
}


def build_package() -> Path:
    """Build the package if its sources have changed, and return its directory. Raise `BuildError`
    on failure.
    """
    if (reason := verifier.find_missing_requirement()) is not None:
        raise verifier.NotInstalled(reason)
    with verifier.build_lock():
        digest = _compute_source_digest()
        stamp = BUILD_FOLDER / "javascript.stamp"
        if not (PACKAGE.is_dir() and stamp.is_file() and stamp.read_text() == digest):
            _assemble_package()
            stamp.write_text(digest)
    return PACKAGE


def _assemble_package() -> None:
    install_packages()
    shutil.rmtree(PACKAGE, ignore_errors=True)
    PACKAGE.mkdir(parents=True)
    for name, (source, platform) in BUNDLES.items():
        bundle_module(source, PACKAGE / name, platform, "--format=esm")
    for file_name in ("README.md", "index.d.ts"):
        shutil.copy(SOURCE / "package" / file_name, PACKAGE)
    shutil.copy(ROOT / "LICENSE", PACKAGE)
    write_component_list(PACKAGE)
    verifier.write_licences(PACKAGE)
    manifest = (SOURCE / "package" / "package.json").read_text("utf-8")
    (PACKAGE / "package.json").write_text(manifest.replace("0.0.0", tallystick.__version__))


def _compute_source_digest() -> str:
    paths = sorted((SOURCE / "package").iterdir())
    content = b"".join(path.read_bytes() for path in (Path(__file__), *paths))
    return (
        f"{verifier.hash_sources()} {hashlib.sha256(content).hexdigest()} {tallystick.__version__}"
    )


def main() -> int:
    try:
        folder = build_package()
    except BuildError as error:
        print(f"javascript: {error}", file=sys.stderr)
        return 1
    print(f"built {folder.relative_to(ROOT)}: npm install ./{folder.relative_to(ROOT)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
