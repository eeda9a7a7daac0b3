"""The image that the `Containerfile` describes settles payments under podman as a non-root user, on
a read-only file system, with secrets that are mounted as Kubernetes mounts them.
"""

import json
import os
import re
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from localnet.waiting import TIMEOUT_S, wait_until
from tests.e2e.deployment.container_engine import (
    HSM_IMAGE,
    IMAGE,
    USER_ID,
    Engine,
    build_hsm_image,
    project_secrets,
)
from tests.e2e.deployment.debian_root import BUILD_TIMEOUT_S, ROOT, list_checkout_files

pytestmark = pytest.mark.timeout(2 * BUILD_TIMEOUT_S)

PORT = 7600
"""The containers have a network namespace of their own, in which every port is free."""
RESTRICTIONS = ("--read-only", "--tmpfs=/tmp", "--cap-drop=all", "--security-opt=no-new-privileges")
SECRETS, VOLUME = "/etc/tallystick", "/var/lib/tallystick"
NODE_CONFIG, BOOKS_CONFIG = f"{SECRETS}/nodes/bank-a/node.toml", f"{SECRETS}/books/books.toml"
GATEWAY_SETTINGS = f"""
books = "{BOOKS_CONFIG}"
keystore = "{SECRETS}/wallets/bank-a.keystore.json"
password = "{SECRETS}/wallets/bank-a.password"
token = "{SECRETS}/tokens/bank-a.jwt"
bic = "BANKDEFF"
deliver_to = "folder"
safe_refunds = true
hold_back_hits = true
request_approval = true
may_wait = true
"""
SERVER_IMPORTS = "import lightgbm, opentelemetry.sdk.trace, tallystick.services.relay.service"
HSM_SCRIPT = """
export SOFTHSM2_CONF=$PWD/softhsm2.conf
echo "directories.tokendir = $PWD" > "$SOFTHSM2_CONF"
softhsm2-util --init-token --free --label bank --pin 123456 --so-pin 654321
(umask 077; printf 123456 > pin)
tallystick keys new "pkcs11:token=bank;object=payments?module-path=$0&pin-source=file:$PWD/pin"
"""


@dataclass(frozen=True)
class Pod:
    """Runs containers without privileges, with one volume and one folder of secrets. While the
    node runs, the others share its network namespace.
    """

    engine: Engine
    volume: Path
    secrets: Path
    servers: list[str]

    def build_options(self) -> list[str]:
        network = f"container:{self.servers[0]}" if self.servers else "none"
        mounts = f"--volume={self.volume}:{VOLUME}", f"--volume={self.secrets}:{SECRETS}:ro"
        return [*RESTRICTIONS, "--read-only-tmpfs=false", *mounts, f"--network={network}"]

    def run(self, *args: object, options: tuple[str, ...] = (IMAGE,)) -> str:
        """Run a container that must succeed, and return its output."""
        return self.engine.run("podman", "run", "--rm", *self.build_options(), *options, *args)

    def run_shell(self, script: str, *args: object, image: str = IMAGE) -> str:
        return self.run("-ec", script, *args, options=("--entrypoint=sh", image))

    @contextmanager
    def serve(self, name: str, *args: object) -> Iterator[None]:
        """Run a server from its first line of standard output until the block ends. Then stop it
        with SIGTERM, and require a clean exit.
        """
        log = self.volume.with_name(f"{name}.log")
        log.write_text("")
        options = *self.build_options(), f"--name={name}", f"--log-opt=path={log}"
        self.engine.run("podman", "run", "--detach", *options, IMAGE, name, "run", *args)
        self.servers.append(name)
        try:
            wait_until(lambda: " stdout " in log.read_text(), f"no output in {log}")
            yield
            self.engine.run("podman", "stop", f"--time={TIMEOUT_S:.0f}", name)
            assert self.engine.run("podman", "wait", name) == "0", log.read_text()
        finally:
            self.engine.run("podman", "rm", "--force", "--time=0", self.servers.pop())
        assert "Traceback" not in log.read_text(), log.read_text()


def test_build_context_has_every_package_and_nothing_else() -> None:
    packages = {link.name for link in (ROOT / "tallystick").iterdir() if link.is_symlink()}
    allowed = set(re.findall(r"(?m)^!(.*)", (ROOT / ".dockerignore").read_text()))
    folders = {name.split("/")[0] for name in list_checkout_files() if "/" in name}
    assert folders & allowed == {"tallystick", "requirements", *packages}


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


@pytest.fixture
def pod(engine: Engine, tmp_path: Path) -> Pod:
    (tmp_path / "secrets").mkdir()
    (tmp_path / "volume").mkdir(mode=0o700)
    os.chown(tmp_path / "volume", USER_ID, USER_ID)
    return Pod(engine, tmp_path / "volume", tmp_path / "secrets", [])


def test_image_runs_unprivileged_with_bytecode_and_postgresql_clients(pod: Pod) -> None:
    output = pod.run_shell(
        f"id -u; grep CapEff /proc/self/status; touch /opt/tallystick/x {SECRETS}/x || true;"
        "pg_dump --version; pg_restore --version; psql --version;"
        f"python -v -c '{SERVER_IMPORTS}' 2>&1"
    )
    assert f"{USER_ID}\nCapEff:\t{0:016}\n" in output
    assert len(re.findall("cannot touch .*: Read-only file system", output)) == 2
    assert re.findall(r"could not create '(.*?)'", output) == [], "compiled at every start"


def test_derived_image_installs_hsm_driver_as_documented(pod: Pod) -> None:
    build_hsm_image(pod.engine)
    output = pod.run_shell(HSM_SCRIPT, "/usr/lib/softhsm/libsofthsm2.so", image=HSM_IMAGE)
    assert re.search(r"\b0[23][0-9a-f]{64}\b", output), output


def set_value(config: Path, name: str, value: str) -> None:
    config.write_text(re.sub(rf"(?m)^{name} = .*", f'{name} = "{value}"', config.read_text()))


def create_network(pod: Pod) -> Path:
    """Create a network from the image. Leave only its ledger and guard on the volume, and return
    the folder with everything else.
    """
    pod.run("network", "init", "net", "--members", 1, "--base-port", PORT)
    files = (pod.volume / "net").rename(pod.volume.with_name("files"))
    node = files / "nodes/bank-a"
    for name, path in (("data", node / "data"), ("guard", node / "keys/guard")):
        path.rename(pod.volume / name)
        set_value(node / "node.toml", name, f"{VOLUME}/{name}")
    set_value(files / "books/books.toml", "database", f"sqlite:///{VOLUME}/books.sqlite")
    return files


def start_services(pod: Pod, servers: ExitStack) -> None:
    """Start the books, web3, the gateway and the fraud service, which stop with `servers`."""
    servers.enter_context(pod.serve("books", "--config", BOOKS_CONFIG))
    servers.enter_context(pod.serve("web3", "--config", BOOKS_CONFIG, "--port", PORT + 5))
    (pod.volume / "iso.toml").write_text(f'{GATEWAY_SETTINGS}listen = "127.0.0.1:{PORT + 6}"\n')
    address = f"https://127.0.0.1:{PORT + 6}"
    pod.run("iso", "descriptor", "--config", "iso.toml", "--address", address)
    servers.enter_context(pod.serve("iso", "--config", "iso.toml"))
    fraud_settings = f'books = "{BOOKS_CONFIG}"\nlisten = "127.0.0.1:{PORT + 7}"\n'
    (pod.volume / "fraud.toml").write_text(fraud_settings)
    servers.enter_context(pod.serve("fraud", "--config", "fraud.toml"))


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    ("mode", "group"), [(0o644, 0), (0o440, USER_ID)], ids=["default", "group"]
)
def test_image_settles_payments_with_mounted_secrets(pod: Pod, mode: int, group: int) -> None:
    files = create_network(pod)
    project_secrets(files, pod.secrets, "1", mode, group)
    banks = json.loads((files / "network.json").read_text())["participants"]
    accounts = {bank["name"]: bank["root_account"] for bank in banks}
    bank, central_bank = (("--as", name, "-n", SECRETS) for name in ("bank-a", "central-bank"))
    payment = ("pay", accounts["central-bank"], "12.50", "USD", "--id", "invoice-1", *bank)
    pod.run("node", "check", "--config", NODE_CONFIG)
    with ExitStack() as servers:
        servers.enter_context(pod.serve("node", "--config", NODE_CONFIG))
        start_services(pod, servers)
        pod.run("issue", accounts["bank-a"], "100.00", "USD", "--id=funds", *central_bank)
        project_secrets(files, pod.secrets, "2", mode, group)
        assert "settled" in pod.run(*payment)
        wait_until(
            lambda: "12.50" in pod.run("account", "history", *bank),
            "the books did not index the payment",
        )
    with pod.serve("node", "--config", NODE_CONFIG):
        assert "already paid" in pod.run(*payment)
