"""Performs a rolling upgrade from the previous release to the current code while banks keep paying.

Processes are slow to start, so one network per engine covers the whole scenario. Observers,
snapshots, backups and catch-up work across releases in both directions, under any leader. No
accepted payment is lost, and payments settle while each validator is down.
"""

import re
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import cycle
from pathlib import Path

import pytest

from localnet.errors import ScriptError
from localnet.load import BackgroundLoad
from localnet.network import OBSERVER
from localnet.releases import (
    AUDITOR,
    CURRENT_PYTHON,
    MixedNetwork,
    run_release_command,
    unpack_previous_release,
)
from localnet.waiting import TIMEOUT_S, wait_until
from tallystick.wallet.argument_checks import new_id
from tests.selection import mark_long_after

FIRST_GROUP, LAST_GROUP = ("bank-a", "bank-b"), ("bank-c", "bank-d")
"""The validators, in upgrade order."""
STARTED_MESSAGE = " runs; clients at "
"""A node prints this once it handles signals. The previous release can be ready before that."""


@pytest.fixture(scope="module")
def earlier_python(tmp_path_factory: pytest.TempPathFactory) -> str:
    """The Python interpreter that has the previous release installed."""
    try:
        return unpack_previous_release(tmp_path_factory.mktemp("releases"))
    except ScriptError as error:
        pytest.skip(str(error))


@pytest.fixture(params=mark_long_after(["pbft", "raft"], 1))
def network(
    request: pytest.FixtureRequest, earlier_python: str, tmp_path: Path
) -> Iterator[MixedNetwork]:
    """A network on the previous release and its latest level. The regulator's observer has not
    started yet.
    """
    mixed = MixedNetwork.found(tmp_path / "network", earlier_python, request.param)
    names = [*mixed.members, AUDITOR]
    try:
        for name in names:
            mixed.start(name)
        for name in names:
            mixed.wait_ready(name)
        mixed.say(earlier_python, "network", "level", "raise", "--latest", "--as", "central-bank")
        yield mixed
    finally:
        mixed.stop()


@dataclass
class UpgradeScenario:
    """The steps of the upgrade scenario, each with its assertions."""

    network: MixedNetwork
    earlier: str
    load: BackgroundLoad
    paid: int = 0

    def switch_release(self, name: str, python: str = CURRENT_PYTHON) -> None:
        """Restart a validator on another release, and assert that payments settle without it."""
        network, load = self.network, self.load
        assert network.signal(name, signal.SIGTERM, TIMEOUT_S) == 0
        stopped_s = time.monotonic()
        wait_until(lambda: load.has_settled_since(stopped_s), f"nothing settles without {name}")
        network.python_by_node[name] = python
        network.start(name)
        network.wait_ready(name)
        wait_until(load.confirm_settled, "no payment was accepted")

    @contextmanager
    def restart_in_background(self, name: str) -> Iterator[None]:
        """Start a stopped node. After the block, wait until it is ready and handles SIGTERM."""
        log = self.network.node_folder(name) / "node.log"
        earlier_starts = log.read_text().count(STARTED_MESSAGE)
        self.network.start(name)
        yield
        self.network.wait_ready(name)
        wait_until(
            lambda: log.read_text().count(STARTED_MESSAGE) > earlier_starts,
            f"{name} has not finished starting",
        )

    def crash_and_restart_leader(self, members: tuple[str, ...]) -> None:
        """Make one of `members` the leader, kill it, and check that it catches up after a
        restart.
        """
        leader = self.transfer_leadership(members)
        self.network.kill(leader)
        self.assert_cross_release_payments()
        self.network.start(leader)
        self.network.wait_ready(leader)

    def transfer_leadership(self, members: tuple[str, ...]) -> str:
        """Transfer leadership until one of `members` leads, and return its name.

        Each transfer uses the CLI of the leader's own release. Raft transfers to the named
        validator; PBFT only to the next one in order.
        """
        network = self.network
        target_options = cycle(
            [*(("--to", str(network.entry(name)["node"])) for name in members), ()]
        )

        def transfer_unless_leading() -> str | None:
            if (leader := network.find_leader()) in members:
                return leader
            config = str(network.node_folder(leader) / "node.toml")
            token = str(network.folder / "tokens" / "operator.jwt")
            args = (
                "node",
                "hand-over",
                "--config",
                config,
                "--token",
                token,
                *next(target_options),
            )
            run_release_command(network.python_by_node[leader], *args, allowed_statuses=(0, 1))
            return None

        return wait_until(transfer_unless_leading, f"none of {members} leads", 3 * TIMEOUT_S)

    def join_observer(self, observer: str, python: str) -> None:
        """Join an observer that has no ledger from the validators' snapshot."""
        self.network.python_by_node[observer] = python
        log = self.network.start(observer, "--join").log
        self.network.wait_ready(observer)
        assert re.search(rf"(?m)^{observer} joined at height [1-9]", log.read_text())

    def clear_observer_data(self, observer: str) -> None:
        """Stop the observer and move its ledger aside."""
        assert self.network.signal(observer, signal.SIGTERM, TIMEOUT_S) == 0
        data = self.network.node_folder(observer) / "data"
        data.rename(data.with_name(f"data-{time.monotonic_ns()}"))

    def back_up_and_restore(self, observer: str, member: str, python: str) -> None:
        """Back up a running validator with its own release, and restore the backup with the release
        of `python`.
        """
        network, backup_name = self.network, f"backup-of-{member}"
        folder = network.node_folder(member)
        token_args = ("--token", "tokens/operator.jwt")
        backup_args = (
            "ledger",
            "backup",
            "--config",
            str(folder / "node.toml"),
            "--to",
            backup_name,
            *token_args,
        )
        backed_up = network.say(network.python_by_node[member], *backup_args)
        config = str(network.node_folder(observer) / "node.toml")
        key = f"file:{folder}/keys/storage.key"
        restored = network.say(
            python,
            "ledger",
            "restore",
            backup_name,
            "--config",
            config,
            "--key",
            key,
            "--depth",
            "execute",
        )
        assert restored["state_root"] == backed_up["state_root"]

    def pay(self, python: str, payer: str, payee: str) -> str:
        """Make one payment with that release's wallet and return its id."""
        self.paid += 1
        payment_id = f"paid-{self.paid}"
        args = ("pay", self.account(payee), "1.25", "USD", "--as", payer, "--id", payment_id)
        assert self.network.say(python, *args)["outcome"] == "settled"
        return payment_id

    def assert_cross_release_payments(self) -> None:
        """Pay with each release's wallet, and verify the receipt with the other release."""
        for payer, payee, python, other_python in (
            ("bank-a", "bank-c", self.earlier, CURRENT_PYTHON),
            ("bank-c", "bank-a", CURRENT_PYTHON, self.earlier),
        ):
            payment_id = self.pay(python, payer, payee)
            file = f"{payment_id}.json"
            show_args = (
                "receipt",
                "show",
                self.account(payer),
                payment_id,
                "--as",
                payer,
                "--out",
                file,
            )
            run_release_command(python, *show_args, cwd=self.network.folder)
            run_release_command(other_python, "receipt", "verify", file, cwd=self.network.folder)

    def fund(self) -> None:
        for python, bank in ((self.earlier, "bank-a"), (CURRENT_PYTHON, "bank-c")):
            issue = ("issue", self.account(bank), "100.00", "USD", "--as", "central-bank")
            assert self.network.say(python, *issue, "--id", new_id())["outcome"] == "settled"

    def account(self, name: str) -> str:
        participants = self.network.document["participants"]
        return next(
            str(participant["root_account"])
            for participant in participants
            if participant["name"] == name
        )


@pytest.mark.allow_lag
@pytest.mark.timeout(1_800)
def test_rolling_upgrade_keeps_settling_payments(
    network: MixedNetwork, earlier_python: str
) -> None:
    with BackgroundLoad(network, probe_pause_s=1.0, pause_s=2.0) as load:
        scenario = UpgradeScenario(network, earlier_python, load)
        scenario.fund()
        scenario.join_observer(OBSERVER, CURRENT_PYTHON)  # from validators on the previous release
        for name in FIRST_GROUP:
            scenario.switch_release(name)
        for members in (
            FIRST_GROUP,
            LAST_GROUP,
        ):  # two validators per release, so every quorum includes both
            scenario.crash_and_restart_leader(members)
        scenario.clear_observer_data(AUDITOR)
        scenario.back_up_and_restore(AUDITOR, FIRST_GROUP[0], earlier_python)
        with scenario.restart_in_background(AUDITOR):
            for name in LAST_GROUP:
                scenario.switch_release(name)
        scenario.clear_observer_data(AUDITOR)
        scenario.join_observer(AUDITOR, earlier_python)  # from validators on the current release
        scenario.assert_cross_release_payments()
        scenario.switch_release(LAST_GROUP[1], earlier_python)  # a rollback
    network.wait_for_same_state(network.running)
