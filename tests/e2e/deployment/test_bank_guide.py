"""The commands of "Run a bank" work as written, with each party on a machine of its own.

Two banks with validators, and a central bank that funds them, follow the guide up to its restore.
The tests then run in order, and each leaves the banks as the next one needs them.
"""

import re
import time
import tomllib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest

from localnet.waiting import wait_until
from tallystick.common.errors import OperationalError
from tallystick.deploy.bank import backup, checks, gateway_checks
from tallystick.deploy.bank.backup import check_last_backup
from tallystick.deploy.bank.settings_file import read_bank_settings
from tallystick.deploy.bank.units import build_units
from tallystick.deploy.systemd.installed_units import UNITS_DIR
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.iso.interbank.gateway_descriptor import decode_descriptor
from tests.e2e.deployment.guide_banks import (
    BANKS,
    PARTIES,
    UETR,
    Banks,
    find_guide_blocks,
    insert_keys,
)
from tests.e2e.deployment.party_machines import create_machines, find_unavailable_reason

pytestmark = pytest.mark.timeout(1_200)

ROOT = Path(__file__).resolve().parents[3]
GUIDE = (ROOT / "docs/operations/run-a-bank.md").read_text("utf-8")


def find_blocks(language: str) -> list[str]:
    return find_guide_blocks(GUIDE, language)


def read_steps() -> list[tuple[str, str]]:
    """Return who runs each `sh` block, and its script."""
    return [(re.match(r"# On (.+)\n", script)[1], script) for script in find_blocks("sh")]


def follow_guide(banks: Banks) -> None:
    for who, script in read_steps():
        if "setup-approval,network" in script:
            old, new = (line[1:] for line in find_blocks("diff")[0].splitlines())
            file = banks.path("bank-a", "bank.toml")
            line = re.escape(old.partition("=")[0]) + ".*"
            file.write_text(re.sub(line, insert_keys(new), file.read_text()))
        if "bank backup" in script:  # once the new reviewer has restarted the fraud service
            banks.wait_for_output("bank-a", "The bank is ready.", 2)
        if "bank check" in script:
            banks.wait_for_check("$NAME", "screen: yes")
        if "bank run" in script:
            banks.output += banks.start(BANKS, script)
        elif who == "bank-a's offline machine":
            banks.output += banks.run("bank-a", f'cd "$OFFLINE"\n{script}')
        elif who in ("every bank", *PARTIES):
            banks.output += banks.run_together(BANKS if who == "every bank" else (who,), script)


@pytest.fixture(scope="module")
def banks(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Banks]:
    if reason := find_unavailable_reason():
        pytest.skip(reason)
    with create_machines(tmp_path_factory.mktemp("banks"), PARTIES) as machines:
        banks = Banks(machines, tmp_path_factory.mktemp("storage"))
        banks.found()
        banks.write_files(GUIDE)
        follow_guide(banks)
        yield banks


def test_operator_runs_three_commands_up_to_first_payment() -> None:
    steps = read_steps()
    last = next(index for index, (_, script) in enumerate(steps) if "iso send" in script)
    scripts = [script for who, script in steps[: last + 1] if who != "central-bank"]
    commands = [line for line in "".join(scripts).splitlines() if not line.startswith("#")]
    assert len(commands) == 3 <= 5
    assert not re.search(r"[;|&]|\$\(|[0-9a-f]{40}", "".join(commands))


def test_each_database_and_the_hsm_is_one_line(tmp_path: Path) -> None:
    settings, lines = find_blocks("toml")
    (tmp_path / "bank.toml").write_text(lines + insert_keys(settings))
    bank = read_bank_settings(tmp_path)
    assert (len(lines.splitlines()), bank.database[:11], bank.hsm[:7]) == (
        3,
        "postgresql:",
        "pkcs11:",
    )


def test_file_from_the_manual_of_0_6_0_means_the_same_as_the_guides(tmp_path: Path) -> None:
    """That manual's file has these three further lines, and is otherwise the same."""
    lines = (
        "directory = true              # the governor assigns the BICs\n"
        "four_eyes = true              # no one person pays or weakens a control\n"
        "safe_refunds = true           # every RJCT allows a refund\n"
    )
    text = insert_keys(find_blocks("toml")[0])
    assert not re.search("directory|four_eyes|safe_refunds", text)
    (tmp_path / "bank.toml").write_text(text)
    settings = read_bank_settings(tmp_path)
    (tmp_path / "bank.toml").write_text(text.replace("\n[[asset]]", f"{lines}\n[[asset]]"))
    assert read_bank_settings(tmp_path) == settings


def test_guide_prints_its_output_and_delivers_payment(banks: Banks) -> None:
    for line in ("<TxSts>ACSC</TxSts>", *"".join(find_blocks("text")).splitlines()):
        assert line in banks.output
    bank_b = banks.path("bank-b", "iso").parent
    fetch = next(script for _, script in read_steps() if "iso fetch" in script)

    def has_message() -> bool:
        banks.run("bank-b", fetch)
        received = banks.machines["bank-b"].folder.glob("mail/received/*.xml")
        return any(UETR in file.read_text() for file in received)

    wait_until(has_message, "the other bank's hub did not get the message")
    assert not list(bank_b.glob("iso/messages/**/*.xml"))
    assert "reviewers: Olga Berg, Erin Walsh." in banks.output
    gateway = tomllib.loads(banks.path("bank-a", "iso/iso.toml").read_text())
    switches = "safe_refunds", "hold_back_hits", "request_approval", "may_wait", "directory"
    assert all(gateway[name] is True for name in switches)
    books = tomllib.loads(banks.path("bank-a", "books/books.toml").read_text())
    assert books["time_zone"] == "Europe/Berlin"
    shared = banks.machines["bank-a"].folder.parents[1] / "exchange"
    assert not [*shared.glob("*.bank.json"), *shared.glob("directory.json")]


def test_payment_to_listed_party_opens_case_and_does_not_settle(banks: Banks) -> None:
    message = find_blocks("xml")[0].replace("Corner Bakery", "Drovenhal Shipping")
    message = message.replace("9d01", "9d02").replace("M-1", "M-2").replace("1250.75", "75.00")
    (banks.machines["bank-a"].folder / "listed.xml").write_text(message)
    response = banks.run(
        "bank-a", "tallystick iso send listed.xml --config $NAME/iso/iso.toml || :"
    )
    assert re.search("<TxSts>(RJCT|PDNG)<", response)
    hits = "tallystick hits list --network $NAME --token-file $NAME/tokens/erin-walsh.jwt"
    wait_until(lambda: "Drovenhal" in banks.run("bank-a", hits), "no hit is listed")


def test_no_listener_shows_customer_data_without_credentials(banks: Banks) -> None:
    sockets = banks.run("bank-a", "cat /proc/net/tcp /proc/net/tcp6")
    ports = {int(port, 16) for port in re.findall(r":([0-9A-F]{4}) 0+:0000 0A ", sockets)}
    assert ports == {7600, 7601, 7602, 7691, 7692}, "add the listener to test_public_routes"
    urls = (
        f"{'http' if port == 7692 else 'https'}://{host}:{port}/{path}"
        for port in ports
        for host in ("127.0.0.1", "$HOST")
        for path in ("healthz", "readyz", "metrics", "openapi.json", "sign-in")
    )
    shown = banks.run("bank-a", f"curl --silent --insecure {' '.join(urls)} || :")
    assert "tallystick_fraud" in shown
    account = tomllib.loads(banks.path("bank-a", "iso/iso.toml").read_text())["account"]
    for text in "Achterberg", "Corner Bakery", "Drovenhal", "DE8937040044", UETR[:-2], account:
        assert text not in shown


def test_backup_has_no_root_key_or_guard(banks: Banks) -> None:
    names = {path.name for path in Path(banks.variables["KEY_BACKUPS"]).rglob("*")}
    assert {"gateway.json", "hub-keys", "attester.json", "storage.key", "vote.key"} <= names
    assert not names & {"guard", "wallets", "data", "books.sqlite", "messages"}


def test_second_copy_is_refused_and_sigkill_leaves_only_launched_node(banks: Banks) -> None:
    assert "already running" in banks.run("bank-a", 'tallystick bank run "$NAME" 2>&1', 1)
    assert len(banks.list_servers("bank-a")) == 6
    banks.stop("bank-a", "KILL")
    assert banks.list_servers("bank-a") == ["node run"]


@contextmanager
def edited(file: Path, edit: Callable[[bytes], bytes]) -> Iterator[None]:
    content = file.read_bytes()
    file.write_bytes(edit(content))
    try:
        yield
    finally:
        file.write_bytes(content)


def describe_backup(banks: Banks) -> str:
    findings = check_last_backup(banks.path("bank-a", ""))
    return "\n".join(f"{finding.severity.name} {finding.message}" for finding in findings)


@pytest.mark.parametrize(
    ("storage", "pattern"),
    [
        ("BACKUPS", "*/books-*/books.sqlite"),
        ("BACKUPS", "*/ledger/rows-000000.seg"),
        ("KEY_BACKUPS", "*/people-keys-*"),
        ("KEY_BACKUPS", "*/folder/iso/hub-keys"),
    ],
)
def test_damaged_backup_would_not_restore(banks: Banks, storage: str, pattern: str) -> None:
    assert "ERROR" not in describe_backup(banks)
    (file,) = Path(banks.variables[storage]).glob(pattern)
    with edited(file, lambda content: content[:-1]):
        assert re.match(
            f"ERROR .* would not restore: {re.escape(str(file))}", describe_backup(banks)
        )


def test_backup_is_outdated_by_time_new_keys_and_another_database(
    banks: Banks, monkeypatch
) -> None:
    assert "Changed" not in describe_backup(banks)
    assert "same file system" in describe_backup(banks)
    with edited(banks.path("bank-a", "iso/hub-keys"), bytes.upper):
        assert "WARNING Changed since the backup: iso/hub-keys." in describe_backup(banks)
    monkeypatch.setattr(backup, "AGE_MAX", timedelta(0))
    assert "more than a day old" in describe_backup(banks)
    other = b"sqlite:///" + bytes(banks.path("bank-b", "books/books.sqlite"))
    config = banks.path("bank-a", "books/books.toml")
    with edited(config, lambda text: text.replace(b"sqlite:///books.sqlite", other)):
        assert "made from another books database" in describe_backup(banks)


def test_check_reports_expired_tokens_and_unfinished_setup(banks: Banks, monkeypatch) -> None:
    bank_checks = checks.BankChecks(banks.path("bank-a", ""))
    assert [finding.severity.name for _, finding in bank_checks.check_files()] == ["OK"]
    monkeypatch.setattr(checks, "time", SimpleNamespace(time=lambda: time.time() + 400 * 86_400))
    approval_file = banks.path("bank-a", "setup-approval.json")
    approval_file.touch()
    messages = {finding.message: names for names, finding in bank_checks.check_files()}
    approval_file.unlink()
    assert messages["The token of anna-meier has expired."] == ("approve",)
    assert messages["The token of hub has expired."] == ("send",)
    assert f"{approval_file} has not been applied." in messages


def test_check_refuses_a_gateway_whose_switches_are_off(banks: Banks) -> None:
    config = banks.path("bank-a", "iso/iso.toml")
    with edited(config, lambda text: text.replace(b"= true", b"= false")):
        output = banks.run("bank-a", 'tallystick bank check "$NAME" 2>&1', 1)
    for name in ("safe_refunds", "hold_back_hits", "request_approval", "may_wait"):
        assert f"{name} = true" in output


@pytest.mark.parametrize("cause", ["invalid", "another TLS key"])
async def test_check_reports_unusable_descriptor(banks: Banks, monkeypatch, cause: str) -> None:
    async def verify(_: object) -> None:
        if cause == "invalid":
            raise Refused(RejectReason.BAD_SIGNATURE, "the root keys have changed")

    monkeypatch.setattr(gateway_checks, "spki_hash", lambda _: b"")
    admin = SimpleNamespace(cards=SimpleNamespace(check=verify))
    folder = checks.BankFolder(banks.path("bank-a", ""))
    gateway = checks.load_gateway(folder.gateway_config)
    own_checks = gateway_checks.GatewayChecks(folder, None, gateway, "set up")
    finding = await own_checks._check_own_gateway(admin)
    assert (finding.severity.name, cause in finding.message) == ("ERROR", True)


def test_units_are_ordered_keep_installed_names_and_get_no_root_key(banks: Banks, tmp_path) -> None:
    folder = banks.path("bank-a", "")
    node, *_ = build_units(folder, "b", tmp_path, with_node=True)
    (tmp_path / UNITS_DIR).mkdir(parents=True)
    (tmp_path / UNITS_DIR / "tallystick-old.service").write_text(node.text)
    _, books, fraud, gateway = build_units(folder, "b", tmp_path, with_node=True)
    signing_keys = {folder / "iso/gateway.json", folder / "fraud/attester.json"}
    assert [len(signing_keys & set(unit.hidden)) for unit in (books, fraud, gateway)] == [2, 1, 1]
    assert all(
        folder / "books/books.toml" in unit.settings_files for unit in (books, fraud, gateway)
    )
    assert "Type=notify" in fraud.text
    earlier = "tallystick-old.service tallystick-b-books.service tallystick-b-fraud.service"
    assert f" {earlier}\n" in gateway.text
    root_key = b"../wallets/bank-a.keystore.json"
    with (
        edited(folder / "iso/iso.toml", lambda text: text.replace(b"gateway.json", root_key)),
        pytest.raises(OperationalError, match="unlocks a root key"),
    ):
        build_units(folder, "b", tmp_path, with_node=True)


def test_check_reports_stopped_services(banks: Banks) -> None:
    can, problems = banks.check("bank-a", 1)
    assert [name for name, is_able in can.items() if is_able] == ["restore"]
    for text in ("error books: No response", "error gateway: No response", "error fraud: "):
        assert text in problems
    assert "warning descriptor: No response" in problems
    assert "Could not be checked" not in problems


def test_check_reports_root_keys_missing_backup_and_unreachable_bank(banks: Banks) -> None:
    can, problems = banks.check("bank-b", 1)
    assert [name for name, is_able in can.items() if not is_able] == ["send", "restore"]
    for text in ("warning root keys: ", "warning bank-a: No response", "No backup has been made"):
        assert text in problems


def test_gateway_moves_while_the_other_bank_is_down(banks: Banks) -> None:
    file = banks.path("bank-b", "bank.toml")
    file.write_text(file.read_text().replace(":7691", ":7695"))
    banks.run("bank-b", 'tallystick bank setup "$NAME" --yes')
    banks.wait_for_output("bank-b", "The bank is ready.", 2)
    amend = 'tallystick bank amend bank-b --gateway 192.0.2.2:7695 -n "$NAME" --as "$NAME" --yes'
    assert "bank-a" in banks.run("central-bank", f"{amend} 2>&1")  # as unreachable


def test_restored_bank_remembers_its_payment(banks: Banks) -> None:
    (latest,) = Path(banks.variables["BACKUPS"]).iterdir()
    banks.run("bank-a", 'mkdir restored && cp "$NAME/example.csv" restored')
    restore = dict(read_steps())["bank-a's new machine"]
    assert "Use its spare id" in banks.run("bank-a", f"TIME={latest.name}\n{restore}")
    banks.start(("bank-a",), "tallystick bank run restored --no-node")
    response = banks.run("bank-a", "tallystick iso send payment.xml --config restored/iso/iso.toml")
    assert "<TxSts>ACSC</TxSts>" in response
    banks.wait_for_check("restored", "screen: yes")
    payee_funds = banks.run("bank-b", 'tallystick bank check "$NAME" || :')
    assert "ok      funds: 1,250.75 USD." in payee_funds  # paid once, and not the listed payment


def test_restored_bank_pays_the_moved_gateway_after_it_rotates_its_keys(banks: Banks) -> None:
    manual = (ROOT / "docs/operations/keys.md").read_text("utf-8")
    (rotation,) = (block for block in find_guide_blocks(manual, "sh") if "iso rotate-keys" in block)
    descriptor = banks.path("bank-b", "iso/hub-card.json")
    old = decode_descriptor(descriptor.read_bytes())
    banks.run("bank-b", f'cd "$NAME"\n{rotation}')
    new = decode_descriptor(descriptor.read_bytes())
    assert new.signing_key != old.signing_key
    trusted = "tallystick iso trust --config restored/iso/iso.toml --json"
    wait_until(lambda: str(new.made_ms) in banks.run("bank-a", trusted), "the keys did not arrive")
    message = find_blocks("xml")[0].replace("9d01", "9d03").replace("M-1", "M-3")
    (banks.machines["bank-a"].folder / "next.xml").write_text(message.replace("1250.75", "5.00"))
    send = "tallystick iso send next.xml --config restored/iso/iso.toml || :"
    wait_until(lambda: "<TxSts>ACSC</TxSts>" in banks.run("bank-a", send), "it did not settle")


def test_run_starts_node_after_reboot_and_stops_everything(banks: Banks) -> None:
    banks.run("bank-b", 'kill -KILL "$(cat "$NAME/run/in-use")" "$(cat "$NAME/node/node.pid")"')
    wait_until(lambda: not banks.list_servers("bank-b"), "a process survived")
    can, problems = banks.check("bank-b", 1)
    assert not any(can.values())
    assert "error node: No response" in problems
    assert "error ledger: Could not be checked" in problems
    assert "node: started" in banks.start(("bank-b",), 'tallystick bank run "$NAME"')
    banks.stop("bank-b", "TERM")
    banks.wait_for_output("bank-b", "stopped: gateway, fraud, books, node")
    assert banks.list_servers("bank-b") == []
