"""`bank kubernetes` keeps a root key's PIN out of the Secrets, and never duplicates a guard."""

import json
import os
import shutil
import subprocess
import tarfile
import tomllib
from pathlib import Path

import pytest
from typer.testing import CliRunner

from tallystick.__main__ import app
from tallystick.common.errors import OperationalError
from tallystick.common.key_source import ExternalKey
from tallystick.deploy.founding.party_folder import PartyFolder, PartySettings
from tallystick.deploy.kubernetes import export as kubernetes
from tallystick.deploy.kubernetes.pod_secrets import PodSecret
from tallystick.node.config import NodeConfig
from tallystick.node.storage.guard_file import GuardFile
from tallystick.wallet.keys.key_command import run_key_command


@pytest.mark.parametrize("root_pin", ["", "&pin-source=env:PIN", "&pin-source=file:other.pin"])
def test_pin_of_a_root_keys_token_is_refused(tmp_path, monkeypatch, root_pin) -> None:
    root_key = f"pkcs11:token=root%20keys;object=root?module-path=/hsm.so{root_pin}"
    options = PartySettings(1, "", 7600, 7601, 7602, (root_key,), "", str(tmp_path), "")
    monkeypatch.setattr(PartyFolder, "load", lambda path: PartyFolder(path, "alpha", options))
    (tmp_path / "party.json").touch()
    (tmp_path / "hsm.pin").write_text("4711")
    settings = tmp_path / "iso.toml"
    line = 'keystore = "pkcs11:token={};object=gateway?module-path=/hsm.so&pin-source=file:hsm.pin"'
    secret = PodSecret("gateway", tmp_path, {}, ())

    settings.write_text(line.format("root keys"))
    with pytest.raises(OperationalError, match="has a root key in that token"):
        secret.add_settings(settings, {})
    assert not secret.files

    settings.write_text(line.format("services"))
    secret.add_settings(settings, {})
    assert secret.files["hsm.pin"] == b"4711"


@pytest.fixture
def node(tmp_path):
    paths = {name: tmp_path / name for name in ("genesis", "tls_key", "tls_certificate", "data")}
    (tmp_path / "vote.key").write_text("key")
    GuardFile.create(tmp_path / "guard")
    return NodeConfig(1, "alpha", **paths, vote_key=tmp_path / "vote.key", guard=tmp_path / "guard")


def interrupt(*_) -> None:
    raise KeyboardInterrupt


def test_move_interrupted_before_deleting_the_guard_leaves_no_copy(node, tmp_path, monkeypatch):
    archive = tmp_path / kubernetes.NODE_ARCHIVE
    with monkeypatch.context() as patch:
        patch.setattr(kubernetes, "sync_file", interrupt)
        with pytest.raises(KeyboardInterrupt):
            kubernetes.move_node(node, archive)
    assert node.guard.exists()
    assert not list(tmp_path.glob("node-volume*"))

    kubernetes.move_node(node, archive)
    assert not node.guard.exists()
    assert list(tmp_path.glob("node-volume*")) == [archive]


def test_move_interrupted_after_deleting_the_guard_names_the_draft(node, tmp_path, monkeypatch):
    archive = tmp_path / kubernetes.NODE_ARCHIVE
    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", interrupt)
        with pytest.raises(KeyboardInterrupt):
            kubernetes.move_node(node, archive)
    assert not node.guard.exists()

    with pytest.raises(OperationalError, match=r"rename \S+partial to node-volume.tar.gz"):
        kubernetes.move_node(node, archive)
    with tarfile.open(archive.with_suffix(".partial")) as draft:
        assert "guard" in draft.getnames()


def test_key_command_runs_from_the_files_of_its_secret(tmp_path) -> None:
    folder, pod = tmp_path / "bank/iso", tmp_path / "pod"
    folder.mkdir(parents=True)
    (folder / "kms sign").write_text('#!/bin/sh -e\n[ $1 = alias/pay ]\ncat "$2" "${3#*=}"\n')
    (folder / "first").write_text("ab")
    (folder / "../second").write_text("cd")
    command = "command:'./kms sign' alias/pay first --file=../second"
    (folder / "iso.toml").write_text(f'keystore = "{command}"')
    secret = PodSecret("gateway", folder.parent, {}, ())
    secret.add_settings(folder / "iso.toml", {})
    shutil.rmtree(folder.parent)
    pod.mkdir()
    for name, content in secret.files.items():
        (pod / name).write_bytes(content.replace(b"/etc/tallystick/gateway", bytes(pod)))

    key = ExternalKey(tomllib.loads((pod / "iso.toml").read_text())["keystore"], pod)
    assert run_key_command(key, "public-key", b"", 60).hex() == "abcd"
    assert "must provide /bin/sh" in secret.warnings[0]


def test_key_command_cannot_take_a_root_key_into_a_secret(tmp_path) -> None:
    (tmp_path / "wallets").mkdir()
    (tmp_path / "wallets/root.password").write_text("secret")
    (tmp_path / "iso.toml").write_text('keystore = "command:sign wallets/root.password"')
    with pytest.raises(OperationalError, match="root key"):
        PodSecret("gateway", tmp_path, {}, ()).add_settings(tmp_path / "iso.toml", {})


def test_check_reports_a_volume_that_is_not_writable() -> None:
    command = "sh", kubernetes.CHART / "scripts/import-node.sh", "--check"
    variables = os.environ | {"HOME": "/proc/self"}  # not even root can create a file there
    result = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    assert (result.returncode, "fsGroupPolicy: File" in result.stderr) == (1, True)


def test_backup_job_deletes_neither_its_new_backup_nor_another_banks(tmp_path) -> None:
    """The file server's clock is ten days behind."""
    script = (kubernetes.CHART / "scripts/back-up-books.sh").read_text()
    backup = 'tallystick() { touch -d "10 days ago" "$6/books-$0" "$8/people-keys-$0"; }\n'
    for bank, name in ("a", "a1"), ("b", "b1"), ("a", "a2"), ("b", "b2"):
        command = "sh", "-c", backup + script.replace("/mnt", "."), name, "7", bank
        subprocess.run(command, cwd=tmp_path, check=True)
    names = {path.name for path in tmp_path.rglob("*-[ab][12]")}
    assert names == {"books-a2", "books-b2", "people-keys-a2", "people-keys-b2"}


def test_failing_backup_job_keeps_the_latest_keys_however_old_they_seem(tmp_path) -> None:
    script = (kubernetes.CHART / "scripts/back-up-books.sh").read_text().replace("/mnt", ".")
    (keys := tmp_path / "keys").mkdir()
    for time_s in 1, 2:
        (keys / f"people-keys-{time_s}").touch()
        os.utime(keys / f"people-keys-{time_s}", (time_s, time_s))
    for backup, code, kept in ("return 9", 9, "2"), ('touch "$8/people-keys-3"', 0, "3"):
        command = "sh", "-c", f"tallystick() {{ {backup}; }}\n{script}", "job", "7", "a"
        assert subprocess.run(command, cwd=tmp_path, check=False).returncode == code
        assert [path.name for path in keys.glob("people-*")] == [f"people-keys-{kept}"]


def test_server_that_cannot_start_prints_only_json_lines(tmp_path) -> None:
    result = CliRunner().invoke(app, ["books", "run", "--json", f"--config={tmp_path}/absent"])
    assert [list(json.loads(line)) for line in result.output.splitlines()] == [
        ["error"],
        ["errors"],
    ]
