"""The production network for the operations test: its parties' roles, and continuous payments."""

import json
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from itertools import permutations
from pathlib import Path

import pytest

from localnet.consortium import Consortium, Party
from localnet.hub_messages import Order
from localnet.payment_hub import Status
from localnet.production import BANK_A, BANK_B, OPERATORS, ProductionNetwork
from localnet.production_bank import ProductionBank
from localnet.root_key_safe import RootKeySafe
from tests.e2e.deployment.party_machines import find_unavailable_reason
from tests.fork_server import PRIVATE_FOLDERS

VALIDITY_S = 60
"""With this validity of transactions, a block is pruned after two minutes."""
PAYMENT_INTERVAL_S = 2.0
LATE_BANK, LATE_OPERATOR = "bank-d", "north"
PARTIES = (*OPERATORS, LATE_OPERATOR, BANK_A, BANK_B, "bank-c", LATE_BANK)
SETTINGS = ("*.toml", "*/*.toml", "network.json", "operators.json", "tokens/*", "node/peers/*")


@dataclass
class OperatedNetwork:
    """Banks run the validators of the ordinary form, and operators those of the confidential."""

    production: ProductionNetwork
    safes: dict[str, RootKeySafe] = field(default_factory=dict)
    paying_banks: list[ProductionBank] = field(default_factory=list)
    """The banks between which payments flow."""
    hides_folders: bool = False
    lock: threading.Lock = field(default_factory=threading.Lock)
    """Held while a payment is sent in the background."""

    @property
    def consortium(self) -> Consortium:
        return self.production.consortium

    @property
    def is_confidential(self) -> bool:
        return self.production.is_confidential

    @property
    def changing_validator(self) -> Party:
        """The party whose node moves, and is then lost."""
        return self.consortium.parties["south" if self.is_confidential else BANK_B]

    @property
    def leaving_validator(self) -> Party:
        return self.consortium.parties["west" if self.is_confidential else "bank-c"]

    @property
    def joining_name(self) -> str:
        """The party that joins with a vote key in an HSM."""
        return LATE_OPERATOR if self.is_confidential else LATE_BANK

    def create_root_keys(self, name: str, count: int) -> None:
        folder = self.consortium.folder
        self.safes[name] = RootKeySafe(folder / "ceremony" / name, folder / "offline" / name)
        self.consortium.root_keys[name] = self.safes[name].create_keys(count)

    def read_settings(self) -> dict[Path, bytes]:
        """Return every party's settings, network files, tokens and peer certificates."""
        return {
            path.relative_to(self.consortium.folder): path.read_bytes()
            for party in self.consortium.parties.values()
            for pattern in SETTINGS
            for path in party.folder.glob(pattern)
        }

    @contextmanager
    def acting(self, *parties: Party) -> Iterator[None]:
        """Require that payments settle after the block, and only these parties' settings change."""
        before = self.read_settings()
        yield
        self.check_payments()
        assert self.list_changed_parties(before) <= {party.name for party in parties}

    def list_changed_parties(self, settings: dict[Path, bytes]) -> set[str]:
        return {path.parts[0] for path, _ in settings.items() ^ self.read_settings().items()}

    def check_payments(self) -> None:
        """Pay in every direction, and wait until each payment has settled and been delivered."""
        pairs = list(permutations(self.paying_banks, 2))
        orders = [send_payment(payer, payee) for payer, payee in pairs]
        for (payer, payee), order in zip(pairs, orders, strict=True):
            assert payer.hub.wait_for_status(order) == Status("ACSC")
            payee.hub.wait_for_incoming(order)

    def pay_continuously(self, stop: threading.Event) -> None:
        count = 0
        while not stop.wait(PAYMENT_INTERVAL_S):
            with self.lock:
                if pairs := list(permutations(self.paying_banks, 2)):
                    send_payment(*pairs[(count := count + 1) % len(pairs)])


def send_payment(payer: ProductionBank, payee: ProductionBank) -> Order:
    """Send a payment whose amount differs from those of the payer's other payments."""
    amount = f"{len(payer.hub.orders) + 1}.{ord(payer.name[-1]) % 100:02}"
    return payer.hub.send(payer.hub.new_customer(), payee.hub.new_customer(), amount)


@contextmanager
def operate_network(folder: Path, form: str, may_install: bool) -> Iterator[OperatedNetwork]:
    """Found the network, and keep payments flowing. Commands must be started by the fork server."""
    production = ProductionNetwork(
        Consortium(folder), form == "confidential", validity_s=VALIDITY_S, may_install=may_install
    )
    network = OperatedNetwork(production, hides_folders=find_unavailable_reason() is None)
    with ExitStack() as stack:
        if network.hides_folders:
            patch = stack.enter_context(pytest.MonkeyPatch.context())
            patch.setenv(PRIVATE_FOLDERS, json.dumps(_create_private_folders(folder)))
        stack.callback(production.stop)
        if network.is_confidential:
            network.create_root_keys("south", 1)
        production.found()
        for name, safe in network.safes.items():
            safe.take_offline(production.consortium.parties[name])
        production.start_banks()
        network.safes |= {bank.name: bank.safe for bank in production.banks}
        network.paying_banks = list(production.banks)
        stop = threading.Event()
        thread = threading.Thread(target=network.pay_continuously, args=(stop,))
        thread.start()
        stack.callback(thread.join)
        stack.callback(stop.set)
        yield network


def _create_private_folders(folder: Path) -> list[list[str]]:
    """Return the folders of each party. The offline keys and the staff count as further parties."""
    owners = [[folder / "offline"], [folder / "staff"]]
    for name in PARTIES:
        hsm = "hsm" if name == BANK_B else f"{name}-hsm"
        owners.append(
            [folder / path for path in (name, hsm, f"backups/{name}", f"ceremony/{name}")]
        )
    for home, *_ in owners:
        home.mkdir(mode=0o700)  # a folder that is created later would be visible
    return [list(map(str, folders)) for folders in owners]
