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
from localnet.network import ScriptError, tallystick_command

GUIDE = Path(__file__).parents[2] / "docs" / "guides" / "audit-export.md"
EDITED_ROW = 3


def export_and_query(console: DemoConsole, month: Month, summary: dict[str, Any]) -> bool:
    """Play the chapters, and return whether all their checks passed."""
    folder, genesis = month.network.folder / "export", month.network.folder / "genesis.json"
    # The history's last block can be from yesterday, which is then not closed.
    through = datetime.now(UTC).date() - timedelta(days=2)
    console.begin_chapter("Export", "Each closed day becomes a folder of Parquet files.")
    export_result = _run_audit_command(
        console, "export", "--config", month.config, "--to", folder, "--through", through
    )
    if export_result.returncode:
        raise ScriptError(f"the export failed:\n{export_result.stdout}{export_result.stderr}")
    console.print_output(export_result.stdout)
    answered_count = _run_guide_queries(console, folder)
    console.begin_chapter("Verify", "Only the genesis file is trusted, and no node is running.")
    verify_result = _run_audit_command(
        console, "verify", folder, "--genesis", genesis, "--through", through
    )
    console.print_output(verify_result.stdout + verify_result.stderr)
    passed = console.check(verify_result.returncode == 0, "every row matches the certified history")
    forged_folder = shutil.copytree(
        folder, folder.with_name("forged"), ignore=shutil.ignore_patterns(".*")
    )
    day_folder = sorted(forged_folder.glob("day=*"))[3]
    _tamper_with_payment(day_folder)
    console.print_injected_fault(
        f"a forger reduces a payment in a copy of {day_folder.name}, and updates the manifest"
    )
    forged_result = _run_audit_command(console, "verify", forged_folder, "--genesis", genesis)
    console.console.print(
        f"   {(forged_result.stderr + forged_result.stdout).splitlines()[-1]}", markup=False
    )
    edit_caught = f"{day_folder.name}/payments.parquet: row {EDITED_ROW} " in forged_result.stdout
    summary["export"] = {"answers": answered_count, "sound": passed, "edit_caught": edit_caught}
    return console.check(edit_caught, "the edited row is named") and passed and answered_count == 3


def _run_audit_command(
    console: DemoConsole | None, *args: object
) -> subprocess.CompletedProcess[str]:
    argv = ["audit", *map(str, args)]
    if console is not None:
        console.print_command(" ".join(["tallystick", *argv]))
    return subprocess.run(tallystick_command(*argv), capture_output=True, text=True, check=False)


def _run_guide_queries(console: DemoConsole, folder: Path) -> int:
    """Run three of the guide's questions, and return how many have an answer."""
    console.begin_chapter("Ask in SQL", "DuckDB reads the files as they are.")
    questions = re.findall(r"### \d+\. (.*?)\n.*?```sql\n(.*?);\n```", GUIDE.read_text(), re.DOTALL)
    peak_query = "SELECT * FROM ({}) QUALIFY largest_negative_minor = max(largest_negative_minor) OVER (PARTITION BY bank) ORDER BY bank"
    answered_count = 0
    for number, wrapper in ((2, "{}"), (4, peak_query), (7, "{}")):
        question, sql = questions[number - 1]
        file = folder.with_name(f"question-{number}.sql")
        file.write_text(wrapper.format(sql) + ";\n")
        console.print_line(f"[bold]{question}[/]")
        result = _run_audit_command(console, "query", folder, "--file", file)
        console.print_output(result.stdout + result.stderr)
        answered_count += result.returncode == 0 and len(result.stdout.splitlines()) > 1
    return answered_count


def _tamper_with_payment(day_folder: Path) -> None:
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
