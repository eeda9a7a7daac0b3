"""Installs the npm package into an empty project, and runs scripts in it."""

import subprocess
from pathlib import Path

import pytest

import javascript
import verifier
from localnet.waiting import TIMEOUT_S

CALLS_SCRIPT = """
import { open, verdictOf } from "tallystick";
import { readFileSync } from "node:fs";
const [user, calls] = process.argv.slice(2);
const bank = await open("tallystick-demo", { as: user });
const said = [];
for (const [method, ...words] of JSON.parse(calls)) {
  const outcome = await bank[method](...words).catch(({ code, message }) => ({ code, message }));
  const verdict = outcome.receipt && verdictOf(Buffer.from(outcome.receipt), readFileSync("tallystick-demo/genesis.json"));
  said.push({ ...outcome, paid: verdict?.legs });
}
console.log(JSON.stringify(said, (_, value) => (typeof value === "bigint" ? Number(value) : value)));
"""


def run_command(*args: str, folder: Path) -> str:
    result = subprocess.run(
        args, cwd=folder, capture_output=True, text=True, timeout=2 * TIMEOUT_S, check=False
    )
    assert result.returncode == 0, result.stderr[-2000:]
    return result.stdout


@pytest.fixture(scope="module")
def app(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return an empty project with the packed package installed offline."""
    try:
        package = javascript.build_package()
    except verifier.NotInstalled as error:
        pytest.skip(f"the package was not built: {error}")
    folder = tmp_path_factory.mktemp("app")
    tarball = run_command("npm", "pack", "--silent", str(package), folder=folder).strip()
    (folder / "package.json").write_text('{"name": "app", "version": "1.0.0", "type": "module"}')
    run_command(
        "npm",
        "install",
        "--offline",
        "--ignore-scripts",
        "--no-audit",
        "--no-fund",
        tarball,
        folder=folder,
    )
    assert sorted(
        entry.name for entry in (folder / "node_modules").iterdir() if entry.is_dir()
    ) == ["tallystick"]
    return folder
