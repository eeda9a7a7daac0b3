"""The export chapters of the `audit` demo: export a month, query it, and catch an edited row."""

import json
import re
import shutil
import subprocess
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from pathlib import Path
from typing import Any

from demos.display import DemoConsole
from localnet.certified_month import Month
from localnet.network import ScriptError, tallystick

GUIDE = Path(__file__).parents[2] / "docs" / "guides" / "audit-export.md"
EDITED_ROW = 3


def export_and_query(stage: DemoConsole, month: Month, facts: dict[str, Any]) -> bool:
    """Play the chapters, and return whether all their checks passed."""
    folder, genesis = month.network.folder / "export", month.network.folder / "genesis.json"
    # The history's last block can be from yesterday, which is then not closed.
    through = datetime.now(UTC).date() - timedelta(days=2)
    stage.chapter("Export", "Each closed day becomes a folder of Parquet files.")
    exported = _audit(
        stage, "export", "--config", month.config, "--to", folder, "--through", through
    )
    if exported.returncode:
        raise ScriptError(f"the export failed:\n{exported.stdout}{exported.stderr}")
    stage.quote(exported.stdout)
    answers = _ask(stage, folder)
    stage.chapter("Verify", "Only the genesis file is trusted, and no node is running.")
    sound = _audit(stage, "verify", folder, "--genesis", genesis, "--through", through)
    stage.quote(sound.stdout + sound.stderr)
    passed = stage.check(sound.returncode == 0, "every row matches the certified history")
    forged = shutil.copytree(
        folder, folder.with_name("forged"), ignore=shutil.ignore_patterns(".*")
    )
    day = sorted(forged.glob("day=*"))[3]
    _edit_a_payment(day)
    stage.fault(f"a forger reduces a payment in a copy of {day.name}, and updates the manifest")
    refused = _audit(stage, "verify", forged, "--genesis", genesis)
    stage.console.print(f"   {(refused.stderr + refused.stdout).splitlines()[-1]}", markup=False)
    caught = f"{day.name}/payments.parquet: row {EDITED_ROW} " in refused.stdout
    facts["export"] = {"answers": answers, "sound": passed, "edit_caught": caught}
    return stage.check(caught, "the edited row is named") and passed and answers == 3


def _audit(stage: DemoConsole | None, *words: object) -> subprocess.CompletedProcess[str]:
    texts = ["audit", *map(str, words)]
    if stage is not None:
        stage.command(" ".join(["tallystick", *texts]))
    return subprocess.run(tallystick(*texts), capture_output=True, text=True, check=False)


def _ask(stage: DemoConsole, folder: Path) -> int:
    """Run three of the guide's questions, and return how many have an answer."""
    stage.chapter("Ask in SQL", "DuckDB reads the files as they are.")
    questions = re.findall(r"### \d+\. (.*?)\n.*?```sql\n(.*?);\n```", GUIDE.read_text(), re.DOTALL)
    peak = "SELECT * FROM ({}) QUALIFY largest_negative_minor = max(largest_negative_minor) OVER (PARTITION BY bank) ORDER BY bank"  # fmt: skip
    answers = 0
    for number, outer in ((2, "{}"), (4, peak), (7, "{}")):
        question, sql = questions[number - 1]
        file = folder.with_name(f"question-{number}.sql")
        file.write_text(outer.format(sql) + ";\n")
        stage.tell(f"[bold]{question}[/]")
        result = _audit(stage, "query", folder, "--file", file)
        stage.quote(result.stdout + result.stderr)
        answers += result.returncode == 0 and len(result.stdout.splitlines()) > 1
    return answers


def _edit_a_payment(day: Path) -> None:
    import pyarrow as pa  # only this demo needs it
    import pyarrow.parquet as pq

    path, manifest_path = day / "payments.parquet", day / "manifest.json"
    table = pq.ParquetFile(path).read()
    rows = table.to_pylist()
    rows[EDITED_ROW - 1]["amount_minor"] //= 10
    pq.write_table(pa.Table.from_pylist(rows, table.schema), path)
    manifest = json.loads(manifest_path.read_text())
    manifest["tables"]["payments"]["sha256"] = sha256(path.read_bytes()).hexdigest()
    manifest_path.write_text(json.dumps(manifest, indent=2))
