"""The dashboards follow Grafana's JSON model, and Prometheus can parse their queries.

`tests/e2e/tools/test_demos.py` runs the queries on samples of the `production` demo.
"""

import json
import re
import shutil
import subprocess
from itertools import product

import pytest

from tallystick.deploy.alerts.dashboards import DASHBOARDS, render_dashboard

UNITS = {"none", "short", "locale", "ops", "s", "bytes"}


@pytest.mark.parametrize("name", DASHBOARDS)
def test_dashboard_follows_the_json_model(name: str) -> None:
    text = render_dashboard(name)
    dashboard = json.loads(text)
    assert 8 <= len(dashboard["uid"]) <= 40
    assert "id" not in dashboard  # Grafana assigns it
    variables = {variable["name"]: variable["type"] for variable in dashboard["templating"]["list"]}
    assert variables == {"datasource": "datasource", "network": "query"}
    assert set(re.findall(r"\$\{?(\w+)", text)) == {*variables, "__rate_interval"}
    panels, cells = dashboard["panels"], []
    assert len({panel["id"] for panel in panels}) == len(panels)
    for panel in panels:
        x, y, width, height = (panel["gridPos"][key] for key in "xywh")
        assert 0 <= x < x + width <= 24
        cells += product(range(x, x + width), range(y, y + height))
        assert panel["fieldConfig"]["defaults"]["unit"] in UNITS
        (target,) = panel["targets"]
        assert target["expr"].count('{network="$network"') == 1
    assert len(set(cells)) == len(cells)


@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not installed")
def test_promtool_accepts_every_query(tmp_path) -> None:
    rules = [
        {"record": "panel", "expr": panel["targets"][0]["expr"].replace("$__rate_interval", "1m")}
        for name in DASHBOARDS
        for panel in json.loads(render_dashboard(name))["panels"]
    ]
    path = tmp_path / "rules.yml"
    path.write_text(json.dumps({"groups": [{"name": "panels", "rules": rules}]}))
    command = ["promtool", "check", "rules", "--lint=none", path]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert f"SUCCESS: {len(rules)} rules found" in result.stdout, result.stderr
