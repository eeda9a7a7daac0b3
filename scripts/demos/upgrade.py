"""The `upgrade` demo: four banks and a regulator upgrade a running network from an earlier release
to the current one.

The banks send payments throughout. The nodes are upgraded one at a time, and then the governor
raises the protocol level. Every payment that was reported as accepted must settle. The earlier
release is taken from git, so the demo requires a clone with full history.
"""

import signal
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from demos.network import CENTRAL_BANK, Demo
from localnet.load import BackgroundLoad
from localnet.network import OBSERVER
from localnet.releases import (
    CURRENT_PYTHON,
    PREVIOUS_VERSION,
    MixedNetwork,
    unpack_previous_release,
)
from localnet.waiting import TIMEOUT_S
from tallystick import __version__
from tallystick.contracts.protocol_levels import NEWEST

LIMITS = '[[limit]]\nasset = "USD"\ntier = 3\none_payment = "750,000.00"\n'


class UpgradeDemo(Demo):
    """The network is created and started by the earlier release."""

    headline = f"administrators upgrade from {PREVIOUS_VERSION} while payments continue"
    services = (OBSERVER,)
    network: MixedNetwork

    def create_network(self) -> MixedNetwork:
        release = self.clients.enter_context(TemporaryDirectory(prefix="tallystick-release-"))
        python = unpack_previous_release(Path(release))
        return MixedNetwork.found(self.folder, python, self.options.engine, auditor=False)

    def upgrade_new_network(self) -> None:
        """Do nothing, because the earlier release supports only level 1."""

    def run_chapters(self) -> None:
        with BackgroundLoad(self.network, probe_pause_s=0.01) as load:  # gaps are shown in ms
            started_s = time.monotonic()
            self.upgrade_nodes(load)
            self.raise_level()
            self.change_limit()
            gap_ms = round(1000 * load.longest_gap_s(started_s))
            self.console.begin_chapter(
                "Check that no payment was lost",
                "Every payment that was reported as accepted is looked up again.",
            )
        self.summary |= {"payments": load.settled, "longest_gap_ms": gap_ms}
        self.check(load.settled, f"{load.settled:,} accepted payments, all settled")
        self.console.print_line(f"The longest gap between payments was {gap_ms:,} ms.")

    def upgrade_nodes(self, load: BackgroundLoad) -> None:
        self.console.begin_chapter(
            "Upgrade the nodes one at a time",
            "Stop a node, install the release, restart it and wait until it is ready. The "
            "other nodes keep settling payments, whichever release they run.",
        )
        for name in (OBSERVER, *self.network.members):
            started_s = time.monotonic()
            downtime_s = self.network.replace(name, CURRENT_PYTHON, TIMEOUT_S)
            self.console.print_success(
                f"{name:10} {PREVIOUS_VERSION} → {__version__}, down for {downtime_s:.1f} s; "
                f"longest gap between payments {1000 * load.longest_gap_s(started_s):,.0f} ms"
            )

    def raise_level(self) -> None:
        self.console.begin_chapter(
            "Raise the protocol level",
            "All nodes now support the new rules. The central bank activates one level after "
            "another, and every node switches at the same blocks.",
        )
        self.terminal.run("network level show --token-file tokens/regulator.jwt")
        self.terminal.run(f"network level raise --latest --as {CENTRAL_BANK}")
        self.network.wait_for_level(NEWEST)
        self.summary["level"] = NEWEST
        self.console.print_success(f"every validator is at protocol level {NEWEST}")

    def change_limit(self) -> None:
        self.console.begin_chapter(
            "Change an AML limit",
            "A compliance officer tests the limit against all past payments on the regulator's "
            "stopped node, reviews the effect, and signs the change.",
        )
        self.terminal.write_file("limits.toml", LIMITS)
        self.network.signal(OBSERVER, signal.SIGTERM)
        self.terminal.run(f"rules replay limits.toml --config observers/{OBSERVER}/node.toml")
        self.network.start(OBSERVER)
        self.terminal.run(f"change limits.toml --yes --as {CENTRAL_BANK}")
        output = self.terminal.run(f"record show rules --as {CENTRAL_BANK}", last=6)
        self.summary["limit"] = limit = "750,000.00 USD"
        self.check(limit in output, "the new limit is now in force on the whole network", output)
        self.network.wait_ready(OBSERVER)
