"""Build the browser verifier from `js`: a single HTML file that works offline, and the
same code for Node.

npm installs the versions pinned in `package-lock.json`, checks their integrity hashes, and runs no
install scripts. esbuild bundles the modules. The page's content security policy allows only that
one script, by hash, and forbids all connections.
"""

import argparse
import base64
import fcntl
import hashlib
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parent.parent
SOURCE: Final = ROOT / "js"
BUILT: Final = ROOT / "build" / "verifier"
PAGE: Final = BUILT / "verifier.html"
BATCH: Final = BUILT / "batch.mjs"
TARGETS: Final = "chrome109,firefox115,safari16.4,node18"
NODE_MAJOR_MIN: Final = 18
"""The oldest supported Node version, which is the one in Debian 12."""
STEP_SECONDS_MAX: Final = 180


UNREACHABLE: Final = ("ENOTFOUND", "EAI_AGAIN", "ECONNREFUSED", "ECONNRESET", "ETIMEDOUT")
"""The npm error codes that indicate a network failure."""


class CannotBuild(Exception):
    """The JavaScript build failed. The message gives the reason."""


class NotInstalled(CannotBuild):
    """The build cannot run on this machine, because a tool is missing or the packages cannot be
    downloaded.
    """


def missing() -> str | None:
    """Return the reason why this machine cannot run the build, or None if it can."""
    for command in ("node", "npm"):
        if shutil.which(command) is None:
            return f"{command} is not installed (on Debian: apt-get install nodejs npm)"
    version = subprocess.run(
        ["node", "--version"], capture_output=True, text=True, check=False
    ).stdout.strip()
    if not version.startswith("v") or int(version[1:].split(".")[0]) < NODE_MAJOR_MIN:
        return f"node {version} is too old; version {NODE_MAJOR_MIN} or later is required"
    return None


def build() -> tuple[Path, Path]:
    """Build the verifier if its sources have changed, and return the paths of the page and the Node
    program. Raise `CannotBuild` on failure.
    """
    if (why := missing()) is not None:
        raise NotInstalled(why)
    with build_lock():
        want, stamp = digest_of_sources(), BUILT / "stamp"
        if not (stamp.is_file() and stamp.read_text() == want):
            install()
            bundle("batch.js", BATCH, "--platform=node", "--format=esm")
            script = bundle("page.js", BUILT / "page.js", "--format=iife", "--minify")
            PAGE.write_text(page_with(script), "utf-8")
            list_components(BUILT)
            write_licences(BUILT)
            stamp.write_text(want)
    return PAGE, BATCH


@contextmanager
def build_lock() -> Iterator[None]:
    """Hold the build lock, so that parallel test workers do not build at the same time."""
    BUILT.mkdir(parents=True, exist_ok=True)
    with (BUILT / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def list_components(folder: Path) -> None:
    """Write the CycloneDX list of the bundled components into `folder`."""
    import components

    (folder / "components.cdx.json").write_text(components.of_javascript(), "utf-8")


def bundled_licences() -> str:
    """Return the licence texts of the npm packages that the bundles contain."""
    locked = json.loads((SOURCE / "package-lock.json").read_text("utf-8"))["packages"]
    texts = []
    for place, package in locked.items():
        if place and not package.get("dev"):
            name = place.rpartition("node_modules/")[2]
            files = sorted((SOURCE / place).glob("LICEN[CS]E*"))
            if not files:
                raise CannotBuild(f"{name} has no licence file, so it cannot be bundled")
            texts += [f"{name} {package['version']}", *(each.read_text("utf-8") for each in files)]
    return "\n\n".join(text.strip() for text in texts) + "\n"


def write_licences(folder: Path) -> None:
    """Write the licence texts of the bundled packages into `folder`."""
    (folder / "THIRD-PARTY-LICENSES.txt").write_text(bundled_licences(), "utf-8")


def digest_of_sources() -> str:
    sources = [SOURCE / "package-lock.json", SOURCE / "page.html", Path(__file__).resolve()]
    sources += sorted((SOURCE / "src").glob("*.js"))
    return hashlib.sha256(b"".join(path.read_bytes() for path in sources)).hexdigest()


def install() -> None:
    """Install the pinned packages into `js/node_modules`, unless they are already
    installed. `npm ci` would first delete them while other processes may be using them.
    """
    want = hashlib.sha256((SOURCE / "package-lock.json").read_bytes()).hexdigest()
    stamp = SOURCE / "node_modules" / ".stamp"
    if not (stamp.is_file() and stamp.read_text() == want):
        run("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error")
        stamp.write_text(want)


def bundle(source: str, target: Path, *options: str) -> str:
    """Bundle a module and its imports into `target`, and return the bundle's text."""
    esbuild = str(SOURCE / "node_modules" / ".bin" / "esbuild")
    common = ("--bundle", f"--target={TARGETS}", "--charset=utf8", "--log-level=warning")
    run(esbuild, f"src/{source}", f"--outfile={target}", *common, *options)
    return target.read_text("utf-8")


def page_with(script: str) -> str:
    """Return the HTML page with `script` inlined and its hash in the content security policy."""
    if "</script" in script.lower():
        raise CannotBuild("cannot inline the script because it contains </script>")
    hashed = base64.b64encode(hashlib.sha256(script.encode()).digest()).decode()
    page = (SOURCE / "page.html").read_text("utf-8")
    return page.replace("{{script hash}}", hashed).replace("{{script}}", script)


def run(*command: str) -> None:
    try:
        done = subprocess.run(
            command,
            cwd=SOURCE,
            capture_output=True,
            text=True,
            timeout=STEP_SECONDS_MAX,
            check=False,
            env=os.environ | {"npm_config_update_notifier": "false"},
        )
    except subprocess.TimeoutExpired:
        raise CannotBuild(f"{command[0]} timed out after {STEP_SECONDS_MAX} s") from None
    if done.returncode != 0:
        said = (done.stderr + done.stdout)[-2000:]
        kind = NotInstalled if any(code in said for code in UNREACHABLE) else CannotBuild
        raise kind(f"{Path(command[0]).name} failed: {said}")


def main() -> int:
    argparse.ArgumentParser(description=__doc__).parse_args()
    try:
        page, _ = build()
    except CannotBuild as error:
        print(f"verifier: {error}", file=sys.stderr)
        return 1
    print(
        f"built {page.relative_to(ROOT)} ({page.stat().st_size // 1024} kB): open it in a browser"
    )
    return 0


if __name__ == "__main__":
    sys.exit(main())
