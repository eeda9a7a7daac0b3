"""Performs a rolling upgrade from the previous release to the current code while banks keep paying.

Processes are slow to start, so one network per engine covers the whole scenario. Observers,
snapshots, backups and catch-up work across releases in both directions, under any leader. No
accepted payment is lost, and customers never wait longer than a node restart.
"""

import re
import signal
import time
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import cycle
from pathlib import Path

import pytest

from localnet.load import Load
from localnet.network import OBSERVER, ScriptError, wait_until
from localnet.releases import AUDITOR, TODAY, MixedNetwork, earlier_release, run

FIRST, LAST = ("bank-a", "bank-b"), ("bank-c", "bank-d")
"""The validators, in upgrade order."""
HALTED = 70
"""The exit code of a node that has halted and needs an operator."""
READY_S = 180
"""Six processes start simultaneously, possibly on a busy machine."""


@pytest.fixture(scope="module")
def earlier(tmp_path_factory: pytest.TempPathFactory) -> str:
    """The Python interpreter that has the previous release installed."""
    try:
        return earlier_release(tmp_path_factory.mktemp("releases"))
    except ScriptError as trouble:
        pytest.skip(str(trouble))


@pytest.fixture(params=["pbft", "raft"])
def network(request: pytest.FixtureRequest, earlier: str, tmp_path: Path) -> Iterator[MixedNetwork]:
    """A network on the previous release, with the regulator's observer not yet started."""
    made = MixedNetwork.found(tmp_path / "network", earlier, request.param)
    names = [*made.members, AUDITOR]
    try:
        for name in names:
            made.start(name)
        for name in names:
            made.wait_ready(name, READY_S)
        yield made
    finally:
        made.stop()


@dataclass
class Story:
    """The steps of the upgrade scenario, each with its assertions."""

    network: MixedNetwork
    earlier: str
    load: Load
    paid: int = 0

    def goes_over(self, name: str, python: str = TODAY) -> None:
        """Restart a validator on another release, and assert that no client waited longer than its
        downtime.
        """
        began = time.monotonic()
        away_s = self.network.replace(name, python, READY_S)
        assert self.load.longest_gap_s(began) <= away_s
        assert self.load.confirm_settled() > 0

    def comes_back(self, members: tuple[str, ...]) -> None:
        """Make one of `members` the leader, kill it, and check that it catches up after a
        restart.
        """
        leader = self.let_lead(members)
        self.network.kill(leader)
        self.settles()
        self.network.start(leader)
        self.network.wait_ready(leader, READY_S)

    def let_lead(self, members: tuple[str, ...]) -> str:
        """Transfer leadership until one of `members` leads, and return its name.

        Each transfer uses the CLI of the leader's own release. Raft transfers to the named
        validator; PBFT only to the next one in order.
        """
        network, until = self.network, time.monotonic() + 2 * READY_S
        wanted = cycle([*(("--to", str(network.entry(name)["node"])) for name in members), ()])
        while (leader := network.leader()) not in members:
            assert time.monotonic() < until, f"{leader} leads, none of {members}"
            config = str(network.folder_of(leader) / "node.toml")
            token = str(network.folder / "tokens" / "operator.jwt")
            words = ("node", "hand-over", "--config", config, "--token", token, *next(wanted))
            run(network.python_of[leader], *words, exits=(0, 1))
        return leader

    def joins(self, observer: str, python: str) -> None:
        """Join an observer that has no ledger from the validators' snapshot."""
        self.network.python_of[observer] = python
        log = self.network.start(observer, "--join").log
        self.network.wait_ready(observer, READY_S)
        assert re.search(rf"(?m)^{observer} joined at height [1-9]", log.read_text())

    def empties(self, observer: str) -> None:
        """Stop the observer and move its ledger aside."""
        assert self.network.signal(observer, signal.SIGTERM, READY_S) == 0
        data = self.network.folder_of(observer) / "data"
        data.rename(data.with_name(f"data-{time.monotonic_ns()}"))

    def restores(self, observer: str, member: str, python: str) -> None:
        """Back up a running validator with its own release, and restore the backup with the release
        of `python`.
        """
        network, to = self.network, f"backup-of-{member}"
        folder = network.folder_of(member)
        token = ("--token", "tokens/operator.jwt")
        backup = ("ledger", "backup", "--config", str(folder / "node.toml"), "--to", to, *token)
        made = network.say(network.python_of[member], *backup)
        config = str(network.folder_of(observer) / "node.toml")
        key = f"file:{folder}/keys/storage.key"
        restored = network.say(
            python, "ledger", "restore", to, "--config", config, "--key", key, "--level", "execute"
        )
        assert restored["state_root"] == made["state_root"]

    def raises_the_level(self, left_behind: str) -> None:
        """Upgrade the protocol after a validator has signed its readiness and then downgraded.

        That validator stops safely at the upgrade, as does an observer on the previous release.
        Both resume on the current release.
        """
        network, level, governor = self.network, ("network", "level"), ("--as", "central-bank")
        network.say(TODAY, *level, "ready", "2", *governor, "--out", "ready.json")
        self.goes_over(left_behind, self.earlier)
        raised = network.say(TODAY, *level, "raise", "2", *governor, "--ready", "ready.json")
        assert raised["outcome"] == "settled"
        assert network.running.pop(left_behind).process.wait(READY_S) == HALTED
        self.pays(TODAY, "bank-c", "bank-a")
        assert (
            network.signal(AUDITOR, signal.SIGTERM, READY_S) == HALTED
        )  # it serves queries until it is stopped
        stopped = (left_behind, AUDITOR)
        for name in stopped:
            network.python_of[name] = TODAY
            network.start(name)
        for name in stopped:
            network.wait_ready(name, READY_S)
        wait_until(  # a ready node may still lack the last few blocks
            lambda: {network.status(name)["level"] for name in network.running} == {2},
            "not every node has come to level 2",
            READY_S,
        )

    def cannot_go_back(self, observer: str) -> None:
        """Assert that the previous release refuses a ledger that is past the protocol upgrade."""
        assert self.network.signal(observer, signal.SIGTERM, READY_S) == 0
        self.network.python_of[observer] = self.earlier
        self.network.start(observer)
        assert self.network.running.pop(observer).process.wait(READY_S) != 0

    def pays(self, python: str, payer: str, payee: str) -> str:
        """Make one payment with that release's wallet and return its id."""
        self.paid += 1
        name = f"paid-{self.paid}"
        pay = ("pay", self.account(payee), "1.25", "USD", "--as", payer, "--id", name)
        assert self.network.say(python, *pay)["outcome"] == "settled"
        return name

    def settles(self) -> None:
        """Pay with each release's wallet, and verify the receipt with the other release."""
        for payer, payee, python, other in (
            ("bank-a", "bank-c", self.earlier, TODAY),
            ("bank-c", "bank-a", TODAY, self.earlier),
        ):
            name = self.pays(python, payer, payee)
            file = f"{name}.json"
            shown = ("receipt", "show", self.account(payer), name, "--as", payer, "--out", file)
            run(python, *shown, cwd=self.network.folder)
            run(other, "receipt", "verify", file, cwd=self.network.folder)

    def fund(self) -> None:
        for python, bank in ((self.earlier, "bank-a"), (TODAY, "bank-c")):
            issue = ("issue", self.account(bank), "100.00", "USD", "--as", "central-bank")
            assert self.network.say(python, *issue)["outcome"] == "settled"

    def account(self, name: str) -> str:
        known = self.network.document["participants"]
        return next(str(each["root_account"]) for each in known if each["name"] == name)


@pytest.mark.timeout(1_800)
def test_a_network_goes_over_to_todays_release_while_it_settles(
    network: MixedNetwork, earlier: str
) -> None:
    with Load(network) as load:
        story = Story(network, earlier, load)
        story.fund()
        story.joins(OBSERVER, TODAY)  # from validators on the previous release
        for name in FIRST:
            story.goes_over(name)
        for members in (
            FIRST,
            LAST,
        ):  # two validators per release, so every quorum includes both
            story.comes_back(members)
        story.empties(AUDITOR)
        story.restores(AUDITOR, FIRST[0], earlier)
        network.start(AUDITOR)
        for name in LAST:
            story.goes_over(name)
        story.empties(AUDITOR)
        story.joins(AUDITOR, earlier)  # from validators on the current release
        story.settles()
        story.raises_the_level(LAST[1])
        story.cannot_go_back(AUDITOR)
    network.wait_same_state(network.running, READY_S)
