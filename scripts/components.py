"""Generates a software bill of materials (SBOM) as a CycloneDX document (ECMA-424), validated
against the CycloneDX schema.

The CycloneDX tool reads the Python packages, versions and licences from `.venv`, which
`requirements-dev.lock` pins. This module adds Ray (`requirements-ray.lock`), the vendored
third-party files (`vendored.toml`) and the npm packages bundled in the verifier
(`js/package-lock.json`).
"""

import base64
import json
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from hashlib import sha256
from importlib.metadata import metadata, requires
from pathlib import Path
from typing import Final

from cyclonedx.model import HashAlgorithm, HashType
from cyclonedx.model.bom import Bom
from cyclonedx.model.component import Component, ComponentScope, ComponentType
from cyclonedx.model.license import DisjunctiveLicense
from cyclonedx.output import make_outputter
from cyclonedx.schema import OutputFormat, SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator
from packageurl import PackageURL
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

import tallystick

ROOT: Final = Path(__file__).resolve().parent.parent
STATIC: Final = ROOT / "services/books/web/static"
VENDORED: Final = ROOT / "scripts" / "vendored.toml"
NPM_LOCK: Final = ROOT / "js/package-lock.json"
RAY_LOCK: Final = ROOT / "requirements-ray.lock"
RAY_LICENCES: Final = {
    "filelock": "MIT",
    "msgpack": "Apache-2.0",
    "protobuf": "BSD-3-Clause",
    "pyyaml": "MIT",
    "ray": "Apache-2.0",
}
"""The packages that only `RAY_LOCK` pins. They are read from that file, so that the SBOM is the
same whether or not they are installed.
"""
VERSION: Final = SchemaVersion.V1_6


def of_wheel() -> str:
    """Return the SBOM of the Python package: its dependencies, those of its extras (scope
    `optional`), and its vendored files.
    """
    command = (Path(sys.executable).with_name("cyclonedx-py"), "environment", sys.executable)
    found = subprocess.run(
        [*command, "--output-reproducible", "--no-validate"],
        capture_output=True,
        text=True,
        check=True,
    )
    installed = Bom.from_json(json.loads(found.stdout))  # type: ignore[attr-defined]  # comes from a decorator
    parts: dict[str, Component] = {
        canonicalize_name(part.name): part for part in installed.components
    }
    parts |= {part.name: part for part in _ray_packages()}
    always = _needs({"tallystick": {""}})
    needs = _needs({"tallystick": {"", *(metadata("tallystick").get_all("Provides-Extra") or ())}})
    direct = needs.pop("tallystick")
    for name in needs:
        is_always = name in always
        parts[name].scope = ComponentScope.REQUIRED if is_always else ComponentScope.OPTIONAL
        parts[name].external_references.clear()  # the package URL is sufficient
    others = list(vendored())
    bom = _bom([parts[name] for name in needs] + others, [parts[name] for name in direct] + others)
    for name, wanted in needs.items():
        bom.register_dependency(parts[name], [parts[each] for each in wanted])
    return _written(bom)


def of_javascript() -> str:
    """Return the SBOM of the verifier page and the npm package, which bundle the same libraries."""
    packages = list(npm_packages())
    return _written(_bom(packages, packages))


def vendored() -> Iterator[Component]:
    """Yield one component for each vendored third-party package, with its files."""
    for package in tomllib.loads(VENDORED.read_text("utf-8"))["package"]:
        part = _npm(package["name"], package["version"], package["licence"])
        for name in package["files"]:
            digest = HashType(
                alg=HashAlgorithm.SHA_256, content=sha256((STATIC / name).read_bytes()).hexdigest()
            )
            path = str((STATIC / name).relative_to(ROOT))
            part.components.add(
                Component(name=path, type=ComponentType.FILE, hashes=[digest], bom_ref=path)
            )
        yield part


def npm_packages() -> Iterator[Component]:
    """Yield the npm packages that `js` bundles into its page, with npm's integrity
    hashes.
    """
    for place, package in json.loads(NPM_LOCK.read_text("utf-8"))["packages"].items():
        if place and not package.get("dev"):
            kind, _, digest = package["integrity"].partition("-")
            part = _npm(place.removeprefix("node_modules/"), package["version"], package["license"])
            hashed = {"sha512": HashAlgorithm.SHA_512}[kind]
            part.hashes.add(HashType(alg=hashed, content=base64.b64decode(digest).hex()))
            yield part


def _ray_lock() -> dict[str, tuple[str, list[str]]]:
    """Return the version of each package in `RAY_LOCK`, and the packages that require it."""
    entries = re.findall(
        r"^([\w.-]+)==(\S+).*\n((?: .*\n)*)", RAY_LOCK.read_text("utf-8"), re.MULTILINE
    )
    return {
        name: (version, re.findall(r"# +(?:via )?(?!via$)(\w[\w.-]*)$", notes, re.MULTILINE))
        for name, version, notes in entries
    }


def _ray_packages() -> Iterator[Component]:
    locked = _ray_lock()
    for name, licence in RAY_LICENCES.items():
        version, _ = locked[name]
        yield Component(
            name=name,
            version=version,
            purl=PackageURL("pypi", None, name, version),
            bom_ref=f"{name}=={version}",
            licenses=[DisjunctiveLicense(id=licence)],
        )


def _requirements(name: str) -> list[str]:
    """Return the requirements of a package that is installed or is in `RAY_LICENCES`."""
    if name in RAY_LICENCES:
        return [other for other, (_, users) in _ray_lock().items() if name in users]
    return requires(name) or []


def _npm(name: str, version: str, licence: str) -> Component:
    group, _, short = name.rpartition("/")
    purl = PackageURL("npm", group or None, short, version)
    return Component(
        name=short,
        group=group or None,
        version=version,
        purl=purl,
        bom_ref=str(purl),
        licenses=[DisjunctiveLicense(id=licence)],
        scope=ComponentScope.REQUIRED,
    )


def _needs(left: dict[str, set[str]]) -> dict[str, set[str]]:
    """Return the dependencies of each package on this Python version, starting from
    `left`, which maps package names to their extras.
    """
    needs: dict[str, set[str]] = {}
    seen: dict[str, set[str]] = {}
    while left:
        name, extras = left.popitem()
        seen.setdefault(name, set()).update(extras)
        for requirement in map(Requirement, _requirements(name)):
            marker, other = requirement.marker, canonicalize_name(requirement.name)
            if marker is None or any(marker.evaluate({"extra": extra}) for extra in extras):
                needs.setdefault(name, set()).add(other)
                if new := {"", *requirement.extras} - seen.get(other, set()):
                    left[other] = left.get(other, set()) | new
        needs.setdefault(name, set())
    return needs


def _bom(parts: list[Component], direct: list[Component]) -> Bom:
    """Build an SBOM from `parts`. `direct` lists Tallystick's direct dependencies."""
    ours = Component(
        name="tallystick",
        version=tallystick.__version__,
        type=ComponentType.APPLICATION,
        bom_ref="tallystick",
        licenses=[DisjunctiveLicense(id="Apache-2.0")],
    )
    bom = Bom(components=parts)
    bom.metadata.component = ours
    bom.register_dependency(ours, direct)
    return bom


def _written(bom: Bom) -> str:
    """Serialize an SBOM without its serial number and timestamp, so that builds are reproducible.
    Raise `ValueError` if it violates the schema.
    """
    document = json.loads(make_outputter(bom, OutputFormat.JSON, VERSION).output_as_string())
    del document["serialNumber"], document["metadata"]["timestamp"]
    text = json.dumps(document, indent=2, sort_keys=True) + "\n"
    if (fault := JsonStrictValidator(VERSION).validate_str(text)) is not None:
        raise ValueError(f"the SBOM does not conform to the CycloneDX schema: {fault}")
    return text
