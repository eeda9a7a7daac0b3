"""Tests for the output of `tallystick network edge`: names are treated as free text, addresses are
validated, and certificates are referenced.
"""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner, Result

from tallystick.cli import edge_app, network_app
from tallystick.wallet.transport.network_file import NetworkFile

RUNNER = CliRunner()


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("edge") / "net"
    assert RUNNER.invoke(network_app, ["init", str(folder)]).exit_code == 0
    return folder


@pytest.fixture
def changed(made: Path, tmp_path: Path) -> Callable[..., Path]:
    """Return a function that writes a network file with fields of the first endpoint overridden."""

    def write(where: str = "endpoints", **fields: Any) -> Path:
        document = json.loads((made / "network.json").read_text())
        document["genesis"] = str(made / "genesis.json")
        for entry in (*document["endpoints"], *document["books"]):
            entry["certificate"] = str(made / entry["certificate"])
        document[where][0] |= fields
        file = tmp_path / "network.json"
        file.write_text(json.dumps(document))
        return file

    return write


def haproxy(network: Path, *more: str) -> Result:
    return RUNNER.invoke(edge_app, ["haproxy", "--network", str(network), *more])


def servers(text: str, backend: str) -> list[str]:
    """Return the label and address of each server in `backend`."""
    part = text.partition(f"backend {backend}\n")[2].partition("\n\n")[0]
    lines = [line.split() for line in part.splitlines() if line.startswith("    server ")]
    return [f"{words[1]} {words[2]}" for words in lines]


def test_every_node_and_the_books_stand_behind_one_address_each(made: Path) -> None:
    text = haproxy(made, "--listen", "10.0.0.1:443", "--web3", "127.0.0.1:7695").stdout
    nodes = [f"bank-{letter} 127.0.0.1:{7601 + 2 * n}" for n, letter in enumerate("abcd")]
    assert servers(text, "nodes-ready") == servers(text, "nodes-alive") == nodes
    assert servers(text, "books-ready") == ["books 127.0.0.1:7610"]
    assert servers(text, "web3") == ["door-1 127.0.0.1:7695"]
    assert [line.split()[1] for line in text.splitlines() if line.startswith("    bind ")] == [
        "10.0.0.1:443", "10.0.0.1:444", "10.0.0.1:445",
    ]  # fmt: skip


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
def test_a_name_becomes_a_label_that_no_other_has(
    changed: Callable[..., Path], name: str, label: str
) -> None:
    if name == "bank-b":
        name = "bank b"  # a distinct name that maps to the same label
    found = [line.split()[0] for line in servers(haproxy(changed(name=name)).stdout, "nodes-ready")]
    assert found[0] == label
    assert len({each.lower() for each in found}) == 4


def test_a_number_that_makes_labels_differ_is_no_other_servers_label(
    changed: Callable[..., Path],
) -> None:
    file = changed()
    document = json.loads(file.read_text())
    for entry, name in zip(document["endpoints"], ["x-1", "x", "x.", "x!"], strict=True):
        entry["name"] = name
    file.write_text(json.dumps(document))
    found = [line.split()[0] for line in servers(haproxy(file).stdout, "nodes-ready")]
    assert found == ["x-1", "x", "x-2", "x-3"]


@pytest.mark.parametrize(
    ("url", "address"),
    [
        ("https://[::1]:7601", "[::1]:7601"),
        ("https://node.bank.example", "node.bank.example:443"),
        ("https://127.0.0.1:7601/", "127.0.0.1:7601"),
    ],
)
def test_an_address_is_taken_from_its_url(
    changed: Callable[..., Path], url: str, address: str
) -> None:
    text = haproxy(changed(url=url)).stdout
    assert servers(text, "nodes-ready")[0] == f"bank-a {address}"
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
def test_what_cannot_stand_behind_a_balancer_is_named(
    changed: Callable[..., Path], fields: dict[str, str], sentence: str
) -> None:
    result = haproxy(changed(**fields))
    assert result.exit_code == 1
    assert sentence in result.stderr
    assert not result.stdout


@pytest.mark.parametrize("listen", ["7443", "127.0.0.1", "a b:1", "127.0.0.1:65535", "https://a:1"])
def test_an_address_to_listen_on_is_checked(made: Path, listen: str) -> None:
    assert haproxy(made, "--listen", listen).exit_code == 1


def test_wallets_get_a_file_that_leads_through_the_balancer(made: Path, tmp_path: Path) -> None:
    file, out = tmp_path / "wallets.json", tmp_path / "haproxy.cfg"
    result = haproxy(made, "--out", str(out), "--wallets", str(file), "--json")
    assert result.exit_code == 0, result.output
    known, before = NetworkFile.load(file), NetworkFile.load(made)
    assert known.genesis == before.genesis
    assert [each.url for each in known.balancers] == ["https://127.0.0.1:7443"]
    assert [each.url for each in known.books_balancers] == ["https://127.0.0.1:7444"]
    assert known.balancers[0].pins == {each.pin for each in before.endpoints}
    assert json.loads(result.stdout)["balancers"] == json.loads(file.read_text())["balancers"]
    assert haproxy(file).exit_code == 0, "its certificates are found from there as well"


def nginx(network: Path, folder: Path, *more: str) -> Result:
    certificate, key = (network / "books" / "keys" / f"tls.{each}" for each in ("crt", "key"))
    files = ("--certificate", str(certificate), "--key", str(key), "--out", str(folder / "n.conf"))
    return RUNNER.invoke(edge_app, ["nginx", "--network", str(network), *files, *more])


def test_a_private_key_beside_the_books_certificate_is_not_copied(tmp_path: Path) -> None:
    network = tmp_path / "net"
    assert RUNNER.invoke(network_app, ["init", str(network)]).exit_code == 0
    certificate = network / "books" / "keys" / "tls.crt"
    alone = certificate.read_bytes()
    certificate.write_bytes(certificate.with_suffix(".key").read_bytes() + alone)
    assert nginx(network, tmp_path).exit_code == 0
    (copied,) = tmp_path.glob("*.books.pem")
    assert copied.read_bytes() == alone


def test_nginx_verifies_the_books_by_their_own_certificate(made: Path, tmp_path: Path) -> None:
    result = nginx(made, tmp_path, "--name", "books.bank.example", "--listen", "0.0.0.0:443")
    assert result.exit_code == 0, result.output
    text, trusted = (tmp_path / "n.conf").read_text(), tmp_path / "n.conf.books.pem"
    assert trusted.read_bytes() == (made / "books" / "keys" / "tls.crt").read_bytes()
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
def test_nginx_gets_nothing_that_it_would_read_as_something_else(
    made: Path, tmp_path: Path, wrong: tuple[str, str]
) -> None:
    result = nginx(made, tmp_path, *wrong)
    assert result.exit_code == 1
    assert "error: " in result.stderr
    assert not (tmp_path / "n.conf").exists()
