"""Renders a scenario as a Mermaid sequence diagram of its messages and finalised blocks."""

from tests.scenarios.interpreter import Scenario
from tests.scenarios.transcript import format_node


def render_diagram(scenario: Scenario) -> str:
    """Return the Mermaid diagram of a scenario. Call `perform` first."""
    title = scenario.head[0].lstrip("# ").rstrip(".") if scenario.head else scenario.path.stem
    lines = ["---", f"title: {title.replace(':', ' -')}", "---", "sequenceDiagram"]
    lines += [f"  participant {format_node(node)}" for node in scenario.harness.ids]
    for event in scenario.events:
        text = event.text.replace(";", ",").replace("#", "")
        if event.to is None:
            lines.append(f"  Note over {format_node(event.sender)}: {text}")
        lines += [
            f"  {format_node(event.sender)}->>{format_node(node)}: {text}"
            for node in event.to or ()
        ]
    return "\n".join(lines) + "\n"
