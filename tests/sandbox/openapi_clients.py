"""Two clients that know a server only from its OpenAPI document, and check each response.

Each yields `call(operation_id, token, **parameters)`, which returns parsed JSON or bytes. The
parameter `body` is the request's body.
"""

import json
import re
import subprocess
from base64 import b64decode
from contextlib import closing, contextmanager
from http.client import HTTPSConnection
from urllib.parse import urlencode, urlsplit

from jsonschema import Draft202012Validator

from tallystick.network.transport.https_client import pinned_tls_context
from tests.sandbox.java_builds import build_client

JSON = "application/json"


@contextmanager
def connect_validating_client(document_file, url, certificate, _folder):
    """Checks that each response matches its schema."""
    document = json.loads(document_file.read_bytes())
    routes = {
        operation["operationId"]: (method.upper(), path, operation["responses"]["200"]["content"])
        for path, operations in document["paths"].items()
        for method, operation in operations.items()
    }
    context = pinned_tls_context(certificate)

    def call(operation_id, token, body=None, **parameters):
        method, template, contents = routes[operation_id]
        path = re.sub(r"\{(\w+)\}", lambda match: parameters.pop(match[1]), template)
        headers = {"Authorization": f"Bearer {token}", "Accept": next(iter(contents))}
        if isinstance(body, dict):
            body, headers["Content-Type"] = json.dumps(body), JSON
        with closing(HTTPSConnection(urlsplit(url).netloc, context=context)) as connection:
            connection.request(method, f"{path}?{urlencode(parameters)}", body, headers)
            response = connection.getresponse()
            content, media_type = response.read(), response.headers.get_content_type()
        assert response.status == 200, (operation_id, content)
        schema = contents[media_type]["schema"] | {"components": document["components"]}
        if media_type == JSON:
            content = json.loads(content)
            Draft202012Validator(schema).validate(content)
        elif schema.get("format") != "binary":
            assert content.decode(errors="replace").encode() == content, operation_id
        return content

    yield call


@contextmanager
def connect_java_client(document_file, url, certificate, folder):
    """Checks that the generated client reads exactly what the server has sent."""

    def call(operation_id, token, **parameters):
        arguments = {_to_camel_case(name): value for name, value in parameters.items()}
        request = {"method": _to_camel_case(operation_id), "token": token, "arguments": arguments}
        print(json.dumps(request), file=driver.stdin, flush=True)
        report = json.loads(driver.stdout.readline())
        assert "error" not in report, f"{operation_id}: {report['error']}"
        sent, read = b64decode(report["sent"]), b64decode(report["read"])
        if report["is_json"]:
            sent, read = json.loads(sent), json.loads(read)
            del sent["added_later"]
            read.pop("added_later", None)  # the client may keep or ignore it
        assert _drop_empty_fields(read) == _drop_empty_fields(sent), (operation_id, read, sent)
        return read

    command = [*build_client(document_file, folder), url, certificate]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=folder, stdin=pipe, stdout=pipe, text=True) as driver:
        try:
            yield call
        finally:
            driver.kill()


def _to_camel_case(name):
    return re.sub(r"_(.)", lambda match: match[1].upper(), name)


def _drop_empty_fields(value):
    """Java's models do not distinguish a missing field from null or from an empty list."""
    if isinstance(value, dict):
        return {key: _drop_empty_fields(v) for key, v in value.items() if v not in (None, [])}
    return list(map(_drop_empty_fields, value)) if isinstance(value, list) else value
