"""The manual's commands install two banks and a validator under a real systemd.

bank-a has a validator and PostgreSQL, and bank-b an observer and SQLite. The machine has the
image's installation, or in the long run, one that the manual's commands make.
"""

import json
import re
import uuid

import pytest

from tallystick import LocalSigner
from tests.e2e.deployment import debian_root
from tests.e2e.deployment.booted_system import boot_system
from tests.e2e.deployment.container_engine import IMAGE
from tests.e2e.deployment.debian_root import BUILD_TIMEOUT_S, ROOT

pytestmark = pytest.mark.timeout(2 * BUILD_TIMEOUT_S)

PACKAGES = "curl dbus postgresql procps systemd systemd-sysv"
CLONE, HOME = "/srv/tallystick", "/var/lib/tallystick"
BANKS, SERVICES = ("bank-a", "bank-b"), ("node", "books", "fraud", "gateway")
UNITS = [f"tallystick-{bank}-{service}" for bank in BANKS for service in SERVICES]
FOUNDING = """
with_fast_keystores() {
    /opt/tallystick/bin/python -P -c '
from tallystick.__main__ import main
from tallystick.wallet.keys import keystore
keystore.SCRYPT_N = keystore.SCRYPT_N_FAST
main()' "$@"
}
runuser -u postgres -- psql -c "create role tallystick login password 'test-only'" \
    -c "create database books owner tallystick"
pg_createcluster "$(ls /etc/postgresql)" keys --port 5433 --start
runuser -u postgres -- psql -p 5433 -c "create role tallystick login password 'test-only'" \
    -c "create database keys owner tallystick"
echo '*:*:*:tallystick:test-only' | install -D -m 600 /dev/stdin /etc/tallystick/pgpass
tallystick network charter exchange --name test --validator bank-a --bank bank-b:bank-a \
    --observer bank-b --governor bank-a --asset USD:bank-a --per-payment 1000000 --per-day 5000000
echo throwaway > /run/typed
describe() {
    with_fast_keystores network describe exchange --as $1 --folder $1 --host 127.0.0.1 \
        --peer-port ${2}0 --api-port ${2}1 --books-port ${2}2 --password-file /run/typed
    install -m 600 /run/typed $1/wallets/$1.password
}
on_both() { "$@" bank-b & "$@" bank-a; wait $!; }
describe bank-a 761; describe bank-b 762
on_both tallystick network countersign exchange --yes --folder
on_both tallystick network launch exchange --timeout 300 --folder
for bank in bank-a bank-b; do cp example.csv $bank; cp $bank.toml $bank/bank.toml; done
# bank-a's services must open full-cost keystores within their memory limits.
with_fast_keystores bank setup --yes bank-b & tallystick bank setup --yes bank-a; wait $!
tallystick issue bank:bank-a 500000.00 USD --id funds --network bank-a --as issuer
for pid in $(grep -h . bank-?/node/node.pid); do kill $pid; tail --pid $pid -s 0.1 -f /dev/null; done
sed -i '1i verifiers = "processes"\\nverifier_count = 2' bank-b/node/node.toml
"""
LISTING = f"""
tallystick bank amend bank-a bank-b --gateway 127.0.0.1:7691 --gateway 127.0.0.1:7693 \
    --network {HOME}/bank-a --as bank-a --yes
"""
DATABASE = """\
database = "postgresql://tallystick@127.0.0.1/books?passfile=/etc/tallystick/pgpass"
people_keys = "postgresql://tallystick@127.0.0.1:5433/keys?passfile=/etc/tallystick/pgpass"
"""
FOR_BANK_B = {"Bank A": "Bank B", "BANKDEFF": "BANKFRPP", "7691": "7693", '"bank-b"': '"bank-a"'}


def find_block(page: str, language: str, text: str = "") -> str:
    """Return the first code block of a page that contains `text`."""
    content = (ROOT / f"docs/operations/{page}.md").read_text()
    return next(
        code for code in re.findall(rf"(?s)```{language}\n(.*?)```", content) if text in code
    )


def replace_all(text: str, replacements: dict[str, str]) -> str:
    return re.sub("|".join(replacements), lambda match: replacements[match[0]], text)


@pytest.fixture(scope="module", params=["image", pytest.param("pip", marks=pytest.mark.long)])
def machine(engine, request):
    root, options = engine.create_system("machine", PACKAGES), []
    debian_root.copy_files(debian_root.list_checkout_files(), root / CLONE[1:])
    if request.param == "image":
        installation = str(engine.mount(IMAGE) / "opt/tallystick")
        options.append(f"--bind-ro={installation}:/opt/tallystick")
        (root / "usr/local/bin/tallystick").symlink_to("/opt/tallystick/bin/tallystick")
    else:
        steps = find_block("install", "sh").replace("WHEEL", CLONE)
        result = debian_root.run_as_root(
            root, f"set -e; rm -r /opt/tallystick\nPATH=$PATH:/usr/local/bin\n{steps}"
        )
        assert " clock: " in result.stdout, result.stdout + result.stderr  # from `doctor`
    with boot_system(root, *options) as system:
        yield system


@pytest.fixture(scope="module")
def banks(machine):
    """The machine, with both banks running. Each test leaves them running."""
    folder, signers = machine.root / "root", [LocalSigner.generate() for _ in range(4)]
    settings = find_block("run-a-bank", "toml").replace("192.0.2.1", "127.0.0.1")
    settings = f'deliver_to = "folder"\n{settings}'
    for name, signer in zip(("anna", "ben", "olga", "omar"), signers, strict=True):
        settings = re.sub("0[23]…", signer.key.hex(), settings, count=1)
        (folder / f"{name}.json").write_text(json.dumps(signer.to_keystore("secret", fast=True)))
    (folder / "password").write_text("secret")
    (folder / "bank-a.toml").write_text(DATABASE + settings)
    settings = 'fraud_listen = "127.0.0.1:7694"\n' + replace_all(settings, FOR_BANK_B)
    (folder / "bank-b.toml").write_text(settings)
    (folder / "example.csv").write_text(find_block("run-a-bank", "csv"))
    machine.run(FOUNDING)
    for name in BANKS:
        output = machine.run(f"NAME={name}\n{find_block('run-a-bank', 'sh', 'bank install')}")
        assert "warning" not in output
    wait_until_ready(machine)
    machine.run(LISTING)
    return machine


def read_property(machine, unit: str, name: str) -> str:
    return machine.run(f"systemctl show --value -p {name} {unit}")


def wait_until_ready(machine) -> None:
    for url in ("http://127.0.0.1:7692", "http://127.0.0.1:7694"):
        machine.wait_for(f"curl -s --fail-with-body {url}/readyz")
    for port in (7612, 7622, 7691, 7693):
        machine.wait_for(f"curl -sk --fail-with-body https://127.0.0.1:{port}/readyz")


def pay(machine) -> None:
    """Send the manual's payment from bank-a, and wait until bank-b's hub has it."""
    wait_until_ready(machine)
    uetr = str(uuid.uuid4())
    message = re.sub("(?<=<UETR>)[^<]+", uetr, find_block("run-a-bank", "xml"))
    (machine.root / "root/payment.xml").write_text(re.sub("[EM]-1", uetr[:8], message))
    folder = f"{HOME}/bank-a/iso/messages"
    machine.run(f"install payment.xml {folder}/in/.new && mv {folder}/in/{{.new,{uetr}.xml}}")
    reports = f"grep -rl {uetr} {folder}/out | xargs grep -hE '<TxSts>(ACSC|RJCT)'"
    assert "<TxSts>ACSC" in machine.wait_for(reports)
    machine.wait_for(f"grep -r {uetr} {HOME}/bank-b/iso/messages/received")


def test_join_guide_creates_a_voting_service_and_its_backup(machine) -> None:
    output = machine.run(
        f"/opt/tallystick/bin/python {CLONE}/tests/e2e/deployment/first_member.py {CLONE}"
    )
    assert "new bank: backup" in json.loads(output.splitlines()[-1])


def test_installed_banks_pay_and_log_to_the_journal(banks) -> None:
    pay(banks)
    for unit in UNITS:
        log = banks.wait_for(f"journalctl -o cat _SYSTEMD_UNIT={unit}.service | grep .")
        assert all("event" in json.loads(line) for line in log.splitlines()), log
        banks.wait_for(f"systemctl show --value -p WatchdogUSec {unit} | grep -x '1min 30s'")
    assert "tallystick_fraud_rule_errors 0.0" in banks.run("curl -s 127.0.0.1:7694/metrics")
    observer = read_property(banks, "tallystick-bank-b-node", "MainPID")
    assert int(banks.run(f"pgrep --count --parent {observer}")) >= 2, "no verifier processes"


@pytest.mark.parametrize("unit", UNITS)
def test_service_can_read_no_root_key_and_no_secret_of_another_bank(banks, unit) -> None:
    own, other = BANKS if "bank-a" in unit else reversed(BANKS)
    pid, user = (read_property(banks, unit, name) for name in ("MainPID", "User"))
    assert "NoNewPrivs:\t1" in banks.run(f"cat /proc/{pid}/status")
    sandbox = f"nsenter -t {pid} -m setpriv --reuid {user} --regid {user} --clear-groups"
    readable = banks.run(
        f"chmod -R a+rX {HOME}/{own}/wallets\n"
        f"{sandbox} find $(find {HOME}/bank-[ab] /etc/tallystick/pgpass -type f) -readable "
        f"2>/dev/null || :\nchmod -R go= {HOME}/{own}/wallets"
    )
    secrets = r"\.(?:key|password|jwt|sqlite|sqlite-wal|xml|state)$|hub-keys|wallets/|/data/"
    assert re.findall(rf"(?m)/{other}/.*(?:{secrets})", readable) == []
    assert f"/{own}/wallets/" not in readable
    assert (f"/{own}/iso/gateway.password" in readable) == unit.endswith("gateway")
    assert ("pgpass" in readable) == (own == "bank-a" and not unit.endswith("node"))
    settings = f"$(find {HOME}/bank-[ab] -name '*.toml')"
    assert banks.run(f"{sandbox} find {settings} -writable 2>/dev/null || :").split() == []


def test_killed_gateway_restarts_and_is_active_only_once_it_listens(banks) -> None:
    unit = "tallystick-bank-a-gateway"
    restarts = int(read_property(banks, unit, "NRestarts"))
    banks.run(f"systemctl kill --signal=KILL --kill-who=main {unit}")
    banks.wait_for(f"test $(systemctl show --value -p NRestarts {unit}) -gt {restarts}")
    banks.run(f"systemctl start {unit}; curl -fsSk https://127.0.0.1:7691/healthz")
    pay(banks)


def test_web3_server_runs_as_the_user_of_its_bank(banks) -> None:
    banks.run(f"tallystick web3 install --config {HOME}/bank-b/books/books.toml --name web3")
    assert read_property(banks, "tallystick-web3", "User") == "tallystick2-books"
    banks.run("systemctl start tallystick-web3; systemctl stop tallystick-web3")


def test_install_asks_before_it_gives_away_a_file_that_writable_settings_name(banks) -> None:
    config, secret = f"{HOME}/bank-b/books/books.toml", "/etc/tallystick/other.jwt"
    install = f"tallystick web3 install --config {config} --name web3"
    banks.run(f"install -m 600 /dev/null {secret}; cp -p {config} books.toml")
    banks.run(f"sed -i 's#^tls_key = .*#tls_key = \"{secret}\"#' {config}")
    assert f"--allow {secret}" in banks.run(f"! {install} 2>&1")
    assert banks.run(f"stat -c %U {secret}") == "root"
    banks.run(f"{install} --allow {secret}")
    assert banks.run(f"stat -c %U {secret}") == "tallystick2-books"
    banks.run(f"cp -p books.toml {config}; {install}; systemctl restart 'tallystick-bank-b-*'")
    pay(banks)


def test_fraud_service_loads_a_model_in_its_sandbox(banks) -> None:
    options = f"--config {HOME}/bank-b/fraud/fraud.toml --password-file password --json"
    train = "train --days 10 --people 150 --populations 1 --as olga-berg -k olga.json"
    model = json.loads(banks.run(f"tallystick fraud {train} {options} 2>/dev/null"))["model"]
    banks.run(f"tallystick fraud approve {model} --as omar-lindt -k omar.json {options}")
    banks.wait_for(f"journalctl -u tallystick-bank-b-fraud | grep {model[:8]}")
    assert "tallystick_fraud_models_fault 0.0" in banks.run("curl -s 127.0.0.1:7694/metrics")


def test_machine_boots_without_the_database_and_pays_once_it_returns(banks) -> None:
    banks.run("echo manual | tee /etc/postgresql/*/main/start.conf")
    banks.reboot()
    for unit in UNITS:
        last_lines = banks.run(f"journalctl --boot=-1 --lines=5 UNIT={unit}.service")
        assert "Deactivated successfully" in last_lines
    banks.wait_for("journalctl -b -u tallystick-bank-a-books | grep 'waiting for the database'")
    banks.wait_for("systemctl is-active tallystick-bank-b-gateway")
    assert read_property(banks, "tallystick-bank-a-books", "ActiveState") == "activating"
    banks.run("systemctl start postgresql@$(ls /etc/postgresql)-main")
    pay(banks)
