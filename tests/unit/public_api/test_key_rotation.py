"""Tests of `members rotate-keys` and `members lift-limit`, with real nodes, TLS and key files."""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from typer.testing import CliRunner

from localnet.waiting import wait_until
from tallystick import Settled, load_genesis, verify_receipt
from tallystick.cli.bootstrap.commands import network_app
from tallystick.common.key_source import ExternalKey
from tallystick.deploy.local_network.network_runner import NetworkRunner
from tallystick.deploy.validator import rotation_files
from tallystick.deploy.validator.rotation_files import RotationFiles
from tallystick.network.pkcs11_session import TokenUri
from tallystick.network.pkcs11_signing import has_token_key
from tallystick.network.proofs.checkpoints import verify_checkpoint
from tallystick.node.config import load_config
from tallystick.node.node_keys import locate_token_key
from tallystick.node.storage.key_files import read_storage_key_id
from tallystick.testing import RunningNetwork, free_base_port
from tallystick.wallet.core.required_level import describe_required_upgrade
from tallystick.wallet.reads.node_reader import Reader
from tests.networks import read_status, run_network
from tests.unit.public_api.validator_commands import (
    PARAMETERS,
    get_config,
    read_epochs,
    rotate,
    run_cli,
    wait_for_epoch,
)


def list_staged_files(network: RunningNetwork, name: str) -> list[str]:
    return sorted(path.name for path in get_config(network, name).parent.glob("keys/*.next"))


def assert_votes_are_needed_and_valid(network: RunningNetwork, *stopped: str) -> None:
    """Settle a payment with a bare quorum, as a client that has seen no validator change."""
    for name in stopped:
        network.stop_node(name)
    try:
        with network.blocking_wallet("central-bank") as wallet:
            outcome = wallet.issue(network.account("bank-a"), "1.00", "USD")
        assert isinstance(outcome, Settled)
        assert verify_receipt(outcome.receipt, load_genesis(network.genesis_file))
    finally:
        for name in stopped:
            network.start_node(name)


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    folder = tmp_path_factory.mktemp("rotation") / "network"
    with run_network(folder, parameters=PARAMETERS) as running:
        running.fund(running.account("bank-a"), "100.00")
        yield running


def test_rotation_replaces_and_destroys_keys_without_restart(
    network: RunningNetwork, tmp_path: Path
) -> None:
    keys = get_config(network, "bank-b").parent / "keys"
    storage_key_id = read_storage_key_id((keys / "vote.key").read_bytes())
    for name in ("vote.key", "checkpoint.key"):
        os.link(keys / name, tmp_path / name)

    exit_code, result = rotate(network, "bank-b")

    assert (exit_code, result["member"]) == (0, 1)
    assert list_staged_files(network, "bank-b") == []
    for name in ("vote.key", "checkpoint.key"):
        assert set((tmp_path / name).read_bytes()) == {0}
        assert read_storage_key_id((keys / name).read_bytes()) == storage_key_id is not None
    with network.blocking_wallet("bank-a") as wallet:
        # The acknowledgements do not say which epoch's keys signed them.
        assert wallet.pay(network.account("bank-c"), "1.00", "USD", wait="accepted") is not None
    assert_votes_are_needed_and_valid(network, "bank-d")

    exit_code, result = rotate(network, "bank-b")
    assert (exit_code, result["reason"]) == (1, "ROTATION_TOO_SOON")


@pytest.mark.parametrize("name", ["bank-a", "bank-c"])
def test_interrupted_rotation_survives_restart_and_resumes(
    network: RunningNetwork, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    """The command stops before it installs any key of bank A, and between those of bank C."""
    install_keys = RotationFiles.install_staged_keys

    def fail_to_install(files: RotationFiles) -> None:
        files.paths = files.paths[: name == "bank-c"]
        install_keys(files)
        raise OSError(5, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(RotationFiles, "install_staged_keys", fail_to_install)
        assert "Input/output error" in rotate(network, name)[1]["error"]["sentence"]
    assert "vote.key.next" in list_staged_files(network, name)
    network.stop_node(name)
    network.start_node(name)
    epoch = read_status(network, name).epoch

    exit_code, result = rotate(network, name)

    assert (exit_code, result["epoch"], list_staged_files(network, name)) == (0, epoch, [])
    network.stop_node(name)
    network.start_node(name)
    wait_for_epoch(network, epoch, *network.running)
    network.stop_node("bank-d")
    try:
        reader, height = network.node(name).driver.reader, read_status(network, name).height
        wait_until(lambda: reader.checkpoint(None)[0].checkpoint.statement.height > height, "none")
        assert verify_checkpoint(reader.checkpoint(None)[0], network.file.genesis).ok
    finally:
        network.start_node("bank-d")


def test_rotation_is_refused_before_any_key_is_created(network: RunningNetwork) -> None:
    exit_code, result = rotate(network, "bank-d", bank="bank-a")
    assert exit_code == 2
    assert "which operates validator 3, must sign" in result["error"]["sentence"]
    assert "network.json" not in result["error"]["hint"]

    with RotationFiles(load_config(get_config(network, "bank-d"))).lock():
        assert "another command is rotating" in rotate(network, "bank-d")[1]["error"]["sentence"]

    copy = network.folder / "nodes" / "copy"
    shutil.copytree(get_config(network, "bank-d").parent, copy, ignore=lambda *_: ["data"])
    (copy / "data").mkdir()
    _, result = rotate(network, "copy", bank="bank-d")
    assert "not running from these files" in result["error"]["sentence"]
    assert list_staged_files(network, "bank-d") == list_staged_files(network, "copy") == []


def test_rotation_with_approval_file_finishes_on_second_run(
    network: RunningNetwork, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def respond_like_a_lagging_node(*args, **options):
        return stale_records.pop() if stale_records else await verify_record(*args, **options)

    with network.blocking_wallet("bank-d") as wallet:
        stale_records, verify_record = (
            [wallet.state_record("members")] * 2,
            Reader.verify_record,
        )
    approval = tmp_path / "rotation.json"
    rotate(network, "bank-d", "--approvals", approval)
    assert list_staged_files(network, "bank-d") == ["checkpoint.key.next", "vote.key.next"]
    assert run_cli(network, "bank-d", "approval", "sign", approval)[0] == 0
    epoch = max(read_epochs(network, *network.running))
    assert run_cli(network, "bank-d", "approval", "send", approval)[0] == 0
    wait_for_epoch(network, epoch + 1, *network.running)

    monkeypatch.setattr(Reader, "verify_record", respond_like_a_lagging_node)
    offline_key = tmp_path / "offline.json"
    assert rotate(network, "bank-d", "--keystore", offline_key)[0] == 0
    assert list_staged_files(network, "bank-d") == []
    assert_votes_are_needed_and_valid(network, "bank-a")


def test_lifting_the_limit_needs_the_governor_and_confirmation(network: RunningNetwork) -> None:
    exit_code, result = run_cli(network, "central-bank", "members", "lift-limit")
    assert (exit_code, result["error"]["hint"]) == (2, "Pass --yes to confirm.")
    exit_code, result = run_cli(network, "bank-a", "members", "lift-limit", "--yes")
    assert (exit_code, result["reason"]) == (1, "NOT_PERMITTED")
    assert run_cli(network, "central-bank", "members", "lift-limit", "--yes")[0] == 0


def test_rotation_needs_required_level_and_works_with_raft(tmp_path: Path) -> None:
    with run_network(
        tmp_path / "network", members=2, engine="raft", parameters=PARAMETERS, level=6
    ) as network:
        assert rotate(network, "bank-a")[1]["error"]["sentence"] == describe_required_upgrade(6)
        network.raise_to_latest_level()
        for name in network.running:
            assert rotate(network, name)[0] == 0
        assert_votes_are_needed_and_valid(network)


def test_key_in_token_is_rotated_and_destroyed_even_after_interruptions(
    hsm, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    uri, folder = hsm.uri("bank", "vote"), tmp_path / "network"
    arguments = ["init", str(folder), "--members=1", f"--base-port={free_base_port(2)}"]
    assert CliRunner().invoke(network_app, [*arguments, "--vote-key", uri]).exit_code == 0
    network = NetworkRunner(folder)
    config = get_config(network, "bank-a")
    config.write_text(settings := "vote_key_timeout_ms = 10000\n" + config.read_text())

    def has_key(version: int) -> bool:
        return has_token_key(TokenUri.parse(locate_token_key(ExternalKey(uri), version)))

    def fail(*_: object) -> None:
        raise OSError(5, "Input/output error")

    try:
        network.start()
        for step in ("replace_file", "destroy_token_key"):
            with monkeypatch.context() as patch:
                patch.setattr(rotation_files, step, fail)
                assert "Input/output error" in rotate(network, "bank-a")[1]["error"]["sentence"]
            assert (has_key(1), has_key(2)) == (True, True)
        assert_votes_are_needed_and_valid(network)
        exit_code, result = rotate(network, "bank-a")
        assert (exit_code, result["epoch"], list_staged_files(network, "bank-a")) == (0, 1, [])
        assert (has_key(1), has_key(2), has_key(3)) == (False, True, False)
        assert_votes_are_needed_and_valid(network)
        network.stop_node("bank-a")
        network.start_node("bank-a")
        assert_votes_are_needed_and_valid(network)
        assert config.read_text() == settings
    finally:
        network.close()


@pytest.mark.parametrize("path", ["id=%01;token=t;object=k", "token=t;id=%01;object=k"])
def test_later_key_version_drops_the_first_keys_id(path: str) -> None:
    key = locate_token_key(ExternalKey(f"pkcs11:{path}?module-path=m"), 3)
    assert key.uri == "pkcs11:token=t;object=k.v3?module-path=m"
