"""Downloads Java programs from Maven Central and verifies each file against its hash in
`maven.lock`.

`packages` returns the directory that contains them. Maven and Java come from Debian. Existing
downloads are reused.
"""

import hashlib
import shutil
from pathlib import Path
from typing import Final

from localnet.errors import ScriptError
from servers.server_folder import install_packages, lock_folder, run_program

LOCK: Final = Path(__file__).with_name("maven.lock")
"""The lock file, with one `HASH  FILE` entry per line in `sha256sum` format."""
JAVA_OPTIONS: Final = (
    "-XX:+UseSerialGC",
    "-XX:TieredStopAtLevel=1",
    "-XX:MetaspaceSize=256m",
    "-XX:Tier3InvocationThreshold=1000",
    "-XX:Tier3MinInvocationThreshold=500",
    "-XX:+ExitOnOutOfMemoryError",
    "-Djava.net.preferIPv4Stack=true",
)
"""For a quick start: only hot methods are compiled, and loading classes causes no collection."""

_PROJECT: Final = """\
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>tallystick</groupId><artifactId>servers</artifactId><version>1</version>
  <dependencies><dependency>
    <groupId>{group}</groupId><artifactId>{artifact}</artifactId><version>{version}</version>{more}
  </dependency></dependencies>
</project>
"""
_ZIP_WITHOUT_DEPENDENCIES: Final = (
    "<type>zip</type><exclusions><exclusion>"
    "<groupId>*</groupId><artifactId>*</artifactId></exclusion></exclusions>"
)


def download_artifact(
    folder: Path, group: str, artifact: str, version: str, archive: bool = False
) -> Path:
    """Download an artifact and its dependencies to a subdirectory of `folder`, and return that
    directory.

    With `archive`, download only the artifact's zip file. Raises `ScriptError` on failure.
    """
    target = folder / f"{artifact}-{version}"
    if not target.is_dir():
        folder.mkdir(parents=True, exist_ok=True)
        with lock_folder(folder):
            if not target.is_dir():
                _download(target, group, artifact, version, archive)
    return target


def _download(target: Path, group: str, artifact: str, version: str, archive: bool) -> None:
    missing = [
        package
        for program, package in (("java", "openjdk-17-jre-headless"), ("mvn", "maven"))
        if shutil.which(program) is None
    ]
    if missing:
        install_packages(*missing)
    staging = target.with_name(f"{target.name}.partly")
    shutil.rmtree(staging, ignore_errors=True)
    staging.mkdir(parents=True)
    project = staging / "pom.xml"
    extra_xml = _ZIP_WITHOUT_DEPENDENCIES if archive else ""
    project.write_text(
        _PROJECT.format(group=group, artifact=artifact, version=version, more=extra_xml)
    )
    command = ["mvn", "-q", "-B", "-f", str(project), "dependency:copy-dependencies"]
    run_program(
        f"Maven could not fetch {artifact} {version}", [*command, f"-DoutputDirectory={staging}"]
    )
    project.unlink()
    _verify_hashes(staging)
    staging.chmod(0o755)
    staging.rename(target)


def _verify_hashes(folder: Path) -> None:
    """Raise `ScriptError` if a file's hash does not match the lock file."""
    expected_hashes: dict[str, str] = {}
    for line in LOCK.read_text().splitlines():
        digest, name = line.split()
        expected_hashes[name] = digest
    for path in sorted(folder.iterdir()):
        with path.open("rb") as file:
            actual_hash = hashlib.file_digest(file, "sha256").hexdigest()
        if expected_hashes.get(path.name) != actual_hash:
            raise ScriptError(
                f"{path.name} has SHA-256 {actual_hash}, which does not match {LOCK.name}"
            )
