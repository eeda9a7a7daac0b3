"""The `audit` demo: a regulator exports a generated month, queries and verifies the export, and
re-executes the month on Ray. No node runs.
"""

import json
import shutil
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from importlib.util import find_spec
from pathlib import Path

from demos.network import Demo
from demos.terminal import FAILURE
from localnet.certified_month import generate_month
from localnet.errors import ScriptError
from localnet.network import OBSERVER
from localnet.ray_cluster import ray_cluster, replay_killing_a_worker
from tallystick.contracts.protocol_levels import NEWEST

EXAMPLES = Path(__file__).parents[2] / "examples" / "audit"
CONFIG = f"observers/{OBSERVER}/node.toml"
QUESTIONS = {
    2: "{}",
    4: "SELECT * FROM ({}) QUALIFY largest_negative_minor = "
    "max(largest_negative_minor) OVER (PARTITION BY bank) ORDER BY bank",
    7: "{}",
}
"""The guide's questions by number, each with the query that shortens its answer."""
EDITED_ROW = 3


class AuditDemo(Demo):
    """The history is certified as under PBFT, whichever engine is selected."""

    headline = "auditors export a month to Parquet, query, verify and replay it"

    def start_network(self) -> None:
        if find_spec("ray") is None:
            raise ScriptError("this demo needs Ray: run ./scripts/setup --all")
        self.console.begin_chapter(
            "Generate a month", "Every payment is signed, and every block is certified."
        )
        people, days = (40, 10) if self.options.quick else (300, 30)
        count = generate_month(self.folder, people, days, interbank=True).payments
        self.summary["payments"] = count
        self.console.print_line(
            f"{count:,} customer payments in {days} days, at protocol levels 1 to {NEWEST}"
        )

    def run_chapters(self) -> None:
        # The history's last block can be from yesterday, which is then not closed.
        through = f"--through {datetime.now(UTC).date() - timedelta(days=2)}"
        self.console.begin_chapter("Export", "Each closed day becomes a folder of Parquet files.")
        self.terminal.run(f"audit export --config {CONFIG} --to export {through}", last=4)
        self.run_guide_queries()
        self.console.begin_chapter("Verify", "Only the genesis file is trusted.")
        self.terminal.run(f"audit verify export --genesis genesis.json {through}", last=4)
        self.console.print_success("every row matches the certified history")
        self.catch_edited_row()
        self.summary["export"] = {"answers": len(QUESTIONS), "sound": True, "edit_caught": True}
        self.replay_on_ray()

    def run_guide_queries(self) -> None:
        self.console.begin_chapter("Ask in SQL", "DuckDB reads the files as they are.")
        for number, wrapper in QUESTIONS.items():
            (example,) = EXAMPLES.glob(f"{number:02}-*.sql")
            question, sql = example.read_text().removeprefix("-- ").rstrip(";\n").split("\n", 1)
            self.terminal.write_file(f"question-{number}.sql", wrapper.format(sql) + ";\n")
            self.console.print_line(f"[bold]{question}[/]")
            output = self.terminal.run(f"audit query export --file question-{number}.sql")
            rows = output.splitlines()[1:]
            self.check(rows, f"question {number} has an answer", "the query returned no rows")

    def catch_edited_row(self) -> None:
        forged = self.folder / "forged"
        shutil.copytree(self.folder / "export", forged, ignore=shutil.ignore_patterns(".*"))
        day = sorted(forged.glob("day=*"))[3]
        tamper_with_payment(day)
        self.console.print_injected_fault(
            f"a forger reduces a payment in a copy of {day.name}, and updates the manifest"
        )
        output = self.terminal.run("audit verify forged --genesis genesis.json", exit_codes=FAILURE)
        location = f"{day.name}/payments.parquet: row {EDITED_ROW} "
        self.check(location in output, "the edited row is named", output)

    def replay_on_ray(self) -> None:
        self.console.begin_chapter(
            "Replay on Ray", "The observer's snapshots split the month into segments."
        )
        with ray_cluster() as cluster:
            self.console.print_command(
                f"tallystick audit replay --config {CONFIG} --ray {cluster.address}"
            )
            self.console.print_injected_fault("the worker that starts the second segment is killed")
            code, output = replay_killing_a_worker(["--config", str(self.folder / CONFIG)], cluster)
        self.console.print_output(output)
        result = {"sound": code == 0, "worker_killed": "workers lost: 1" in output}
        claim = "the month is verified despite the lost worker"
        self.expect(result, dict.fromkeys(result, True), claim, "replay")

    def compare_state_roots(self) -> None:
        """Do nothing, because no node runs."""

    def print_next_steps(self) -> None:
        """Do nothing, because no node runs."""


def tamper_with_payment(day_folder: Path) -> None:
    import pyarrow as pa  # only this demo needs it
    import pyarrow.parquet as pq

    path, manifest_path = day_folder / "payments.parquet", day_folder / "manifest.json"
    table = pq.ParquetFile(path).read()
    rows = table.to_pylist()
    rows[EDITED_ROW - 1]["amount_minor"] //= 10
    pq.write_table(pa.Table.from_pylist(rows, table.schema), path)
    manifest = json.loads(manifest_path.read_text())
    manifest["tables"]["payments"]["sha256"] = sha256(path.read_bytes()).hexdigest()
    manifest_path.write_text(json.dumps(manifest, indent=2))
