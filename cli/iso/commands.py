"""The `tallystick iso check` command, which validates ISO 20022 message files without contacting a
node.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from tallystick.cli.command_groups import top_level_group
from tallystick.cli.wallet_support.options import Json
from tallystick.cli.wallet_support.output import (
    EXIT_REJECTED,
    EXIT_USAGE,
    convert_os_error,
    show_json,
)
from tallystick.common.install_hint import pip_install_command
from tallystick.network.iso20022.errors import Unreadable
from tallystick.network.iso20022.messages import NAMESPACE, Message, iter_messages
from tallystick.wallet.core.display_text import escape_controls
from tallystick.wallet.errors import BadFile

if TYPE_CHECKING:
    from tallystick.network.iso20022.xsd_validation import Schemas

CHUNK_BYTES = 1024 * 1024

app = top_level_group("iso")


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
    loaded_schemas = None if schemas is None else _load_schemas(schemas)
    documents = []
    for file in files:
        document = _validate_file(file, loaded_schemas)
        documents.append(document)
        if not json:
            _show_validation_result(document)
    all_accepted = all(result["taken"] for result in documents)
    if json:
        show_json({"taken": all_accepted, "files": documents})
    if any(result["missing"] for result in documents):
        raise typer.Exit(EXIT_USAGE)
    if not all_accepted:
        raise typer.Exit(EXIT_REJECTED)


def _load_schemas(folder: Path) -> "Schemas":
    try:
        from tallystick.network.iso20022.xsd_validation import Schemas
    except ModuleNotFoundError as error:
        if error.name != "lxml":
            raise
        raise BadFile(
            "schema validation requires lxml, which is not installed",
            hint=pip_install_command("iso"),
        ) from None
    paths = sorted(path for path in folder.iterdir() if path.suffix.lower() == ".xsd")
    if not paths:
        raise BadFile(
            f"{folder} contains no schema (*.xsd)", hint="Download the schemas from iso20022.org."
        )
    try:
        return Schemas((str(path), path.read_bytes()) for path in paths)
    except Unreadable as error:
        raise BadFile(
            error.sentence, hint="Make sure that the directory contains only message schemas."
        ) from None


def _read_chunks(file: Path) -> Iterator[bytes]:
    with file.open("rb") as stream:
        while chunk := stream.read(CHUNK_BYTES):
            yield chunk


def _validate_file(file: Path, schemas: "Schemas | None") -> dict[str, Any]:
    result: dict[str, Any] = {
        "file": str(file),
        "taken": False,
        "missing": False,
        "error": None,
        "messages": [],
    }
    try:
        parts = iter_messages(_read_chunks(file), schemas)
        messages = [message for message in parts if not (message.order or message.is_batched)]
    except Unreadable as error:
        return result | {"error": error.sentence}
    except OSError as error:
        return result | {"missing": True, "error": f"{convert_os_error(error).message}."}
    message_documents = [_build_message_document(message, schemas) for message in messages]
    return result | {
        "taken": all(document["taken"] for document in message_documents),
        "messages": message_documents,
    }


def _build_message_document(message: Message, schemas: "Schemas | None") -> dict[str, Any]:
    lacks_schema = schemas is not None and not schemas.has_namespace(NAMESPACE + message.name)
    return {
        "name": message.name,
        "line": message.line,
        "taken": not message.faults,
        "hash": None if message.faults else message.content_hash.hex(),
        "unknown_to_schemas": lacks_schema,
        "faults": [
            {
                "element": error.element,
                "value": error.value,
                "rule": error.rule,
                "line": error.line,
                "sentence": str(error),
            }
            for error in message.faults
        ],
        "faults_more": message.faults_more,
    }


def _show_validation_result(document: dict[str, Any]) -> None:
    if document["error"]:
        status = "cannot be read" if document["missing"] else _format_acceptance(is_accepted=False)
        typer.echo(f"{escape_controls(document['file'])} {status}")
        typer.echo(f"  {escape_controls(document['error'])}")
    for message in document["messages"]:
        location = f"{document['file']}, line {message['line']}: {message['name']}"
        typer.echo(f"{escape_controls(location)} {_format_acceptance(message['taken'])}")
        if message["taken"] and message["unknown_to_schemas"]:
            typer.echo(
                "  No schema in the directory covers this message; only the built-in checks were "
                "applied."
            )
        for error in message["faults"]:
            typer.echo(f"  {escape_controls(error['sentence'])}")
        if message["faults_more"]:
            typer.echo(f"  … and {message['faults_more']} more errors")


def _format_acceptance(is_accepted: bool) -> str:
    if is_accepted:
        return typer.style("would be accepted", fg="green")
    return typer.style("would be refused", fg="red", bold=True)
