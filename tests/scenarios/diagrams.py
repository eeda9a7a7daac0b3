"""Renders a scenario as a Mermaid sequence diagram of its messages and finalised blocks."""

from tests.scenarios.play import Play
from tests.scenarios.words import letter


def diagram(play: Play) -> str:
    """Return the Mermaid diagram of a scenario. Call `perform` first."""
    title = play.head[0].lstrip("# ").rstrip(".") if play.head else play.path.stem
    lines = ["---", f"title: {title.replace(':', ' -')}", "---", "sequenceDiagram"]
    lines += [f"  participant {letter(node)}" for node in play.stage.ids]
    for each in play.story:
        text = each.text.replace(";", ",").replace("#", "")
        if each.to is None:
            lines.append(f"  Note over {letter(each.sender)}: {text}")
        lines += [f"  {letter(each.sender)}->>{letter(node)}: {text}" for node in each.to or ()]
    return "\n".join(lines) + "\n"
