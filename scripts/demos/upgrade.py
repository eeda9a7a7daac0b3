"""The `upgrade` demo: four banks and a regulator upgrade a running network from the previous
release to the current one.

The banks send payments throughout. The nodes are upgraded one at a time, and then the governor
raises the protocol level. Every payment that was reported as accepted must settle, and the demo
prints the longest gap between settled payments. The previous release is taken from git, so the demo
requires a clone with full history.
"""

import argparse
import signal
import time
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from demos.display import DemoConsole
from demos.network import DemoSetup, Terminal, run_demo
from localnet.load import Load
from localnet.network import OBSERVER, LocalNetwork
from localnet.releases import EARLIER_VERSION, TODAY, MixedNetwork, earlier_release
from tallystick import __version__
from tallystick.contracts.protocol_levels import NEWEST

READY_S = 60.0
AS_GOVERNOR = ("--as", "central-bank")


@dataclass(frozen=True, slots=True)
class Limits:
    """A file of AML limits, as a compliance officer would write it."""

    name: str
    text: str
    shown: str


LIMITS = Limits(
    "limits.toml",
    '[[limit]]\nasset = "USD"\ntier = 3\none_payment = "750,000.00"\n',
    "750,000.00 USD",
)

Facts = dict[str, Any]
"""The summary that `--json` writes."""


def play(stage: DemoConsole, options: argparse.Namespace) -> int:
    """Run the upgrade demo. Return 0 if all checks passed."""
    with TemporaryDirectory(prefix="tallystick-release-") as place:
        python = earlier_release(Path(place))

        def found(folder: Path) -> LocalNetwork:
            return MixedNetwork.found(
                folder, python, options.engine, auditor=False, keep=options.keep
            )

        setting = DemoSetup(
            f"upgrading from {EARLIER_VERSION} to {__version__} while payments continue",
            latest_level=False,
            found=found,
        )
        return run_demo(stage, options, setting, tell)


def tell(stage: DemoConsole, network: LocalNetwork) -> tuple[bool, Facts]:
    """Run the chapters after the first. Return whether all checks passed, and the summary."""
    assert isinstance(network, MixedNetwork)  # created in `play`
    with Load(network) as load:
        story = UpgradeDemo(stage, network, load)
        held = story.replace_nodes() and story.raise_level() and story.change_a_limit()
        gap_s = load.longest_gap_s(story.began_s)
    facts = story.facts | {"payments": load.settled, "longest_gap_ms": round(1000 * gap_s)}
    facts["state_roots"] = network.wait_same_state(network.running)
    stage.chapter(
        "Check that no payment was lost",
        "Every payment that was reported as accepted is looked up again.",
    )
    held &= stage.check(load.settled > 0, f"{load.settled:,} accepted payments, all settled")
    roots = facts["state_roots"]
    held &= stage.check(
        len(set(roots.values())) == 1, f"{len(roots)} nodes have the same state root"
    )
    stage.table("Summary", closing_rows(facts))
    return held, facts


@dataclass
class UpgradeDemo:
    """The steps of the upgrade demo, which run while the banks send payments."""

    stage: DemoConsole
    network: MixedNetwork
    load: Load
    facts: Facts = field(default_factory=dict)
    began_s: float = field(default_factory=time.monotonic)

    def replace_nodes(self) -> bool:
        """Upgrade the nodes one at a time, starting with the regulator's."""
        self.stage.chapter(
            "Upgrade the nodes one at a time",
            "Stop a node, install the release, restart it and wait until it is ready. The "
            "other nodes keep settling payments, whichever release they run.",
        )
        for name in (OBSERVER, *self.network.members):
            began = time.monotonic()
            away_s = self.network.replace(name, TODAY, READY_S)
            gap_s = self.load.longest_gap_s(began)
            self.stage.good(
                f"{name:10} {EARLIER_VERSION} → {__version__}, down for {away_s:.1f} s; "
                f"longest gap between payments {1000 * gap_s:,.0f} ms"
            )
        return True

    def raise_level(self) -> bool:
        self.stage.chapter(
            "Raise the protocol level",
            "All nodes now support the new rules. The central bank activates one level after "
            "another, and every node switches at the same blocks.",
        )
        terminal = Terminal(self.stage, self.network.folder)
        terminal.run("network", "level", "show", "--token-file", "tokens/regulator.jwt")
        code, _ = terminal.run("network", "level", "raise", "--latest", *AS_GOVERNOR)
        if code == 0:
            self.network.wait_level(NEWEST)
        self.facts["level"] = NEWEST if code == 0 else 1
        return self.stage.check(
            code == 0, f"the network is at protocol level {NEWEST} and still settling payments"
        )

    def change_a_limit(self) -> bool:
        """Test a new limit against past payments, with the regulator's node stopped for the replay,
        and then apply it.
        """
        self.stage.chapter(
            "Change an AML limit",
            "A compliance officer tests the limit against all past payments, reviews the "
            "effect, and signs the change.",
        )
        (self.network.folder / LIMITS.name).write_text(LIMITS.text)
        terminal = Terminal(self.stage, self.network.folder)
        self.network.signal(OBSERVER, signal.SIGTERM)
        tried, _ = terminal.run(
            "rules", "replay", LIMITS.name, "--config", f"observers/{OBSERVER}/node.toml"
        )
        self.network.start(OBSERVER)
        changed, _ = terminal.run("change", LIMITS.name, "--yes", *AS_GOVERNOR)
        _, said = terminal.run("record", "show", "rules", *AS_GOVERNOR, last=6)
        self.network.wait_ready(OBSERVER, READY_S)
        self.facts["limit"] = LIMITS.shown if LIMITS.shown in said else "not changed"
        held = self.stage.check(tried == 0, "the new limit was tested against past payments")
        return self.stage.check(changed == 0 and LIMITS.shown in said, "the new limit is now in force on the whole network") and held  # fmt: skip


def closing_rows(facts: Facts) -> list[tuple[str, str]]:
    return [
        ("payments settled during the upgrade", f"{facts['payments']:,}"),
        ("longest gap between payments", f"{facts['longest_gap_ms']:,} ms"),
        ("level", str(facts["level"])),
        ("per-payment limit, tier 3", facts["limit"]),
        *(
            (f"state root of {name}", f"{root[:24]}…")
            for name, root in facts["state_roots"].items()
        ),
    ]
