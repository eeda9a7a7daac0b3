"""The sandbox's sign-in links, and its pages in a real browser."""

import json
import os
import re
import socket
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

from playwright.sync_api import expect

from tallystick.deploy.sandbox.layout import PORT_COUNT
from tests.e2e.browser import DESKTOP, browser, chromium
from tests.sandbox.sandbox_process import run_cli

__all__ = ["browser", "chromium"]  # fixtures


def check_banner(tab, name):
    expect(tab.locator("#sandbox")).to_contain_text("Sandbox")
    if folder := os.environ.get("TALLYSTICK_SCREENSHOTS"):
        tab.screenshot(path=f"{folder}/sandbox-{name}.png")


def test_approver_follows_printed_link_and_approves_payment(sandbox, sandbox_process, browser):
    links = dict(re.findall(r"(?m)^  (\w+) .* (http://\S+)", sandbox_process.output))
    context = browser.new_context(viewport=DESKTOP)
    anna, olga = context.new_page(), context.new_page()
    for tab, name in (anna, "Anna"), (olga, "Olga"):
        tab.goto(links[name])
        expect(tab.locator(".who b")).to_contain_text(name)
        check_banner(tab, name.lower())
    olga.locator(".rail").get_by_role("link", name="Cases").click()
    expect(olga.locator("main a[href^='/cases/']").first).to_be_visible()
    check_banner(olga, "cases")

    anna.locator(".rail").get_by_role("link", name="Approvals").click()
    anna.locator("tr", has_text="25,000.00").locator("a[href^='/approvals/']").first.click()
    expect(anna.get_by_role("button", name="Sign and approve")).to_be_enabled()
    expect(anna.locator("#keystore")).to_be_hidden()
    check_banner(anna, "approval")
    anna.get_by_role("button", name="Sign and approve").click()
    expect(anna.locator("main")).to_contain_text(re.compile("It is approved|It (has )?settled"))
    check_banner(anna, "approved")
    expect(anna.locator("main")).to_contain_text(re.compile("It (has )?settled"))

    anna.get_by_role("button", name="Sign out").click()
    expect(anna.locator("main")).to_contain_text("Each sign-in link works once")
    with anna.expect_response("**/sandbox/key") as response:
        anna.goto(links["Anna"])
    assert response.value.status == 410
    assert anna.evaluate("localStorage.length") == 0
    check_banner(anna, "used-link")


def test_link_gives_one_key_once_and_only_to_its_own_origin(sandbox):
    links = json.loads(run_cli("sandbox", "links", "--folder", sandbox.folder, "--json"))["links"]
    link, other_link = urlsplit(links["Ben Okafor"]), urlsplit(links["Tara Novak"])
    origin = f"http://{link.netloc}"

    def request(headers, source=link, method="POST", path="/sandbox/key"):
        with closing(HTTPConnection(link.netloc)) as connection:
            secret = source.fragment.removeprefix("key=") if method == "POST" else None
            connection.request(method, path, secret, headers)
            response = connection.getresponse()
            return response.status, response.read()

    assert request({})[0] == 403
    assert request({"Origin": f"http://{other_link.netloc}"})[0] == 403
    assert request({"Origin": origin, "Host": f"bank.example:{link.port}"})[0] == 403
    assert request({"Host": "bank.example"}, method="GET", path="/sign-in")[0] == 403
    assert request({}, method="GET", path="/approvals")[0] == 303  # a port alone signs nobody in
    assert request({"Origin": origin}, other_link)[0] == 410
    forwarded = {"Host": "localhost:8030", "Origin": "http://localhost:8030"}  # an allowed host
    assert request(forwarded, method="GET", path="/sign-in")[0] == 200
    status, body = request(forwarded)
    assert status == 200
    assert json.loads(body)["token"] == sandbox.own.locate_token("ben-okafor").read_text()
    assert request({"Origin": origin})[0] == 410


def test_sandbox_listens_only_on_loopback(sandbox):
    tables = Path("/proc/net").glob("tcp*")
    rows = [line.split() for table in tables for line in table.read_text().splitlines()]
    listeners = [row[1].split(":") for row in rows if row[3] == "0A"]
    hosts = [
        host for host, port in listeners if 0 <= int(port, 16) - sandbox.base_port < PORT_COUNT
    ]
    assert hosts == [f"{socket.htonl(socket.INADDR_LOOPBACK):08X}"] * 17
