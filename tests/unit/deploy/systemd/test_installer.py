"""Tests for the changes that `install` makes: a system user, ownership of the service's files, and
one systemd unit.
"""

import os
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from tallystick.common.errors import OperationalError
from tallystick.deploy.local_network.network_init import NetworkPlan, create_network
from tallystick.deploy.systemd.installer import check_paths_visible, install_service
from tallystick.deploy.systemd.service_requirements import build_node_service
from tallystick.deploy.systemd.service_users import assign_users
from tallystick.deploy.systemd.unit_files import Service
from tallystick.node.config import load_config
from tallystick.node.storage.folder_contents import walk_user_entries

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
        command=(
            "/opt/tallystick/bin/tallystick",
            "node",
            "run",
            "--config",
            str(node / "node.toml"),
        ),
        config=node / "node.toml",
        writable=(node / "data",),
        private=(node / "keys" / "vote.key",),
    )


def read_owners(folder: Path) -> dict[str, int]:
    return {path.name: path.lstat().st_uid for path in folder.rglob("*")}


def test_install_gives_keys_and_data_to_service_user(root: Path, service: Service) -> None:
    install_service(service, root)
    assert read_owners(service.config.parent) == {
        "keys": UID,
        "vote.key": UID,
        "tls.crt": 0,
        "data": UID,
    }
    assert service.private[0].stat().st_mode & 0o777 == 0o600
    unit = root / "etc/systemd/system/tallystick-bank-a.service"
    assert unit.read_text() == service.text


def change_after_listing(monkeypatch, name: str, change) -> None:
    """Call `change` once `install` has listed an entry, as a running service might."""

    def walk_and_change(folder):
        for path in walk_user_entries(folder):
            if path.name == name:
                change()
            yield path

    monkeypatch.setattr("tallystick.deploy.systemd.installer.walk_user_entries", walk_and_change)


def test_install_skips_a_folder_that_the_running_service_has_removed(root, service, monkeypatch):
    folder = service.writable[0] / "out/.staged"
    (folder / "consumed.xml").parent.mkdir(parents=True)
    (folder / "consumed.xml").touch()
    change_after_listing(monkeypatch, ".staged", lambda: shutil.rmtree(folder))
    install_service(service, root)
    assert read_owners(service.writable[0]) == {"out": UID}


def test_install_does_not_follow_a_symlink_that_replaces_a_listed_folder(
    root, service, tmp_path, monkeypatch
):
    decoy, wallets = service.writable[0] / "in", tmp_path / "wallets"
    for folder in (decoy, wallets):
        folder.mkdir(parents=True)
        (folder / "root.keystore.json").touch(0o600)

    def replace_with_link():
        shutil.rmtree(decoy)
        decoy.symlink_to(wallets)

    change_after_listing(monkeypatch, "root.keystore.json", replace_with_link)
    install_service(service, root)
    assert decoy.is_symlink()
    assert read_owners(wallets) == {"root.keystore.json": 0}


def test_install_does_not_follow_a_symlink_that_replaces_a_checked_path(root, service, tmp_path):
    wallets = tmp_path / "wallets"
    wallets.mkdir()
    (wallets / "root.keystore.json").touch(0o600)
    service.writable[0].symlink_to(wallets)
    install_service(service, root)
    assert (wallets.stat().st_uid, read_owners(wallets)) == (0, {"root.keystore.json": 0})


def test_reinstall_applies_only_changes(root: Path, service: Service) -> None:
    install_service(service, root)
    _, changes = install_service(replace(service, ports=(443,)), root)
    assert len(changes) == 1
    assert (
        "CAP_NET_BIND_SERVICE"
        in (root / "etc/systemd/system/tallystick-bank-a.service").read_text()
    )


def test_install_refuses_to_overwrite_unrelated_unit(root: Path, service: Service) -> None:
    install_service(service, root)
    other = replace(service, config=Path("/etc/other/node.toml"), command=("/bin/other",))
    with pytest.raises(OperationalError, match="--name"):
        install_service(other, root)


def test_install_refuses_folder_with_other_private_files(root: Path, service: Service) -> None:
    (service.private[0].parent / "issuer.key").touch(mode=0o600)
    with pytest.raises(OperationalError, match=r"also contains the private file issuer\.key"):
        install_service(service, root)
    assert set(read_owners(service.config.parent).values()) == {0}


def test_install_does_not_chown_symlink_target(root: Path, service: Service) -> None:
    target = service.config.parent.parent / "treasure"
    target.write_text("root's")
    service.writable[0].mkdir()
    (service.writable[0] / "link").symlink_to(target)
    install_service(service, root)
    assert target.stat().st_uid == 0


def test_install_refuses_symlink_owned_by_service(root: Path, tmp_path: Path) -> None:
    """Root reinstalls the service after an attacker has compromised it."""
    create_network(NetworkPlan(tmp_path / "net", members=1, banks=2), 1_700_000_000_000)
    config = load_config(tmp_path / "net" / "nodes" / "bank-a" / "node.toml")
    target = tmp_path / "treasure"
    config.vote_key.rename(target)
    config.vote_key.symlink_to("../../../../treasure")
    assert target in build_node_service(config, "bank-a", None).private, "root's own links count"
    os.lchown(config.vote_key, UID, GID)
    with pytest.raises(OperationalError, match=r"vote\.key is a symlink that is not owned by root"):
        install_service(build_node_service(config, "bank-a", None), root)
    assert target.stat().st_uid == 0


def test_config_hidden_from_services_is_refused(
    service: Service,
) -> None:
    with pytest.raises(OperationalError, match="/root, which is hidden from services"):
        check_paths_visible(replace(service, config=Path("/root") / "node.toml"))


def test_install_creates_missing_user(root: Path, service: Service) -> None:
    if shutil.which("systemd-sysusers") is None:
        pytest.skip("there is no systemd-sysusers here")
    (root / "etc" / "passwd").write_text("")
    account, _ = install_service(service, root)
    assert account.uid > 0
    assert "/var/lib/tallystick" in (root / "etc" / "passwd").read_text()


def define_bank(folder: Path, **fields) -> Service:
    config = folder / "node/node.toml"
    config.parent.mkdir(parents=True)
    (folder / "bank.toml").touch()
    command = "/bin/tallystick", "node", "run", "--config", str(config)
    unit, writable = f"tallystick-{folder.name[0]}", (folder / "node/data",)
    return Service(unit, "node", "a node", "tallystick", command, config, writable, **fields)


def add_user(root: Path, name: str, uid: int) -> None:
    with (root / "etc/passwd").open("a") as file:
        file.write(f"{name}:x:{uid}:{uid}::/:/bin/false\n")


def test_second_bank_gets_and_keeps_its_own_user(root, tmp_path) -> None:
    first, second = define_bank(tmp_path / "a 100% $bank"), define_bank(tmp_path / "b")
    assert assign_users([first], root) == ([first], [])
    install_service(first, root)
    (assigned,), _ = assign_users([second], root)
    add_user(root, "tallystick2", UID + 2)
    assert install_service(assigned, root)[0].uid == UID + 2
    assert assign_users([first], root) == ([first], [])
    assert assign_users([second], root, separate=True) == ([assigned], [])


def test_banks_that_share_a_user_are_warned_until_they_are_separated(root, tmp_path) -> None:
    models = tmp_path / "models"
    models.mkdir(0o700)
    first, second = define_bank(tmp_path / "a"), define_bank(tmp_path / "b", readable=(models,))
    for service in (first, second):
        install_service(service, root)
    services, (warning,) = assign_users([second], root)
    assert (services, "--separate-users" in warning) == ([second], True)

    (separated,), _ = assign_users([second], root, separate=True)
    add_user(root, separated.user, UID + 2)
    install_service(separated, root)
    assert second.writable[0].stat().st_uid == models.stat().st_gid == UID + 2
    assert assign_users([first], root) == ([first], [])


def test_password_file_is_taken_from_root_but_not_from_another_service(root, tmp_path) -> None:
    files = tmp_path / "pgpass", tmp_path / "shared-by-group"
    for file, mode in zip(files, (0o600, 0o640), strict=True):
        file.touch(mode)
    first, second = (define_bank(tmp_path / name, credentials=files) for name in "ab")
    install_service(first, root)
    add_user(root, "tallystick-books", UID + 1)
    books = replace(first, unit="tallystick-books", user="tallystick-books", writable=())
    install_service(books, root)
    assert [file.stat().st_uid for file in files] == [UID, 0]
    with pytest.raises(OperationalError, match="pgpass belongs to tallystick, which runs another"):
        assign_users([second], root)
