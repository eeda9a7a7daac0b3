"""The `tallystick sandbox example-hub` command."""

from importlib.resources import files

import typer


def print_example_hub() -> None:
    """Print the source code of a payment hub in Python that passes certification."""
    source = files("tallystick.deploy.sandbox") / "templates/hub.py.txt"  # links to examples/hub.py
    typer.echo(source.read_text("utf-8"), nl=False)
