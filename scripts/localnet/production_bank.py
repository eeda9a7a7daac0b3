"""One bank of the production network: its `bank.toml`, its staff, its hub and its services."""

import json
import random
import secrets
from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from localnet.consortium import SERVICES, Party
from localnet.errors import ScriptError
from localnet.gateway import BICS
from localnet.hub_messages import Customer, generate_customer
from localnet.network import BOOKS, http_get
from localnet.payment_hub import PaymentHub
from localnet.releases import release_command
from localnet.root_key_safe import RootKeySafe
from localnet.waiting import TIMEOUT_S, wait_until
from tallystick import BlockingWallet, LocalSigner
from tallystick.common.address import HostPort
from tallystick.common.atomic_files import create_private_file
from tallystick.deploy.bank.layout import HUB_TOKEN, SETTINGS_FILE, BankFolder
from tallystick.deploy.bank.settings_file import read_bank_settings
from tallystick.deploy.sandbox import founding
from tallystick.deploy.sandbox.founding import (
    APPROVERS,
    OFFICERS,
    TREASURER,
    create_keystore,
    format_toml,
)
from tallystick.network.transport.https_client import HttpsClient, pinned_tls_context
from tallystick.wallet.client import Wallet
from tallystick.wallet.transport.endpoints import Timeouts

LISTED: Final = "Drovenhal Shipping"
"""An invented name that both banks list."""
LISTED_BY_BANK: Final = {
    "bank-a": "Korvexin Minerals",
    "bank-b": "Tazmerov Aviation",
    "bank-c": "Ulmarov Freight",
}
"""For each bank, a name that only it lists."""
LISTED_PERSON: Final = "Ignatz Velmarkt"
"""A further name that both banks list. Its hit is confirmed, which the others' are not."""
SETUP_RUNS_MAX: Final = 10
"""An approval file can expire on a busy machine, and `bank setup` then writes another."""
START_S_MAX: Final = 3 * TIMEOUT_S
"""`bank run` starts three services in turn."""


_EXIT_WAITING: Final = 3
_EXITS_WITHOUT_ERROR: Final = (0, 3)
_READY_LINE: Final = "The bank is ready."
_LIMITED_CUSTOMERS: Final = {"reject": "Renate Albers", "hold": "Hugo Lambert"}


@dataclass(slots=True)
class StaffMember:
    """An approver, a treasurer or a compliance officer. Their key is outside the bank's folder."""

    name: str
    bank: "ProductionBank"
    keystore: Path
    password_file: Path
    signer: LocalSigner

    @property
    def token_file(self) -> Path:
        return self.bank.layout.token(_to_file_name(self.name))

    @property
    def token(self) -> str:
        return self.token_file.read_text().strip()

    @property
    def account(self) -> str:
        """An officer's reviewer account, or the settlement account, in hex."""
        if self.name not in OFFICERS:
            return self.bank.settlement_account
        return self.bank.accounts[f"reviewer {_to_file_name(self.name)}"]

    @property
    def key_options(self) -> tuple[str, ...]:
        return "--keystore", str(self.keystore), "--password-file", str(self.password_file)

    def run(self, *args: str, signs: bool = False, exit_code: int | Container[int] = 0) -> str:
        """Run a command with the person's token and, if it `signs`, their key and account."""
        key_options: tuple[str, ...] = (
            (*self.key_options, "--account", self.account) if signs else ()
        )
        if args[0] == "hits" and args[1] in ("clear", "return", "waive", "approve"):
            key_options = self.key_options
        token_option = "--token-file", str(self.token_file)
        return self.bank.run(*args, *token_option, *key_options, exit_code=exit_code)

    def query(
        self, *args: str, signs: bool = False, exit_code: int | Container[int] = 0
    ) -> dict[str, Any]:
        return dict(json.loads(self.run(*args, "--json", signs=signs, exit_code=exit_code)))

    def fetch(self, path: str) -> dict[str, Any]:
        """Return the response of the bank's books service to a GET with the person's token."""
        url, certificate = self.bank.party.get_endpoint(BOOKS)
        address = urlsplit(url)
        context = pinned_tls_context(certificate)
        client = HttpsClient(
            address.hostname or "", address.port or 443, context, TIMEOUT_S, self.token
        )
        code, body = client.request("GET", path)
        if code != HTTPStatus.OK:
            raise ScriptError(f"GET {path} returned HTTP {code}: {body[:300]!r}")
        return dict(json.loads(body))

    def open_wallet(self) -> BlockingWallet:
        return BlockingWallet.connect(self.bank.folder, self.signer, self.account, self.token)


@dataclass(slots=True)
class ProductionBank:
    """A member bank that is set up with `bank setup`, and runs with `bank run`."""

    party: Party
    safe: RootKeySafe
    staff: dict[str, StaffMember] = field(default_factory=dict)
    """By first name, in lower case."""
    accounts: dict[str, str] = field(default_factory=dict)
    """The accounts that `bank setup` opened, in hex, by purpose."""
    hub: PaymentHub = field(init=False)

    def __post_init__(self) -> None:
        self.hub = PaymentHub(self.bic, self.iso_config.with_name("messages"))
        homes = self.folder.parent / "staff" / self.name
        homes.mkdir(parents=True, mode=0o700)
        for name in (*APPROVERS, *OFFICERS, TREASURER):
            first_name, password = name.split()[0].lower(), secrets.token_urlsafe(18)
            keystore, password_file = homes / f"{first_name}.json", homes / f"{first_name}.password"
            create_private_file(password_file, password.encode())
            signer = create_keystore(keystore, password)
            self.staff[first_name] = StaffMember(name, self, keystore, password_file, signer)

    @property
    def name(self) -> str:
        return self.party.name

    @property
    def bic(self) -> str:
        return BICS[self.name]

    @property
    def listed_name(self) -> str:
        return LISTED_BY_BANK[self.name]

    @property
    def folder(self) -> Path:
        return self.party.folder

    @property
    def layout(self) -> BankFolder:
        return BankFolder(self.folder)

    @property
    def books_config(self) -> Path:
        return self.layout.books_config

    @property
    def fraud_config(self) -> Path:
        return self.layout.fraud_config

    @property
    def iso_config(self) -> Path:
        return self.layout.gateway_config

    @property
    def gateway_port(self) -> int:
        return self.party.first_port + founding.GATEWAY_OFFSET

    @property
    def hub_ports(self) -> list[int]:
        """The port at which the hub reaches each gateway."""
        return [self.gateway_port]

    @property
    def fraud_port(self) -> int:
        return self.party.first_port + founding.FRAUD_OFFSET

    @property
    def settlement_account(self) -> str:
        return self.accounts["settlement-account"]

    def run(self, *args: str, exit_code: int | Container[int] = 0) -> str:
        """Run `tallystick` in the bank's folder, and return its standard output."""
        return self.party.run(*args, exit_code=exit_code)

    def query(self, *args: str, exit_code: int | Container[int] = 0) -> dict[str, Any]:
        return dict(json.loads(self.run(*args, "--json", exit_code=exit_code)))

    def get_limited_customer(self, action: str) -> Customer:
        """Return the customer for whom the bank will `hold` or `reject` above 1,000 EUR a day."""
        return generate_customer(_LIMITED_CUSTOMERS[action], self.bic, random.Random(action))

    def render_settings(self, values: Mapping[str, object], lists: Mapping[str, Path]) -> str:
        """Return `bank.toml`. `values` are further top-level keys, and `lists` further lists."""
        keys = {person.name: person.signer.key.hex() for person in self.staff.values()}
        ibans = {action: self.get_limited_customer(action).iban for action in _LIMITED_CUSTOMERS}
        port = self.party.first_port
        settings = founding.build_bank_settings(self.name, self.bic, port, keys, ibans)
        settings["banks"] = [name for name in ("bank-a", "bank-b") if name != self.name]
        settings["lists"] |= {name: str(path) for name, path in lists.items()}
        settings |= {"readers": ["Rui Costa"], "instant": True, "deliver_to": "folder"}
        return format_toml({**settings, **values})

    def write_settings(self, values: Mapping[str, object], lists: Mapping[str, Path]) -> None:
        founding.write_sanctions_list(self.folder, (LISTED, self.listed_name, LISTED_PERSON))
        (self.folder / SETTINGS_FILE).write_text(self.render_settings(values, lists))

    def set_up(self, values: Mapping[str, object], lists: Mapping[str, Path]) -> None:
        """Write `bank.toml` and apply it. Afterwards, the root keys are offline.

        A single root key signs directly. Several sign an approval file, so they go offline first.
        """
        self.write_settings(values, lists)
        has_one_key = len(self.party.root_keys.sources) == 1
        if not has_one_key:
            self.safe.take_offline(self.party)
        self.run_setup()
        if has_one_key:
            self.safe.take_offline(self.party)

    def edit_settings(self, edit: Callable[[str], str]) -> None:
        path = self.folder / SETTINGS_FILE
        path.write_text(edit(path.read_text()))

    def edit_fraud_settings(self, text: str) -> None:
        """Replace `fraud.toml`, and wait until the fraud service has restarted."""
        count = self._count_announcements()
        self.fraud_config.write_text(text)
        self.wait_until_ready(count + 1)

    def sign_screening_changes(self) -> None:
        """Have both officers sign every change of screening that waits."""
        for change in self.staff["olga"].query("hits", "changes")["changes"]:
            for name in ("olga", "omar"):
                self.staff[name].run("hits", "approve", change["id"])

    def change_rules(self, change: Mapping[str, Any]) -> None:
        """Apply a change file's content, which one officer endorses and the other signs."""
        with self.staff["olga"].open_wallet() as author, self.staff["omar"].open_wallet() as wallet:
            plan = wallet.plan_change(change)
            if not (outcome := author.endorse(plan) and wallet.apply_change(plan)):
                raise ScriptError(f"the rules of {self.name} did not change: {outcome}")

    def apply_settings(self, approver: StaffMember | None = None) -> int:
        """Repeat `bank setup`, and wait until the running services use the result. Return the
        number of approval files, which the offline root keys and `approver` sign as needed.
        """
        configs = self.books_config, self.fraud_config, self.iso_config
        old_contents, count = list(map(Path.read_bytes, configs)), self._count_announcements()
        file_count = self.run_setup(approver)
        self.wait_until_ready(count + (list(map(Path.read_bytes, configs)) != old_contents))
        return file_count

    def run_setup(self, approver: StaffMember | None = None, *options: str) -> int:
        file_count = 0
        for _ in range(SETUP_RUNS_MAX):
            command = "bank", "setup", "--yes", "--json", "--timeout=60", *options
            output = self.party.run(*command, exit_code=(0, _EXIT_WAITING), with_root_keys=True)
            result = json.loads(output)
            if result["status"] == "complete":
                self.accounts = result["accounts"]
                return file_count
            if result["status"] == "awaiting_banks":
                continue
            file_count += 1
            if result["missing_signatures"].get("limit_author"):
                key_options = self.staff["olga"].key_options
                self.run("approval", "sign", self.layout.approval_file.name, *key_options)
            if approver is None or result["missing_signatures"]["root"]:
                self.safe.sign(self.layout.approval_file)
            if approver is not None:  # exit code 2: a bank file alone needs only the root keys
                file = self.layout.approval_file.name
                self.run("approval", "sign", file, *approver.key_options, exit_code=(0, 2))
        raise ScriptError(f"`tallystick bank setup` did not complete in {self.folder}:\n{output}")

    def sign_offline(self, *args: str) -> str:
        """Run a command of the root account through an approval file, and return the outcome."""
        file, as_bank = self.folder / "approval.json", ("--as", self.name)
        self.run(*args, *as_bank, "--approvals", file.name)
        try:
            self.safe.sign(file)
            return self.run("approval", "send", file.name, *as_bank)
        finally:
            file.unlink()

    def start(self) -> None:
        """Start `bank run`. The node is a separate process, so that a test can stop it."""
        command = *release_command(self.party.python), "bank", "run", str(self.folder), "--no-node"
        self.party.launch(SERVICES, command, self.folder / "bank.log")

    def restart(self) -> None:
        count = self._count_announcements()
        self.party.running[SERVICES].stop(timeout_s=START_S_MAX)
        self.start()
        self.wait_until_ready(count + 1)

    def wait_until_ready(self, announcements: int = 1, stopped_count: int = 0) -> None:
        """Wait until `bank run` has announced readiness this many times, and until the fraud
        service reaches every validator that the bank uses, except for `stopped_count` of them.
        """

        def probe() -> tuple[int, bytes]:
            if self._count_announcements() < announcements:
                return 503, b"`bank run` has not announced that the bank is ready"
            code, body = http_get(self.fraud_port, "/readyz")
            connected = json.loads(body).get("validators", {}).get("connected", 0)
            return code if connected + stopped_count >= len(self.party.members) else 503, body

        self.party.running[SERVICES].wait_ready(probe, START_S_MAX, interval_s=0.25)

    def _count_announcements(self) -> int:
        return (self.folder / "bank.log").read_text().count(_READY_LINE)

    def read_log(self, service: str = "*") -> str:
        """Return the log of `books`, `fraud` or `gateway`, or those of all three."""
        return "".join(map(Path.read_text, sorted(self.folder.glob(f"run/{service}.log"))))

    def issue_token(self, subject: str, *scopes: str) -> str:
        """Return a token for this bank, from its own issuer."""
        options = "--subject", subject, "--participant", self.name
        return self.run(
            "network", "token", ".", *options, *(f"--scope={s}" for s in scopes)
        ).strip()

    def open_customer_account(self, name: str, iban: str = "") -> tuple[str, LocalSigner]:
        """Open a tier 1 account as the account opener, and add it to the payee directory."""
        signer = LocalSigner.generate()
        options = "--key", signer.key.hex(), "--tier", "1", "--as", "account-opener"
        account: str = self.query("account", "open", *options)["opened"]
        self.add_payee(name, account, iban)
        return account, signer

    def add_payee(self, name: str, account: str, iban: str) -> None:
        self.wait_for_books()
        self.run("payees", "add", name, account, f"--iban={iban}", "--additional", "--as=payees")

    def fetch_blocked_amounts(self, asset: str) -> list[int]:
        """Return each amount that the books show as blocked on the settlement account."""
        path = f"/v1/restrictions?account={self.settlement_account}&limit=200"
        pages = [self.staff["olga"].fetch(path)]
        while cursor := pages[-1].get("next"):
            pages.append(self.staff["olga"].fetch(f"{path}&before={cursor}"))
        entries = (entry for page in pages for entry in page["restrictions"])
        return [int(entry["amount_minor"]) for entry in entries if entry["asset"] == asset]

    def wait_for_books(self) -> None:
        """Wait until the books service has indexed every block that the bank's node has now."""
        height = self.party.fetch_status()["height"]

        def has_indexed() -> bool:
            return bool(self.party.status(BOOKS)["height"] >= height)

        wait_until(has_indexed, f"the books of {self.name} lack block {height}")

    def has_directory(self, height: int) -> bool:
        """Return whether the gateway serves its hub the directory of this block."""
        address = HostPort.parse(read_bank_settings(self.folder).gateway)
        context = pinned_tls_context(self.party.get_endpoint(BOOKS)[1])
        token = self.party.token(HUB_TOKEN)
        client = HttpsClient(address.host, address.port, context, TIMEOUT_S, token)
        code, body = client.request("GET", "/v1/directory")
        return code == HTTPStatus.OK and json.loads(body)["height"] == height

    def back_up(self) -> None:
        """Run `bank backup`, without which `bank check` reports an error."""
        backups = self.folder.parent / "backups" / self.name
        self.run("bank", "backup", f"--to={backups / 'data'}", f"--keys-to={backups / 'keys'}")

    def check(self, *options: str) -> str:
        """Return the output of `bank check`. Raise `ScriptError` if it finds an error."""
        self.wait_for_books()
        return self.run("bank", "check", *options, exit_code=_EXITS_WITHOUT_ERROR)

    def fetch_balance_minor(self, asset: str = "EUR", account: str = "") -> int:
        """Return the proven, available balance of the settlement account, or of `account`."""
        token, timeouts = self.party.token(self.name), Timeouts(answer_s=TIMEOUT_S)
        with BlockingWallet(Wallet(self.folder, token=token, timeouts=timeouts)) as wallet:
            balance = wallet.balance(account or self.settlement_account, confirmed=True)
        return int(balance.minor.get(asset, 0))


def _to_file_name(name: str) -> str:
    return name.lower().replace(" ", "-")
