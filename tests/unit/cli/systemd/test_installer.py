"""Tests for the changes that `install` makes: a system user, ownership of the service's files, and
one systemd unit.
"""

import os
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from tallystick.cli.bootstrap.network_init import NetworkPlan, found
from tallystick.cli.systemd.installer import check_paths_visible, place
from tallystick.cli.systemd.service_requirements import node_service
from tallystick.cli.systemd.unit_files import Service
from tallystick.network.wire.errors import OperationalError
from tallystick.node.config import load_config

UID, GID = 4_711, 4_712


@pytest.fixture
def root(tmp_path: Path) -> Path:
    """Return a fake root file system in which the service user already exists."""
    if os.geteuid() != 0:
        pytest.skip("only root can give files away")
    (tmp_path / "root" / "etc").mkdir(parents=True)
    (tmp_path / "root" / "etc" / "passwd").write_text(f"tallystick:x:{UID}:{GID}::/:/bin/false\n")
    return tmp_path / "root"


@pytest.fixture
def service(tmp_path: Path) -> Service:
    node = tmp_path / "node"
    (node / "keys").mkdir(parents=True, mode=0o700)
    (node / "keys" / "vote.key").write_text("secret")
    (node / "keys" / "tls.crt").write_text("public")
    return Service(
        unit="tallystick-bank-a",
        kind="node",
        description="a node",
        user="tallystick",
        command=("/opt/tallystick/bin/tallystick", "node", "run", "--config", str(node / "node.toml")),
        config=node / "node.toml",
        writable=(node / "data",),
        private=(node / "keys" / "vote.key",),
    )  # fmt: skip


def owners(folder: Path) -> dict[str, int]:
    return {path.name: path.lstat().st_uid for path in folder.rglob("*")}


def test_the_user_gets_its_keys_and_its_data_and_nobody_else_may_read_the_keys(
    root: Path, service: Service
) -> None:
    place(service, root)
    assert owners(service.config.parent) == {"keys": UID, "vote.key": UID, "tls.crt": 0, "data": UID}  # fmt: skip
    assert service.private[0].stat().st_mode & 0o777 == 0o600
    unit = root / "etc/systemd/system/tallystick-bank-a.service"
    assert unit.read_text() == service.text


def test_a_second_run_changes_only_what_is_new(root: Path, service: Service) -> None:
    place(service, root)
    _, done = place(replace(service, ports=(443,)), root)
    assert len(done) == 1
    assert "CAP_NET_BIND_SERVICE" in (root / "etc/systemd/system/tallystick-bank-a.service").read_text()  # fmt: skip


def test_a_unit_that_runs_something_else_stays(root: Path, service: Service) -> None:
    place(service, root)
    other = replace(service, config=Path("/etc/other/node.toml"), command=("/bin/other",))
    with pytest.raises(OperationalError, match="--name"):
        place(other, root)


def test_no_folder_with_others_secrets_is_given_away(root: Path, service: Service) -> None:
    (service.private[0].parent / "issuer.key").touch(mode=0o600)
    with pytest.raises(OperationalError, match=r"also contains the private file issuer\.key"):
        place(service, root)
    assert set(owners(service.config.parent).values()) == {0}


def test_what_a_link_points_at_is_not_given_away(root: Path, service: Service) -> None:
    treasure = service.config.parent.parent / "treasure"
    treasure.write_text("root's")
    service.writable[0].mkdir()
    (service.writable[0] / "link").symlink_to(treasure)
    place(service, root)
    assert treasure.stat().st_uid == 0


def test_a_link_that_the_service_itself_has_made_leads_to_nobody_s_file(
    root: Path, tmp_path: Path
) -> None:
    """Root reinstalls the service after an attacker has compromised it."""
    found(NetworkPlan(tmp_path / "net", members=1, banks=2), 1_700_000_000_000)
    config = load_config(tmp_path / "net" / "nodes" / "bank-a" / "node.toml")
    treasure = tmp_path / "treasure"
    config.vote_key.rename(treasure)
    config.vote_key.symlink_to("../../../../treasure")
    assert treasure in node_service(config, "bank-a", None).private, "root's own links count"
    os.lchown(config.vote_key, UID, GID)
    with pytest.raises(OperationalError, match=r"vote\.key is a symlink that is not owned by root"):
        place(node_service(config, "bank-a", None), root)
    assert treasure.stat().st_uid == 0


def test_a_configuration_that_services_do_not_see_is_refused_before_anything_changes(
    service: Service,
) -> None:
    with pytest.raises(OperationalError, match="/root, which is hidden from services"):
        check_paths_visible(replace(service, config=Path("/root") / "node.toml"))


def test_a_user_that_is_missing_is_made(root: Path, service: Service) -> None:
    if shutil.which("systemd-sysusers") is None:
        pytest.skip("there is no systemd-sysusers here")
    (root / "etc" / "passwd").write_text("")
    account, _ = place(service, root)
    assert account.uid > 0
    assert "/var/lib/tallystick" in (root / "etc" / "passwd").read_text()
