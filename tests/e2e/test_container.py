"""The image that the `Containerfile` describes settles payments as a non-root user, on a read-only
file system, with secrets that are mounted as Kubernetes mounts them.
"""

import json
import os
import re
import shutil
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from localnet.network import find_free_ports, wait_until
from tests.e2e import debian_root
from tests.e2e.container_image import (
    Image,
    Pod,
    build_image,
    list_context_files,
    project_secrets,
    read_instructions,
)
from tests.e2e.debian_root import ROOT, TIMEOUT_S

USER_ID = 10001
SECRETS, VOLUME = "/etc/tallystick", "/var/lib/tallystick"
NODE_CONFIG, BOOKS_CONFIG = f"{SECRETS}/nodes/bank-a/node.toml", f"{SECRETS}/books/books.toml"
GATEWAY_SETTINGS = f"""
books = "{BOOKS_CONFIG}"
keystore = "{SECRETS}/wallets/bank-a.keystore.json"
password = "{SECRETS}/wallets/bank-a.password"
token = "{SECRETS}/tokens/bank-a.jwt"
bic = "BANKDEFF"
"""


def test_build_context_has_every_package_and_nothing_else() -> None:
    packages = {link.name for link in (ROOT / "tallystick").iterdir() if link.is_symlink()}
    folders = {name.split("/")[0] for name in list_context_files() if "/" in name}
    assert folders == {"tallystick", "requirements", *packages}


def test_image_lock_pins_tested_versions_of_its_extras() -> None:
    def read_pins(name: str) -> set[str]:
        return set(re.findall(r"(?m)^[\w.-]+==\S+", (ROOT / name).read_text()))

    pins = read_pins("requirements/image.lock")
    assert read_pins("requirements/runtime.lock") <= pins <= read_pins("requirements/dev.lock")
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"][
        "optional-dependencies"
    ]
    (names,) = re.findall(r'"/src\[(.*?)\]"', (ROOT / "Containerfile").read_text())
    required = {re.match(r"[\w-]+", text)[0] for name in names.split(",") for text in extras[name]}
    assert required <= {pin.partition("==")[0] for pin in pins}


@pytest.fixture(scope="module")
def image(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Image]:
    mirror_url, folder = debian_root.find_apt_mirror(), tmp_path_factory.mktemp("image")
    release = re.fullmatch(r"BASE=debian:(\w+)-slim", dict(read_instructions())["ARG"])[1]
    try:
        if reason := debian_root.bootstrap(release, folder / "base", mirror_url):
            pytest.skip(reason)
        yield build_image(folder / "base")
    finally:
        shutil.rmtree(folder)


def set_value(config: Path, name: str, value: str) -> None:
    config.write_text(re.sub(rf"(?m)^{name} = .*", f'{name} = "{value}"', config.read_text()))


def create_network(pod: Pod, port: int) -> Path:
    """Create a network from the image. Leave only its ledger and guard on the volume, and return
    the folder with everything else.
    """
    pod.run_checked("network", "init", "net", "--members", 1, "--base-port", port, "--latest-level")
    files = (pod.volume / "net").rename(pod.volume.with_name("files"))
    node = files / "nodes/bank-a"
    for name, path in (("data", node / "data"), ("guard", node / "keys/guard")):
        path.rename(pod.volume / name)
        set_value(node / "node.toml", name, f"{VOLUME}/{name}")
    set_value(files / "books/books.toml", "database", f"sqlite:///{VOLUME}/books.sqlite")
    return files


def start_services(pod: Pod, servers: ExitStack, port: int) -> None:
    """Start the books, web3, the gateway and the fraud service, which stop with `servers`."""
    servers.enter_context(pod.serve("books", "run", "--config", BOOKS_CONFIG))
    servers.enter_context(pod.serve("web3", "run", "--config", BOOKS_CONFIG, "--port", port))
    (pod.volume / "iso.toml").write_text(f'{GATEWAY_SETTINGS}listen = "127.0.0.1:{port + 1}"\n')
    address = f"https://127.0.0.1:{port + 1}"
    pod.run_checked("iso", "descriptor", "--config", "iso.toml", "--address", address)
    servers.enter_context(pod.serve("iso", "run", "--config", "iso.toml"))
    fraud_settings = f'books = "{BOOKS_CONFIG}"\nlisten = "127.0.0.1:{port + 2}"\n'
    (pod.volume / "fraud.toml").write_text(fraud_settings)
    servers.enter_context(pod.serve("fraud", "run", "--config", "fraud.toml"))


@pytest.mark.timeout(2 * TIMEOUT_S)
@pytest.mark.rotating(one_in=2)
@pytest.mark.parametrize(
    ("mode", "group"), [(0o644, 0), (0o440, USER_ID)], ids=["default", "group"]
)
def test_image_settles_payments_with_mounted_secrets(
    image: Image, tmp_path: Path, mode: int, group: int
) -> None:
    pod, port = Pod(image, tmp_path / "volume", tmp_path / "secrets"), find_free_ports(10)
    pod.secrets.mkdir()
    pod.volume.mkdir(mode=0o700)
    os.chown(pod.volume, USER_ID, USER_ID)
    assert pod.run("-u", entrypoint=["id"]) == (0, f"{USER_ID}\n")
    for path in ("/opt/tallystick/x", f"{SECRETS}/x"):
        assert "Read-only file system" in pod.run(path, entrypoint=["touch"])[1]
    assert pod.run("-c", "import tallystick.services.relay.service", entrypoint=["python"])[0] == 0

    files = create_network(pod, port)
    project_secrets(files, pod.secrets, "1", mode, group)
    banks = json.loads((files / "network.json").read_text())["participants"]
    accounts = {bank["name"]: bank["root_account"] for bank in banks}
    bank, central_bank = (("--as", name, "-n", SECRETS) for name in ("bank-a", "central-bank"))
    payment = ("pay", accounts["central-bank"], "12.50", "USD", "--id", "invoice-1", *bank)
    pod.run_checked("node", "check", "--config", NODE_CONFIG)
    with ExitStack() as servers:
        servers.enter_context(pod.serve("node", "run", "--config", NODE_CONFIG))
        start_services(pod, servers, port + 5)
        pod.run_checked("issue", accounts["bank-a"], "100.00", "USD", *central_bank)
        project_secrets(files, pod.secrets, "2", mode, group)
        assert "settled" in pod.run_checked(*payment)
        wait_until(
            lambda: "12.50" in pod.run("account", "history", *bank)[1],
            "the books did not index the payment",
        )
    with pod.serve("node", "run", "--config", NODE_CONFIG):
        assert "already paid" in pod.run_checked(*payment)
