"""Tests that each build's software bill of materials lists all locked, vendored and bundled
components.
"""

import json
import re
from typing import Any

import pytest

import components
from tests.unit.services.books.web.test_static_files import OURS


@pytest.fixture(scope="module")
def wheel() -> dict[str, Any]:
    return json.loads(components.of_wheel())


@pytest.mark.control("PCI 6.3.2", "a build's software bill of materials lists every locked package")
def test_what_always_comes_with_the_package_is_what_is_locked(wheel: dict[str, Any]) -> None:
    lock = (components.ROOT / "requirements.lock").read_text("utf-8")
    locked = dict(re.findall(r"^([a-z0-9-]+)==([^ ;]+)(?= \\$)", lock, re.MULTILINE))
    always = {
        re.sub(r"[-_.]+", "-", part["name"]).lower(): part["version"]
        for part in wheel["components"]
        if part["scope"] == "required" and part["purl"].startswith("pkg:pypi/")
    }
    assert len(always) > 40
    assert locked.items() <= always.items()
    assert always.keys() - locked.keys() <= {"plyvel"}  # locked only for some Python versions


def test_every_component_has_its_licence_and_a_place_in_the_graph(wheel: dict[str, Any]) -> None:
    assert [part["name"] for part in wheel["components"] if not part.get("licenses")] == []
    graph = {each["ref"]: each.get("dependsOn", []) for each in wheel["dependencies"]}
    reached, left = set(), ["tallystick"]
    while left:
        ref = left.pop()
        if ref not in reached:
            reached.add(ref)
            left += graph[ref]
    assert reached == {"tallystick", *(part["bom-ref"] for part in wheel["components"])}
    assert str(components.ROOT) not in json.dumps(wheel)


def test_ray_is_listed_from_its_lock_file_because_it_may_not_be_installed(
    wheel: dict[str, Any],
) -> None:
    lock = components.RAY_LOCK.read_text("utf-8")
    locked = dict(re.findall(r"^([a-z0-9-]+)==([^ ;]+)", lock, re.MULTILINE))
    listed = {re.sub(r"[-_.]+", "-", part["name"]).lower(): part for part in wheel["components"]}
    assert {name: listed[name]["version"] for name in locked} == locked
    assert listed["ray"]["scope"] == "optional"
    dev_lock = (components.ROOT / "requirements-dev.lock").read_text("utf-8")
    always_installed = re.findall(r"^([a-z0-9-]+)==", dev_lock, re.MULTILINE)
    assert locked.keys() - always_installed == components.RAY_LICENCES.keys()
    [ray] = [each for each in wheel["dependencies"] if each["ref"] == listed["ray"]["bom-ref"]]
    assert {listed[name]["bom-ref"] for name in ("click", "protobuf")} <= set(ray["dependsOn"])


@pytest.mark.control("PCI 6.3.2", "the software bill of materials lists vendored third-party files")
def test_the_files_of_others_are_listed_as_the_manual_has_them(wheel: dict[str, Any]) -> None:
    manual = (components.ROOT / "docs/guides/web-interface.md").read_text("utf-8")
    listed = set()
    for part in components.vendored():
        name = f"{part.group}/{part.name}" if part.group else part.name
        [licence] = part.licenses
        assert f"| {name} | {part.version} | {licence.id} |" in manual
        listed |= {each.name.rpartition("/")[2] for each in part.components}
        assert str(part.purl) in {each["purl"] for each in wheel["components"]}
    found = {each.name for each in components.STATIC.iterdir() if each.suffix != ".txt"}
    assert listed == found - OURS


def test_the_page_and_the_npm_package_list_what_is_joined_into_them() -> None:
    listed = json.loads(components.of_javascript())["components"]
    package = json.loads((components.NPM_LOCK.parent / "package.json").read_text("utf-8"))
    found = {f"{part['group']}/{part['name']}": part["version"] for part in listed}
    assert found == package["dependencies"]
    assert all(len(part["hashes"][0]["content"]) == 128 for part in listed)
