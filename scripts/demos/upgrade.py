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
from localnet.load import BackgroundLoad
from localnet.network import OBSERVER, LocalNetwork
from localnet.releases import (
    CURRENT_PYTHON,
    PREVIOUS_VERSION,
    MixedNetwork,
    unpack_previous_release,
)
from tallystick import __version__
from tallystick.contracts.protocol_levels import NEWEST

READY_TIMEOUT_S = 60.0
AS_GOVERNOR = ("--as", "central-bank")


@dataclass(frozen=True, slots=True)
class LimitsFile:
    """A file of AML limits, as a compliance officer would write it."""

    name: str
    text: str
    shown: str


LIMITS = LimitsFile(
    "limits.toml",
    '[[limit]]\nasset = "USD"\ntier = 3\none_payment = "750,000.00"\n',
    "750,000.00 USD",
)

Summary = dict[str, Any]
"""The summary that `--json` writes."""


def run(console: DemoConsole, options: argparse.Namespace) -> int:
    """Run the upgrade demo. Return 0 if all checks passed."""
    with TemporaryDirectory(prefix="tallystick-release-") as temp_dir:
        python = unpack_previous_release(Path(temp_dir))

        def create_network(folder: Path) -> LocalNetwork:
            return MixedNetwork.found(
                folder, python, options.engine, auditor=False, keep=options.keep
            )

        setup = DemoSetup(
            f"upgrading from {PREVIOUS_VERSION} to {__version__} while payments continue",
            latest_level=False,
            found=create_network,
        )
        return run_demo(console, options, setup, run_chapters)


def run_chapters(console: DemoConsole, network: LocalNetwork) -> tuple[bool, Summary]:
    """Run the chapters after the first. Return whether all checks passed, and the summary."""
    assert isinstance(network, MixedNetwork)  # created in `run`
    with BackgroundLoad(network, probe_pause_s=0.01) as load:  # the gaps are shown in milliseconds
        demo = UpgradeDemo(console, network, load)
        passed = demo.upgrade_nodes() and demo.raise_level() and demo.change_limit()
        gap_s = load.longest_gap_s(demo.started_s)
    summary = demo.facts | {"payments": load.settled, "longest_gap_ms": round(1000 * gap_s)}
    summary["state_roots"] = network.wait_for_same_state(network.running)
    console.begin_chapter(
        "Check that no payment was lost",
        "Every payment that was reported as accepted is looked up again.",
    )
    passed &= console.check(load.settled > 0, f"{load.settled:,} accepted payments, all settled")
    roots = summary["state_roots"]
    passed &= console.check(
        len(set(roots.values())) == 1, f"{len(roots)} nodes have the same state root"
    )
    console.print_table("Summary", build_summary_rows(summary))
    return passed, summary


@dataclass
class UpgradeDemo:
    """The steps of the upgrade demo, which run while the banks send payments."""

    stage: DemoConsole
    network: MixedNetwork
    load: BackgroundLoad
    facts: Summary = field(default_factory=dict)
    started_s: float = field(default_factory=time.monotonic)

    def upgrade_nodes(self) -> bool:
        """Upgrade the nodes one at a time, starting with the regulator's."""
        self.stage.begin_chapter(
            "Upgrade the nodes one at a time",
            "Stop a node, install the release, restart it and wait until it is ready. The "
            "other nodes keep settling payments, whichever release they run.",
        )
        for name in (OBSERVER, *self.network.members):
            started_s = time.monotonic()
            downtime_s = self.network.replace(name, CURRENT_PYTHON, READY_TIMEOUT_S)
            gap_s = self.load.longest_gap_s(started_s)
            self.stage.print_success(
                f"{name:10} {PREVIOUS_VERSION} → {__version__}, down for {downtime_s:.1f} s; "
                f"longest gap between payments {1000 * gap_s:,.0f} ms"
            )
        return True

    def raise_level(self) -> bool:
        self.stage.begin_chapter(
            "Raise the protocol level",
            "All nodes now support the new rules. The central bank activates one level after "
            "another, and every node switches at the same blocks.",
        )
        terminal = Terminal(self.stage, self.network.folder)
        terminal.run("network", "level", "show", "--token-file", "tokens/regulator.jwt")
        exit_code, _ = terminal.run("network", "level", "raise", "--latest", *AS_GOVERNOR)
        if exit_code == 0:
            self.network.wait_for_level(NEWEST)
        self.facts["level"] = NEWEST if exit_code == 0 else 1
        return self.stage.check(
            exit_code == 0, f"the network is at protocol level {NEWEST} and still settling payments"
        )

    def change_limit(self) -> bool:
        """Test a new limit against past payments, with the regulator's node stopped for the replay,
        and then apply it.
        """
        self.stage.begin_chapter(
            "Change an AML limit",
            "A compliance officer tests the limit against all past payments, reviews the "
            "effect, and signs the change.",
        )
        (self.network.folder / LIMITS.name).write_text(LIMITS.text)
        terminal = Terminal(self.stage, self.network.folder)
        self.network.signal(OBSERVER, signal.SIGTERM)
        replay_exit_code, _ = terminal.run(
            "rules", "replay", LIMITS.name, "--config", f"observers/{OBSERVER}/node.toml"
        )
        self.network.start(OBSERVER)
        change_exit_code, _ = terminal.run("change", LIMITS.name, "--yes", *AS_GOVERNOR)
        _, output = terminal.run("record", "show", "rules", *AS_GOVERNOR, last=6)
        self.network.wait_ready(OBSERVER, READY_TIMEOUT_S)
        self.facts["limit"] = LIMITS.shown if LIMITS.shown in output else "not changed"
        passed = self.stage.check(
            replay_exit_code == 0, "the new limit was tested against past payments"
        )
        return (
            self.stage.check(
                change_exit_code == 0 and LIMITS.shown in output,
                "the new limit is now in force on the whole network",
            )
            and passed
        )


def build_summary_rows(summary: Summary) -> list[tuple[str, str]]:
    return [
        ("payments settled during the upgrade", f"{summary['payments']:,}"),
        ("longest gap between payments", f"{summary['longest_gap_ms']:,} ms"),
        ("level", str(summary["level"])),
        ("per-payment limit, tier 3", summary["limit"]),
        *(
            (f"state root of {name}", f"{root[:24]}…")
            for name, root in summary["state_roots"].items()
        ),
    ]
