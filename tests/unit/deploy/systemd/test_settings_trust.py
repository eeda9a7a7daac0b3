"""Tests that a service gets no file from `install` by naming it in settings that it can write."""

import os
import re
from dataclasses import replace

import pytest

from tallystick.common.errors import OperationalError
from tallystick.deploy.local_network.network_init import NetworkPlan, create_network
from tallystick.deploy.systemd.installer import install_service
from tallystick.deploy.systemd.service_requirements import (
    build_books_service,
    build_gateway_service,
)
from tallystick.deploy.systemd.settings_trust import check_new_paths
from tallystick.services.iso.config import load_unconfirmed_config as load_gateway
from tallystick.services.runtime.books_config import load_config as load_books

GATEWAY_KEY = "wallets/bank-a.keystore.json"


@pytest.fixture
def root(tmp_path):
    if os.geteuid() != 0:
        pytest.skip("only root can give files away")
    (tmp_path / "root/etc").mkdir(parents=True)
    (tmp_path / "root/etc/passwd").write_text("tallystick-books:x:4711:4712::/:/bin/false\n")
    return tmp_path / "root"


@pytest.fixture
def network(tmp_path):
    folder = tmp_path / "network"
    create_network(NetworkPlan(folder, members=1, banks=1), 1_700_000_000_000)
    for shared in (folder, folder / "wallets", folder / "tokens"):
        shared.chmod(0o755)
    (folder / "iso").mkdir()
    (folder / "iso/iso.toml").write_text(
        f'books = "../books/books.toml"\nkeystore = "../{GATEWAY_KEY}"\nbic = "BANKDEFF"\n'
        'password = "../wallets/bank-a.password"\ntoken = "../tokens/bank-a.jwt"\n'
    )
    (folder / "secret").touch(mode=0o600)
    return folder


def build_books(network):
    config = network / "books/books.toml"
    service = build_books_service(load_books(config), config, "")
    return replace(service, hidden=(network / GATEWAY_KEY,))


def build_gateway(network):
    config = network / "iso/iso.toml"
    return build_gateway_service(load_gateway(config), config, "")


def change_books_setting(network, name, value):
    config = network / "books/books.toml"
    others = re.sub(rf"(?m)^{name} = .*\n", "", config.read_text())
    config.write_text(f'{name} = "{value}"\n{others}')


def test_unchanged_settings_need_no_confirmation(root, network):
    for build in (build_books, build_gateway, build_books, build_gateway):
        check_new_paths(build(network), (), root)
        install_service(build(network), root)
    assert (network / GATEWAY_KEY).stat().st_uid == 4711


@pytest.mark.parametrize("build", [build_books, build_gateway])
@pytest.mark.parametrize(
    ("name", "value", "path"),
    [
        ("token", "../secret", "secret"),
        ("tls_key", "../nodes/absent.key", "nodes/absent.key"),
        ("database", "sqlite:///../nodes/books.sqlite", "nodes"),
        ("people_keys", "sqlite:///../iso/keys.sqlite", "iso"),
        ("database", "postgresql://books@localhost/books?passfile=../secret", "secret"),
    ],
)
def test_new_path_in_writable_settings_needs_confirmation(root, network, build, name, value, path):
    install_service(build_books(network), root)
    change_books_setting(network, name, value)
    with pytest.raises(OperationalError, match=f"books.toml; .*: --allow {network / path}$"):
        check_new_paths(build(network), [network / "another"], root)
    check_new_paths(build(network), [network / path], root)


def test_settings_cannot_choose_the_folder_that_needs_no_confirmation(root, network):
    install_service(build_books(network), root)
    install_service(build_gateway(network), root)
    change_books_setting(network, "token", "../secret")
    change_books_setting(network, "issuers", ".")
    with pytest.raises(OperationalError, match=f"--allow {network / 'secret'}"):
        check_new_paths(build_gateway(network), (), root)


def test_books_service_cannot_uncover_the_key_that_its_user_owns(root, network):
    install_service(build_books(network), root)
    install_service(build_gateway(network), root)
    change_books_setting(network, "token", f"../{GATEWAY_KEY}")
    with pytest.raises(OperationalError, match=f"gain access to {network / GATEWAY_KEY},"):
        check_new_paths(build_books(network), (), root)


def test_service_cannot_end_the_check_by_moving_its_database(root, network):
    install_service(build_books(network), root)
    change_books_setting(network, "database", "sqlite:///data/books.sqlite")
    check_new_paths(build_books(network), (), root)
    install_service(build_books(network), root)
    change_books_setting(network, "token", "../secret")
    with pytest.raises(OperationalError, match=f"gain access to {network / 'secret'},"):
        check_new_paths(build_books(network), (), root)


@pytest.mark.parametrize("build", [build_books, build_gateway])
def test_service_cannot_link_its_settings_to_another_folder(root, network, build):
    config = network / "books/books.toml"
    config.symlink_to(config.rename(network / "elsewhere.toml"))
    os.lchown(config, 4711, 4712)
    with pytest.raises(OperationalError, match="symlink that is not owned by root"):
        build(network)


def test_settings_that_no_service_can_write_are_trusted(root, network):
    change_books_setting(network, "database", "sqlite:///../data/books.sqlite")
    install_service(build_books(network), root)
    change_books_setting(network, "token", "../secret")
    service = build_books(network)
    assert network / "secret" in service.private
    check_new_paths(service, (), root)
