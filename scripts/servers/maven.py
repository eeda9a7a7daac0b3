"""Downloads Java programs from Maven Central and verifies each file against its hash in
`maven.lock`.

`packages` returns the directory that contains them. Maven and Java come from Debian. Existing
downloads are reused.
"""

import hashlib
import shutil
import subprocess
from pathlib import Path
from typing import Final

from localnet.network import ScriptError
from servers.server_folder import install

LOCK: Final = Path(__file__).with_name("maven.lock")
"""The lock file, with one `HASH  FILE` entry per line in `sha256sum` format."""

_PROJECT: Final = """\
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>tallystick</groupId><artifactId>servers</artifactId><version>1</version>
  <dependencies><dependency>
    <groupId>{group}</groupId><artifactId>{artifact}</artifactId><version>{version}</version>{more}
  </dependency></dependencies>
</project>
"""
_ALONE: Final = (
    "<type>zip</type><exclusions><exclusion>"
    "<groupId>*</groupId><artifactId>*</artifactId></exclusion></exclusions>"
)


def packages(folder: Path, group: str, artifact: str, version: str, archive: bool = False) -> Path:
    """Download an artifact and its dependencies to a subdirectory of `folder`, and return that
    directory.

    With `archive`, download only the artifact's zip file. Raises `ScriptError` on failure.
    """
    found = folder / f"{artifact}-{version}"
    if found.is_dir():
        return found
    missing = [
        package
        for program, package in (("java", "openjdk-17-jre-headless"), ("mvn", "maven"))
        if shutil.which(program) is None
    ]
    if missing:
        install(*missing)
    partly = folder / f"{artifact}-{version}.partly"
    shutil.rmtree(partly, ignore_errors=True)
    partly.mkdir(parents=True)
    project = partly / "pom.xml"
    more = _ALONE if archive else ""
    project.write_text(_PROJECT.format(group=group, artifact=artifact, version=version, more=more))
    run = subprocess.run(
        ["mvn", "-q", "-B", "-f", project, "dependency:copy-dependencies", f"-DoutputDirectory={partly}"],
        capture_output=True,
        text=True,
        check=False,
    )  # fmt: skip
    if run.returncode:
        raise ScriptError(
            f"Maven could not fetch {artifact} {version}: {run.stdout.strip()[-500:]}"
        )
    project.unlink()
    _check(partly)
    partly.chmod(0o755)
    partly.rename(found)
    return found


def _check(folder: Path) -> None:
    """Raise `ScriptError` if a file's hash does not match the lock file."""
    named: dict[str, str] = {}
    for line in LOCK.read_text().splitlines():
        digest, name = line.split()
        named[name] = digest
    for path in sorted(folder.iterdir()):
        with path.open("rb") as file:
            found = hashlib.file_digest(file, "sha256").hexdigest()
        if named.get(path.name) != found:
            raise ScriptError(f"{path.name} has SHA-256 {found}, which does not match {LOCK.name}")
