"""Tests for the output of `tallystick network edge`: names are treated as free text, addresses are
validated, and certificates are referenced.
"""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner, Result

from tallystick.cli.edge.commands import edge_app
from tallystick.common.clock import unix_ms
from tallystick.deploy.local_network.network_init import NetworkPlan, create_network
from tallystick.wallet.transport.network_file import NetworkFile

RUNNER = CliRunner()


@pytest.fixture(scope="module")
def network_dir(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("edge") / "net"
    create_network(NetworkPlan(folder), unix_ms())
    return folder


@pytest.fixture
def write_network_file(network_dir: Path, tmp_path: Path) -> Callable[..., Path]:
    """Return a function that writes a network file with fields of the first endpoint overridden."""

    def write(section: str = "endpoints", **fields: Any) -> Path:
        document = json.loads((network_dir / "network.json").read_text())
        document["genesis"] = str(network_dir / "genesis.json")
        for entry in (*document["endpoints"], *document["books"]):
            entry["certificate"] = str(network_dir / entry["certificate"])
        document[section][0] |= fields
        file = tmp_path / "network.json"
        file.write_text(json.dumps(document))
        return file

    return write


def run_haproxy_command(network: Path, *args: str) -> Result:
    return RUNNER.invoke(edge_app, ["haproxy", "--network", str(network), *args])


def parse_backend_servers(text: str, backend: str) -> list[str]:
    """Return the label and address of each server in `backend`."""
    section = text.partition(f"backend {backend}\n")[2].partition("\n\n")[0]
    lines = [line.split() for line in section.splitlines() if line.startswith("    server ")]
    return [f"{tokens[1]} {tokens[2]}" for tokens in lines]


def test_haproxy_has_one_frontend_per_service(network_dir: Path) -> None:
    text = run_haproxy_command(
        network_dir, "--listen", "10.0.0.1:443", "--web3", "127.0.0.1:7695"
    ).stdout
    nodes = [f"bank-{letter} 127.0.0.1:{7601 + 2 * n}" for n, letter in enumerate("abcd")]
    assert (
        parse_backend_servers(text, "nodes-ready")
        == parse_backend_servers(text, "nodes-alive")
        == nodes
    )
    assert parse_backend_servers(text, "books-ready") == ["books 127.0.0.1:7610"]
    assert parse_backend_servers(text, "web3") == ["door-1 127.0.0.1:7695"]
    assert [line.split()[1] for line in text.splitlines() if line.startswith("    bind ")] == [
        "10.0.0.1:443",
        "10.0.0.1:444",
        "10.0.0.1:445",
    ]


@pytest.mark.parametrize(
    ("name", "label"),
    [
        ("Bank A", "Bank-A"),
        ("a\n    bind :1", "a-bind-1"),
        ("bank-b", "bank-b"),
        ("BANK-B", "BANK-B"),
        ("銀行", "server-1"),
        ("x" * 64, "x" * 40),
    ],
)
def test_server_names_become_unique_labels(
    write_network_file: Callable[..., Path], name: str, label: str
) -> None:
    if name == "bank-b":
        name = "bank b"  # a distinct name that maps to the same label
    labels = [
        line.split()[0]
        for line in parse_backend_servers(
            run_haproxy_command(write_network_file(name=name)).stdout, "nodes-ready"
        )
    ]
    assert labels[0] == label
    assert len({server_label.lower() for server_label in labels}) == 4


def test_numbered_labels_do_not_collide_with_existing_ones(
    write_network_file: Callable[..., Path],
) -> None:
    file = write_network_file()
    document = json.loads(file.read_text())
    for entry, name in zip(document["endpoints"], ["x-1", "x", "x.", "x!"], strict=True):
        entry["name"] = name
    file.write_text(json.dumps(document))
    labels = [
        line.split()[0]
        for line in parse_backend_servers(run_haproxy_command(file).stdout, "nodes-ready")
    ]
    assert labels == ["x-1", "x", "x-2", "x-3"]


@pytest.mark.parametrize(
    ("url", "address"),
    [
        ("https://[::1]:7601", "[::1]:7601"),
        ("https://node.bank.example", "node.bank.example:443"),
        ("https://127.0.0.1:7601/", "127.0.0.1:7601"),
    ],
)
def test_server_address_is_parsed_from_url(
    write_network_file: Callable[..., Path], url: str, address: str
) -> None:
    text = run_haproxy_command(write_network_file(url=url)).stdout
    assert parse_backend_servers(text, "nodes-ready")[0] == f"bank-a {address}"
    assert ("parse-resolv-conf" in text) == ("example" in url), "only names are looked up"


@pytest.mark.parametrize(
    ("fields", "sentence"),
    [
        ({"url": "https://a.example/api"}, "only a host and a port"),
        ({"url": "https://me@a.example"}, "only a host and a port"),
        ({"url": "https://a b:1"}, "is not HOST:PORT"),
        ({"url": "https://a:99999"}, "is not HOST:PORT"),
        ({"url": "https://fe80::1%eth0"}, "is not HOST:PORT"),
        ({"certificate": ""}, "has no certificate"),
        ({"certificate": "nowhere.crt"}, "no such certificate file"),
    ],
)
def test_unusable_endpoint_gives_clear_error(
    write_network_file: Callable[..., Path], fields: dict[str, str], sentence: str
) -> None:
    result = run_haproxy_command(write_network_file(**fields))
    assert result.exit_code == 1
    assert sentence in result.stderr
    assert not result.stdout


@pytest.mark.parametrize("listen", ["7443", "127.0.0.1", "a b:1", "127.0.0.1:65535", "https://a:1"])
def test_invalid_listen_address_is_rejected(network_dir: Path, listen: str) -> None:
    assert run_haproxy_command(network_dir, "--listen", listen).exit_code == 1


def test_wallet_network_file_points_to_load_balancer(network_dir: Path, tmp_path: Path) -> None:
    file, out = tmp_path / "wallets.json", tmp_path / "haproxy.cfg"
    result = run_haproxy_command(network_dir, "--out", str(out), "--wallets", str(file), "--json")
    assert result.exit_code == 0, result.output
    balanced, original = NetworkFile.load(file), NetworkFile.load(network_dir)
    assert balanced.genesis == original.genesis
    assert [balancer.url for balancer in balanced.balancers] == ["https://127.0.0.1:7443"]
    assert [balancer.url for balancer in balanced.books_balancers] == ["https://127.0.0.1:7444"]
    assert balanced.balancers[0].pins == {endpoint.pin for endpoint in original.endpoints}
    assert json.loads(result.stdout)["balancers"] == json.loads(file.read_text())["balancers"]
    assert run_haproxy_command(file).exit_code == 0, "its certificates are found from there as well"


def run_nginx_command(network: Path, folder: Path, *args: str) -> Result:
    certificate, key = (network / "books" / "keys" / f"tls.{suffix}" for suffix in ("crt", "key"))
    files = ("--certificate", str(certificate), "--key", str(key), "--out", str(folder / "n.conf"))
    return RUNNER.invoke(edge_app, ["nginx", "--network", str(network), *files, *args])


def test_nginx_copies_certificate_without_private_key(tmp_path: Path) -> None:
    network = tmp_path / "net"
    create_network(NetworkPlan(network), unix_ms())
    certificate = network / "books" / "keys" / "tls.crt"
    certificate_pem = certificate.read_bytes()
    certificate.write_bytes(certificate.with_suffix(".key").read_bytes() + certificate_pem)
    assert run_nginx_command(network, tmp_path).exit_code == 0
    (copied,) = tmp_path.glob("*.books.pem")
    assert copied.read_bytes() == certificate_pem


def test_nginx_pins_books_certificate(network_dir: Path, tmp_path: Path) -> None:
    result = run_nginx_command(
        network_dir, tmp_path, "--name", "books.bank.example", "--listen", "0.0.0.0:443"
    )
    assert result.exit_code == 0, result.output
    text, trusted = (tmp_path / "n.conf").read_text(), tmp_path / "n.conf.books.pem"
    assert trusted.read_bytes() == (network_dir / "books" / "keys" / "tls.crt").read_bytes()
    assert f'proxy_ssl_trusted_certificate "{trusted}";' in text
    assert "server 127.0.0.1:7610 " in text
    assert "server_name books.bank.example;" in text


@pytest.mark.parametrize(
    "wrong",
    [
        ("--name", "a; }"),
        ("--listen", "443"),
        ("--cache", "/var/$host"),
        ("--log", "/tmp/a\nb"),
        ("--key", "/nowhere/key"),
    ],
)
def test_nginx_rejects_unsafe_option_values(
    network_dir: Path, tmp_path: Path, wrong: tuple[str, str]
) -> None:
    result = run_nginx_command(network_dir, tmp_path, *wrong)
    assert result.exit_code == 1
    assert "error: " in result.stderr
    assert not (tmp_path / "n.conf").exists()
