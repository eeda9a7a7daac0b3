"""A bank loses both of its PostgreSQL servers under traffic, and follows the manual to recover."""

import json
import re
import shlex
import shutil
import subprocess
import sys
import threading
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from itertools import permutations

import pytest

from localnet import hub_messages
from localnet.payment_hub import PaymentHub
from localnet.waiting import TIMEOUT_S, wait_until
from servers.pgbackrest import find_block
from tallystick.deploy.bank.continuous_backup_checks import check_continuous_backups
from tallystick.deploy.bank.settings import to_login
from tests.books.postgres import binaries
from tests.e2e.deployment.archived_server import ArchivedServer
from tests.e2e.deployment.bank_driver import Bank, run
from tests.e2e.deployment.ceremony import Ceremony

pytestmark = pytest.mark.timeout(900)

BICS = {"alpha": "BANKDEFF", "beta": "BANKFRPP"}
OPENING_MINOR = 5_000_00


@pytest.fixture
def servers():
    if binaries() is None or shutil.which("pgbackrest") is None:
        pytest.skip("apt-get install postgresql pgbackrest")
    with ExitStack() as stack:
        servers = [ArchivedServer(binaries(), name) for name in ("books", "keys")]
        for server in servers:
            stack.callback(server.server.remove)
        yield servers


@pytest.fixture
def banks(tmp_path, servers):
    """Two funded banks. alpha uses PostgreSQL."""
    (tmp_path / "password").write_text("secret")
    ceremony, banks = Ceremony(tmp_path), [Bank(tmp_path, name) for name in BICS]
    terms = "--validator alpha --bank beta:alpha --observer beta --governor alpha --asset EUR"
    try:
        ceremony.countersign(tuple(BICS), *terms.split())
        for name in BICS:
            ceremony.launch_in_new_process(name, 0)
        ceremony.finish(*BICS)
        alpha, (books, keys) = banks[0], servers
        for bank in banks:
            bank.fill_in(BICS[bank.name])
        alpha.edit("\nbic = ", f'\ndatabase = "{books.url}"\npeople_keys = "{keys.url}"\nbic = ')
        for bank in banks:
            bank.set_up()
        governor = "--network", alpha.folder, "--as", "alpha"
        run("bank", "amend", *BICS, *governor, "--new-list", "--yes")
        for bank in banks:
            bank.set_up()
            options = f"--id={bank.name}", "--network", alpha.folder, "--as", "issuer"
            run("issue", bank.public_file, "5000.00", "EUR", *options)
        yield banks
    finally:
        ceremony.stop_nodes()


@contextmanager
def steady_traffic(hubs):
    def send_payments():
        while not is_finished.wait(0.5):
            for payer, payee in permutations(hubs):
                amount = f"{1 + len(payer.orders)}.{len(payee.orders) % 100:02}"
                payer.send(payer.new_customer(), payee.new_customer(), amount)

    is_finished, thread = threading.Event(), threading.Thread(target=send_payments)
    thread.start()
    try:
        yield
    finally:
        is_finished.set()
        thread.join()


def wait_for_new_payments(hubs):
    """Send a payment from each hub, and return both once they have arrived."""
    orders = []
    for payer, payee in permutations(hubs):
        orders.append(payer.send(payer.new_customer(), payee.new_customer(), "1.00"))
        payee.wait_for_incoming(orders[-1])
    return orders


def describe_backups(bank):
    findings = check_continuous_backups(bank.folder / "books/books.toml", is_required=True)
    return [(finding.subject, finding.severity.name) for finding in findings]


def read_recovery_points(bank):
    (books,) = json.loads((bank.folder / "network.json").read_text())["books"]
    metrics = bank.call(
        f"{books['url']}/metrics", bank.folder / books["certificate"], "prometheus.jwt"
    )
    return dict(re.findall(r'recovery_point_seconds{database="(\w+)"} (.+)', metrics.decode()))


def restore(bank):
    """Run the guide's command, and return the messages of the required tasks."""
    command = shlex.split(find_block("bank restore").replace("$BANK", str(bank.folder)))
    tasks = json.loads(run(*command[1:], "--json", code=3).stdout)["tasks"]
    assert "erasures" in [task["subject"] for task in tasks]
    return {task["subject"]: task["message"] for task in tasks if task["required"]}


def list_hits(bank):
    options = "--network", bank.folder, "--token-file", bank.folder / "tokens/dev.jwt"
    return json.loads(run("hits", "list", *options, "--json").stdout)["hits"]


@contextmanager
def start_bank(bank):
    """Run a bank without waiting until it is ready."""
    command = [sys.executable, "-m", "tallystick", "bank", "run", bank.folder, "--no-node"]
    with subprocess.Popen(command) as process:
        try:
            yield
        finally:
            process.terminate()


def decide_lost_freeze(bank, customer):
    (hit,) = list_hits(bank)
    bank.screen("freeze", customer.iban, "--reason", "Court order")
    for person in "Carla Díaz", "Dev":
        login = to_login(person)
        options = "--network", bank.folder, "--token-file", bank.folder / f"tokens/{login}.jwt"
        decision = hit["case"], hit["id"], "--reason", "Frozen again"
        run("hits", "clear", *decision, *options, *bank.unlock(person))
    bank.set_up()


def reconcile(banks, hubs):
    """Check that each hub has booked exactly what its statement and the ledger show."""
    for bank, (hub, other) in zip(banks, permutations(hubs), strict=True):
        for order in other.orders:
            hub.wait_for_incoming(order)
        assert {hub.wait_for_status(order).code for order in hub.orders} == {"ACSC"}
        credits_minor = [message.amount_minor for message in hub.find_messages("received")]
        debits_minor = [order.amount_minor for order in hub.orders]
        booked_minor = OPENING_MINOR + sum(credits_minor) - sum(debits_minor)
        account = json.loads(bank.public_file.read_text())["settlement_account"]
        with bank.connect() as wallet:
            assert wallet.balance(account).minor["EUR"] == booked_minor
        assert hub.request_report("camt.052").closing_minor == booked_minor


def test_point_in_time_restore_reconciles_both_hubs(banks, servers):
    (alpha, beta), (books, keys) = banks, servers
    hubs = [PaymentHub(f"{BICS[bank.name]}XXX", bank.folder / "iso/messages") for bank in banks]
    frozen = hubs[0].new_customer("Gesa Altmann")
    assert describe_backups(alpha) == [("continuous backup", "WARNING")]
    for server in servers:
        server.turn_on_archiving()
    keys.back_up()
    assert describe_backups(alpha) == [("books backup", "ERROR"), ("keys backup", "OK")]

    with beta.running():
        with alpha.running(), steady_traffic(hubs):
            books.back_up()
            assert describe_backups(alpha) == [("books backup", "OK"), ("keys backup", "OK")]
            assert read_recovery_points(alpha).keys() == {"books", "keys"}
            wait_for_new_payments(hubs)
            target = books.server.sql("SELECT now()")
            alpha.screen("freeze", frozen.iban, "--reason", "Court order")
            order, _ = wait_for_new_payments(hubs)
            hubs[0].wait_for_incoming(hubs[1].send_return(order))
            for server in servers:
                server.archive_now()
            wait_for_new_payments(hubs)
            for server in servers:
                server.lose_disk()
        keys.follow("--delta restore")
        books.follow("--type=time", TIME=target)
        for server in servers:
            server.start()
        settings = (alpha.folder / "bank.toml").read_text()
        alpha.add("reviewers", "Fay")  # like one who was removed after the folder's backup
        assert "bank.toml differs from the ledger" in restore(alpha)["set-up"]
        (alpha.folder / "bank.toml").write_text(settings)
        required_tasks = restore(alpha)
        assert list(required_tasks) == ["freezes", "lists"]
        assert required_tasks["freezes"].startswith("Freezes that a restore has lost: 1.")

        with start_bank(alpha):
            log = alpha.folder / "run/gateway.log"
            wait_until(lambda: "recovered a lost" in log.read_text(), timeout_s=3 * TIMEOUT_S)
            for order in hubs[0].orders:
                hubs[0].submit(hub_messages.render_transfer(order, datetime.now(UTC).date()))
            decide_lost_freeze(alpha, frozen)
            wait_for_new_payments(hubs)
            reconcile(banks, hubs)
            assert list_hits(alpha) == []
            assert hubs[0].pay(frozen, hubs[1].new_customer(), "1.00")[1].code == "RJCT"
