"""A running sandbox, its customers' clients, and the inputs that several interfaces use."""

import json
from contextlib import ExitStack
from datetime import UTC, datetime
from functools import cached_property
from http import HTTPStatus
from itertools import count, islice
from pathlib import Path
from random import Random
from secrets import token_hex
from typing import Any, Final

from benches.bank_age.browser import Browser
from benches.bank_age.population import AGED, build_person, write_customers
from benches.interfaces.stopwatch import Stopwatch
from benches.sandbox_runs import write_payment_file
from localnet.errors import ScriptError
from localnet.network import run_tallystick
from localnet.waiting import wait_until
from tallystick import BlockingWallet, LocalSigner, Settled, receipt_to_bytes
from tallystick.deploy.sandbox.layout import Sandbox, SandboxBank

AMOUNT: Final = "0.01"
PAID_ASSET: Final = "USD"
HISTORY_ASSET: Final = "EUR"
"""Only `fill_history` pays in this asset, so Alice's history in it has a known length."""
BODY_BYTES_MAX: Final = 100_000_000


class Site:
    """Alice of bank-a pays Bob of bank-b."""

    def __init__(self, sandbox: Sandbox, resources: ExitStack) -> None:
        self.sandbox, self.resources = sandbox, resources
        self.bank, self.folder = sandbox.own, sandbox.own.folder
        self.stopwatch = Stopwatch()
        self.year = str(datetime.now(UTC).year)
        self.payer = sandbox.own.locate_wallet_file("alice", "account").read_text()
        self.payee = sandbox.other.locate_wallet_file("bob", "account").read_text()
        self.alice = self._connect(sandbox.own, "alice", self.payer)
        self.listed_names: dict[str, str] = {}
        """The entries of the sanctions lists that the cases have written, by id."""
        self._customer_numbers = count(Random().randrange(10**9))

    def run(self, *arguments: str) -> Any:
        """Run a command that must succeed in the bank's folder, and return its JSON output."""
        return json.loads(run_tallystick(self.folder, *arguments, "--json").stdout)

    def sign_in(self, login: str) -> Browser:
        token = self.bank.locate_token(login).read_text()
        return Browser(self.bank.books_url, self.bank.certificate, token, BODY_BYTES_MAX)

    def fill_history(self, size: int) -> None:
        """Pay until Alice's history has at least `size` entries."""

        def count_missing() -> int:
            return size - len(self.alice.history(limit=size, asset=HISTORY_ASSET))

        if missing := count_missing():
            file = write_payment_file(self.folder, self.payee, missing, HISTORY_ASSET)
            self.run("pay", f"--file={file}", f"--batch={file.stem}", "--as=alice")
            wait_until(lambda: not count_missing(), "the books service lacks payments")

    @cached_property
    def receipt_file(self) -> Path:
        file = self.folder / "receipt.json"
        file.write_bytes(receipt_to_bytes(self.pay().receipt))
        return file

    def pay(self) -> Settled:
        outcome = self.alice.pay(self.payee, AMOUNT, PAID_ASSET)
        if not isinstance(outcome, Settled):
            raise ScriptError(f"a payment did not settle: {outcome}")
        return outcome

    def create_requests(self, size: int) -> list[str]:
        """Return new payment requests of bank-b."""
        return [
            str(self._other_bank.request(AMOUNT, PAID_ASSET, token_hex(8))) for _ in range(size)
        ]

    def write_customers(self, size: int) -> tuple[Path, list[str]]:
        """Return a file of new customers, and their IBANs."""
        numbers = list(islice(self._customer_numbers, size))
        file = self.folder / "customers.csv"
        write_customers(file, range(numbers[0], numbers[-1] + 1), self.settlement_account)
        return file, [build_person(AGED, number).iban for number in numbers]

    def import_customers(self, size: int) -> list[str]:
        file, ibans = self.write_customers(size)
        self.run("payees", "import", str(file), "--as=payees")
        return ibans

    @cached_property
    def settlement_account(self) -> str:
        return self._connect(self.bank, self.bank.name).account.hex()

    @cached_property
    def _other_bank(self) -> BlockingWallet:
        return self._connect(self.sandbox.other, self.sandbox.other.name)

    def _connect(self, bank: SandboxBank, login: str, account: str | None = None) -> BlockingWallet:
        token = bank.locate_token(login).read_text()
        wallet = BlockingWallet.connect(bank.folder, load_signer(bank, login), account, token)
        return self.resources.enter_context(wallet)


def load_signer(bank: SandboxBank, login: str) -> LocalSigner:
    password = bank.locate_wallet_file(login, "password").read_text()
    return LocalSigner.from_keystore(bank.locate_wallet_file(login, "keystore.json"), password)


def fetch(browser: Browser, path: str, fields: dict[str, object] | None = None) -> bytes:
    """Return the body of a successful response."""
    status, body = browser.open(path, fields)
    if status >= HTTPStatus.MULTIPLE_CHOICES:
        raise ScriptError(f"{path} returned HTTP {status}: {body[:500]!r}")
    return body
