"""Entry point for `python -m tallystick.node run --config node.toml`, which runs a node without the
rest of the CLI.
"""

from tallystick.cli.node.commands import node_app

if __name__ == "__main__":
    node_app()
