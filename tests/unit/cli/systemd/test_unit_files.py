"""Tests for the permissions and path quoting in generated systemd units. If systemd is installed,
it checks the units too.
"""

import shlex
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from tallystick.cli.bootstrap.network_init import NetworkPlan, found
from tallystick.cli.systemd.service_requirements import (
    backup_task,
    books_service,
    fraud_service,
    hub_service,
    node_service,
    relay_service,
    tiles_task,
    unit_name,
    web3_service,
)
from tallystick.cli.systemd.unit_files import Service, argument
from tallystick.network.wire.errors import OperationalError
from tallystick.node.config import load_config
from tallystick.services.books.config import load_config as load_books
from tallystick.services.fraud.config import load_config as load_fraud
from tallystick.services.iso.config import load_config as load_hub
from tallystick.services.relay.config import load_config as load_relay

NOW_MS = 1_700_000_000_000
EXPOSURE_MAX = 15
"""The highest allowed `systemd-analyze` exposure score, in tenths. An unrestricted service scores
100, and one with only network access scores 15.
"""


@pytest.fixture(scope="module")
def founded(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("network")
    found(NetworkPlan(folder, members=2, banks=2), NOW_MS)
    return folder


@pytest.fixture
def member(founded: Path) -> Service:
    return node_service(load_config(founded / "nodes" / "bank-a" / "node.toml"), "", None)


def every(folder: Path) -> list[Service]:
    nodes = [folder / "nodes" / "bank-a", folder / "observers" / "regulator"]
    books, relay = folder / "books" / "books.toml", folder / "relay.toml"
    hub = folder / "iso.toml"
    hub.write_text(
        'books = "books/books.toml"\nkeystore = "wallets/bank-a.keystore.json"\npassword = "wallets/bank-a.password"\n'
        'token = "tokens/bank-a.jwt"\nbic = "BANKDEFF"\n'
    )
    relay.write_text('books = "books/books.toml"\nbrokers = ["127.0.0.1:9092"]\n')
    return [
        *(node_service(load_config(each / "node.toml"), "", None) for each in nodes),
        books_service(load_books(books), books, ""),
        web3_service(load_books(books), books, "", "127.0.0.1", 443),
        relay_service(load_relay(relay), relay, "relay"),
        hub_service(load_hub(hub), hub, "hub"),
        scorer(folder),
    ]


def scorer(folder: Path, more: str = "") -> Service:
    config = folder / "fraud.toml"
    config.write_text(
        f'books = "books/books.toml"\naccount = "{"ab" * 20}"\nkeystore = "score.json"\npassword_file = "score.password"\n{more}'
    )
    return fraud_service(load_fraud(config), config, "fraud")


def setting(service: Service, name: str) -> list[str]:
    return [
        line.partition("=")[2] for line in service.text.splitlines() if line.startswith(f"{name}=")
    ]


def analyzed(service: Service, folder: Path, *command: str) -> subprocess.CompletedProcess[str]:
    """Run `systemd-analyze` on the service's unit. This does not require a running systemd."""
    if shutil.which("systemd-analyze") is None:
        pytest.skip("there is no systemd-analyze here")
    unit = folder / f"{service.unit}.service"
    unit.write_text(service.text)
    return subprocess.run(
        ["systemd-analyze", *command, str(unit)], capture_output=True, text=True, check=False
    )


def test_systemd_understands_every_line_of_every_service(founded: Path, tmp_path: Path) -> None:
    for service in every(founded):
        said = analyzed(service, tmp_path, "verify", "--man=no")
        assert (said.returncode, said.stderr) == (0, ""), service.unit


def test_every_service_is_as_closed_as_one_with_a_network_can_be(
    founded: Path, tmp_path: Path
) -> None:
    for service in every(founded):
        said = analyzed(
            service, tmp_path, "security", "--offline=true", f"--threshold={EXPOSURE_MAX}"
        )
        assert said.returncode == 0, said.stdout


@pytest.mark.control(
    "PCI 7.2.5", "a node's system service can write only its ledger and its double-sign guard"
)
def test_a_member_writes_its_ledger_and_its_guard_and_nothing_else(
    founded: Path, member: Service
) -> None:
    node = founded / "nodes" / "bank-a"
    assert setting(member, "ReadWritePaths") == [f"{node}/data {node}/keys/guard"]
    assert setting(member, "ProtectSystem") == ["strict"]
    assert setting(member, "User") == ["tallystick"]
    assert {path.name for path in member.private} == {
        "tls.key", "vote.key", "checkpoint.key", "storage.key",
    }  # fmt: skip


@pytest.mark.control("PCI 7.2.5", "the books service runs as a different user from the nodes")
def test_books_run_as_another_user_who_may_not_read_a_nodes_keys(founded: Path) -> None:
    users = {service.kind: service.user for service in every(founded)}
    assert users["books"] == users["web3"] != users["node"] == users["observer"]


def test_the_fraud_service_writes_its_state_and_the_books_and_no_model(founded: Path) -> None:
    service = scorer(founded)
    assert setting(service, "ReadWritePaths") == [f"{founded}/state {founded}/books"]
    assert setting(service, "User") == ["tallystick-books"]
    assert service.command[1:3] == ("fraud", "run")
    assert service.private == (founded / "score.json", founded / "score.password")
    assert service.readable == (founded / "models",)
    assert founded / "kinds.csv" in scorer(founded, 'customers = "kinds.csv"').readable


@pytest.mark.parametrize(
    "line", ['state = "fraud.state"', 'state = "models/own/fraud.state"', 'models = "books/models"']
)
def test_no_fraud_service_is_made_that_could_change_what_was_approved(
    founded: Path, line: str
) -> None:
    with pytest.raises(OperationalError, match="could therefore modify"):
        scorer(founded, line)


def test_a_fraud_service_without_books_is_refused(tmp_path: Path) -> None:
    (config := tmp_path / "fraud.toml").touch()
    with pytest.raises(OperationalError, match="`books` is not set"):
        fraud_service(load_fraud(config), config, "fraud")


def test_a_halt_is_for_people_and_everything_else_is_tried_again(member: Service) -> None:
    assert setting(member, "Restart") == ["always"]
    assert "70" in setting(member, "RestartPreventExitStatus")[0].split()


def test_only_who_listens_below_1024_gets_the_right_to(member: Service) -> None:
    low = replace(member, ports=(443, 7600))
    assert setting(member, "AmbientCapabilities") == [""]
    assert setting(low, "AmbientCapabilities") == ["CAP_NET_BIND_SERVICE"]
    # the capability requires the host's user namespace
    assert setting(low, "PrivateUsers") == ["no"]


def test_only_a_member_that_genesis_does_not_list_takes_a_snapshot_by_itself(founded: Path) -> None:
    settings = load_config(founded / "nodes" / "bank-a" / "node.toml")
    spare = replace(settings, id=500)
    assert "--join" not in node_service(settings, "", None).command
    assert "--join" in node_service(spare, "", None).command
    assert "--join" not in node_service(spare, "", False).command


def test_whatever_stands_in_a_path_stays_text(member: Service, tmp_path: Path) -> None:
    odd = Path('/etc/tallystick/50% $HOME "bank" \\x41; rm')
    service = replace(member, command=("/bin/echo", str(odd)), writable=(odd,))
    line = setting(service, "ExecStart")[0]
    assert shlex.split(line.replace("%%", "%").replace("$$", "$")) == ["/bin/echo", str(odd)]
    assert "%%" in setting(service, "ReadWritePaths")[0]
    assert analyzed(service, tmp_path, "verify", "--man=no").stderr == ""


def test_a_line_break_in_a_path_begins_no_setting_of_its_own(member: Service) -> None:
    with pytest.raises(OperationalError, match="non-printable"):
        _ = replace(member, writable=(Path("/a\nUser=root"),)).text
    with pytest.raises(OperationalError):
        argument("a\nb")


@pytest.mark.parametrize("name", ["", "a b", "../x", "a/b", "x" * 65, "ü", "-a"])
def test_a_name_that_systemd_would_read_otherwise_is_refused(name: str) -> None:
    with pytest.raises(OperationalError, match="--name"):
        unit_name(name)


def test_a_service_is_named_after_the_folder_of_its_configuration(member: Service) -> None:
    assert member.unit == "tallystick-bank-a"
    assert unit_name("tallystick") == "tallystick"


def test_what_runs_by_the_clock_is_asked_of_the_node_with_a_token(
    founded: Path, member: Service, tmp_path: Path
) -> None:
    settings = load_config(founded / "nodes" / "bank-a" / "node.toml")
    token = founded / "tokens" / "operator.jwt"
    for make in (backup_task, tiles_task):
        task = make(settings, member, token, tmp_path / "out")
        assert setting(task, "Type") == ["oneshot"]
        assert setting(task, "ReadWritePaths") == [str(tmp_path / "out")]
        assert task.private == (token,)
        (tmp_path / f"{task.unit}.timer").write_text(task.timer)
        (tmp_path / f"{task.unit}.service").write_text(task.text)
        if shutil.which("systemd-analyze") is None:
            continue
        units = [str(tmp_path / f"{task.unit}.{kind}") for kind in ("timer", "service")]
        said = subprocess.run(["systemd-analyze", "verify", "--man=no", *units], capture_output=True, text=True, check=False)  # fmt: skip
        assert (said.returncode, said.stderr) == (0, "")


def test_books_that_sign_people_in_keep_the_secret_and_the_issuers_keys(
    founded: Path, tmp_path: Path
) -> None:
    config = tmp_path / "books.toml"
    text = (founded / "books" / "books.toml").read_text().replace('"../', f'"{founded}/')
    text = text.replace("sqlite:///books.sqlite", "sqlite:////var/lib/books/books.sqlite")
    config.write_text('issuers = "issuers.toml"\n' + text)
    (tmp_path / "secret").touch()
    (tmp_path / "issuers.toml").write_text(
        '[[issuer]]\nname = "bank-a"\nurl = "https://127.0.0.1:8443/realms/bank-a"\nparticipant = 2\nscopes = ["read:own"]\n'
        '[issuer.people]\nclient = "books"\nsecret = "secret"\namr = ["otp"]\n'
    )
    service = books_service(load_books(config), config, "books")
    assert tmp_path / "secret" in service.private
    assert service.writable == (Path("/var/lib/books"), tmp_path / "issuer-keys")
