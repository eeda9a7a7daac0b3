"""Runs `tallystick books init` for a test network."""

from typer.testing import CliRunner

from tallystick.cli.books.commands import books_app


def run_books_init(network_folder, folder, **files):
    options = {
        "--network": network_folder / "network.json",
        "--token-file": network_folder / "tokens" / "regulator.jwt",
        "--jwks": network_folder / "tokens" / "jwks.json",
    } | {f"--{name.replace('_', '-')}": path for name, path in files.items()}
    args = [str(arg) for pair in options.items() for arg in pair]
    return CliRunner().invoke(books_app, ["init", str(folder), *args, "--port", "7999"])
