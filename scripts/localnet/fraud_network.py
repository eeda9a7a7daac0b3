"""A local network with the fraud service, for the fraud demo, the fraud benchmark and their
tests.
"""

from dataclasses import dataclass
from typing import Any, Final

from localnet.network import (
    BOOKS,
    ChildProcess,
    LocalNetwork,
    find_free_ports,
    http_get,
    tallystick_command,
)
from localnet.waiting import TIMEOUT_S, wait_until

FRAUD: Final = "fraud"


@dataclass(slots=True)
class ScoredNetwork(LocalNetwork):
    """A local network that also runs the fraud service. fraud.toml is in the network's directory,
    where the CLI looks for it.
    """

    port: int = 0

    def ask_for_scores(self) -> None:
        """Configure every validator to request scores from the fraud service, and to wait only
        briefly if it is down. Call this before the first start.
        """
        self.port = find_free_ports(1, int(self.entry(BOOKS)["url"].rpartition(":")[2]) + 1)
        settings = f'score_service = "{self.entry(FRAUD)["url"]}"\nassessment_outage_wait_s = 2\n'
        for name in self.members:
            config = self.node_folder(name) / "node.toml"
            config.write_text(settings + config.read_text())

    def wait_until_scored(self, timeout_s: float = 2 * TIMEOUT_S) -> None:
        """Wait until the fraud service has scored every payment ordered so far."""
        height = self.status(self.members[0], timeout_s)["height"]
        timeout_message = f"the fraud service did not reach block {height}"
        wait_until(
            lambda: self.fetch_metrics(FRAUD)["tallystick_fraud_height"] >= height,
            timeout_message,
            timeout_s,
        )

    def entry(self, name: str) -> dict[str, Any]:
        if name == FRAUD:
            return {"name": FRAUD, "url": f"http://127.0.0.1:{self.port}"}
        return LocalNetwork.entry(self, name)

    def start(self, name: str, *options: str) -> ChildProcess:
        if name != FRAUD:
            return LocalNetwork.start(self, name, *options)
        command = tallystick_command(
            "fraud", "run", "--config", str(self.folder / "fraud.toml"), *options
        )
        return self.launch(name, command, self.folder / "fraud.log")

    def get(self, name: str, path: str, timeout_s: float = TIMEOUT_S) -> tuple[int, bytes]:
        if name != FRAUD:
            return LocalNetwork.get(self, name, path, timeout_s)
        return http_get(self.port, path, timeout_s)
