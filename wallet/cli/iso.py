"""The `tallystick iso check` command, which validates ISO 20022 message files without contacting a
node.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from tallystick.wallet.cli.options import Json
from tallystick.wallet.cli.output import (
    NO,
    USAGE,
    bad_path,
    escape_controls,
    reporting_errors,
    show_json,
)

if TYPE_CHECKING:
    from tallystick.network.iso20022.messages import Message
    from tallystick.network.iso20022.xsd_validation import Schemas

PIECE_BYTES = 1024 * 1024

app = typer.Typer(no_args_is_help=True, help="Validate ISO 20022 messages and run the gateway.")


@app.callback()
def _root() -> None:
    pass


@app.command()
def check(
    files: Annotated[
        list[Path],
        typer.Argument(metavar="FILE...", help="XML files, each containing one or more messages."),
    ],
    schemas: Annotated[
        Path | None,
        typer.Option(
            metavar="FOLDER",
            help="Directory of published schemas (*.xsd) to validate against as well.",
        ),
    ] = None,
    json: Json = False,
) -> None:
    """Check whether ISO 20022 messages would be accepted.

    For each error, shows the element, its value and the rule that it violates.

    Exit codes: 0 if all messages are valid, 1 if any is invalid, 2 if a file or directory is
    unreadable.
    """
    with reporting_errors(json):
        judges = None if schemas is None else _schemas_in(schemas)
        documents = []
        for file in files:
            document = _verdict(file, judges)
            documents.append(document)
            if not json:
                _show(document)
        taken = all(each["taken"] for each in documents)
        if json:
            show_json({"taken": taken, "files": documents})
        if any(each["missing"] for each in documents):
            raise typer.Exit(USAGE)
        if not taken:
            raise typer.Exit(NO)


def _schemas_in(folder: Path) -> "Schemas":
    from tallystick.common.install_hint import pip_install
    from tallystick.network.iso20022.errors import Unreadable
    from tallystick.wallet.errors import BadFile

    try:
        from tallystick.network.iso20022.xsd_validation import Schemas
    except ModuleNotFoundError as error:
        if error.name != "lxml":
            raise
        raise BadFile(
            "schema validation requires lxml, which is not installed", hint=pip_install("iso")
        ) from None
    found = sorted(each for each in folder.iterdir() if each.suffix.lower() == ".xsd")
    if not found:
        raise BadFile(
            f"{folder} contains no schema (*.xsd)", hint="Download the schemas from iso20022.org."
        )
    try:
        return Schemas((str(each), each.read_bytes()) for each in found)
    except Unreadable as error:
        raise BadFile(
            error.sentence, hint="Make sure that the directory contains only message schemas."
        ) from None


def _pieces(file: Path) -> Iterator[bytes]:
    with file.open("rb") as opened:
        while piece := opened.read(PIECE_BYTES):
            yield piece


def _verdict(file: Path, schemas: "Schemas | None") -> dict[str, Any]:
    """Validate one file and return the result as a JSON object."""
    from tallystick.network.iso20022.errors import Unreadable
    from tallystick.network.iso20022.messages import read

    said: dict[str, Any] = {
        "file": str(file),
        "taken": False,
        "missing": False,
        "error": None,
        "messages": [],
    }
    try:
        messages = read(_pieces(file), schemas)
    except Unreadable as error:
        return said | {"error": error.sentence}
    except OSError as error:
        return said | {"missing": True, "error": f"{bad_path(error).sentence}."}
    told = [_message_document(message, schemas) for message in messages]
    return said | {"taken": all(each["taken"] for each in told), "messages": told}


def _message_document(message: "Message", schemas: "Schemas | None") -> dict[str, Any]:
    from tallystick.network.iso20022.messages import NAMESPACE

    return {
        "name": message.name,
        "line": message.line,
        "taken": not message.faults,
        "hash": None if message.faults else message.content_hash.hex(),
        "unknown_to_schemas": schemas is not None and not schemas.knows(NAMESPACE + message.name),
        "faults": [
            {
                "element": each.element,
                "value": each.value,
                "rule": each.rule,
                "line": each.line,
                "sentence": str(each),
            }
            for each in message.faults
        ],
        "faults_more": message.faults_more,
    }


def _show(document: dict[str, Any]) -> None:
    """Print one file's validation result as text."""
    if document["error"]:
        mark = "cannot be read" if document["missing"] else _mark(False)
        typer.echo(f"{escape_controls(document['file'])} {mark}")
        typer.echo(f"  {escape_controls(document['error'])}")
    for message in document["messages"]:
        where = f"{document['file']}, line {message['line']}: {message['name']}"
        typer.echo(f"{escape_controls(where)} {_mark(message['taken'])}")
        if message["taken"] and message["unknown_to_schemas"]:
            typer.echo(
                "  No schema in the directory covers this message; only the built-in checks were "
                "applied."
            )
        for fault in message["faults"]:
            typer.echo(f"  {escape_controls(fault['sentence'])}")
        if message["faults_more"]:
            typer.echo(f"  … and {message['faults_more']} more errors")


def _mark(taken: bool) -> str:
    if taken:
        return typer.style("would be accepted", fg="green")
    return typer.style("would be refused", fg="red", bold=True)
