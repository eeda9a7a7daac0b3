"""The sandbox serves its pages through a forwarded port only for the hosts that its user allows."""

import pytest
from aiohttp import web
from aiohttp.test_utils import make_mocked_request

from tallystick.deploy.sandbox.layout import Sandbox
from tallystick.deploy.sandbox.web_proxy import _Proxy


@pytest.mark.parametrize(
    ("allowed_hosts", "host", "origin", "status"),
    [
        ([], "127.0.0.1:7830", "127.0.0.1:7830", 200),
        ([], "127.0.0.1:8030", "127.0.0.1:8030", 403),
        ([], "localhost:7830", "localhost:7830", 403),
        (["localhost"], "127.0.0.1:7830", "127.0.0.1:7830", 200),
        (["localhost"], "localhost:8030", "localhost:8030", 200),
        (["localhost"], "localhost", "localhost", 200),
        (["[::1]"], "[::1]:8030", "[::1]:8030", 200),
        (["localhost"], "localhost:8030", "localhost:8031", 403),
        (["localhost"], "localhost.example:8030", "localhost.example:8030", 403),
    ],
)
async def test_request_needs_allowed_host_and_same_origin(
    tmp_path, allowed_hosts, host, origin, status
):
    proxy = _Proxy(Sandbox(tmp_path), "Anna Meier", None, frozenset(allowed_hosts))
    headers = {"Host": host, "Origin": f"http://{origin}"}
    try:
        response = await proxy.handle(make_mocked_request("GET", "/sandbox/sandbox.js", headers))
    except web.HTTPForbidden as refusal:
        response = refusal
    assert response.status == status
