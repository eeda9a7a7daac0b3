"""Take the manual's screenshots from a new sandbox, and write them to docs/images."""

import argparse
import re
import shutil
import sys
import tempfile
from dataclasses import replace
from io import BytesIO
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urljoin

from PIL import Image
from playwright.sync_api import Page, sync_playwright

from localnet.network import ChildProcess, find_free_ports
from localnet.waiting import wait_until
from tallystick.deploy.sandbox.layout import PORT_COUNT, Sandbox
from tallystick.deploy.sandbox.trigger_values import LIMITED_IBANS
from tallystick.deploy.sandbox.web_proxy import create_links
from tallystick.hub import build_iban, build_payment
from tallystick.hub.samples import CREDITOR, DEBTOR

IMAGES: Final = Path(__file__).resolve().parent.parent / "docs/images"
WIDTH_PX: Final = 1200
MARGIN_PX: Final = 8
TIMEOUT_S: Final = 120
APPROVER, TREASURER, OFFICER = "Anna Meier", "Tara Novak", "Olga Berg"


class View(NamedTuple):
    """A page as one person sees it."""

    person: str
    path: str
    text: str
    """Text that the page shows once its data has arrived."""
    link: str = ""
    """The start of a link to follow, in the row that contains `text`."""
    last: str = "main"
    """The selector of the element below which the picture ends."""


VIEWS: Final = {
    "payments": View(TREASURER, "/payments", "18,400.00", last="tr:has-text('Korvexin')"),
    "treasury": View(TREASURER, "/", "18,400.00", last="section:has-text('Available funds')"),
    "queue": View(TREASURER, "/queue?asset=USD", "Librairie", last="section:has-text('Librairie')"),
    "approval": View(APPROVER, "/approvals", "25,000.00", "/approvals/"),
    "officer-home": View(OFFICER, "/", "2,750.00", last="section:has(#work)"),
    "held-payment": View(OFFICER, "/compliance", "2,750.00", "/waiting/"),
    "cases": View(OFFICER, "/cases", "Mara Lehmann"),
    "sanctions-hit": View(OFFICER, "/cases", "Korvexin", "/cases/", "main section"),
    "customer": View(OFFICER, "/customers?q=Mara+Lehmann", "Mara Lehmann", "/customers/"),
    "controls": View(OFFICER, "/accounts/{alice}/controls", "Restrict"),
    "payment": View(TREASURER, "/payments", "18,400.00", "/payments/", "main section"),
}


def send_payments(sandbox: Sandbox, approver: Page) -> None:
    """Add queued payments, a held one and an approved one to the sandbox's sample data."""
    sandbox.other.connect_hub().send(build_payment(CREDITOR, DEBTOR, "1150.00", "USD"))
    limited = replace(DEBTOR, name="Mara Lehmann", iban=LIMITED_IBANS["hold"])
    for invoice, debtor, creditor, amount, currency in (
        (2291, limited, "Camille Roux", "240.00", "EUR"),
        (5107, limited, "Hugo Lambert", "2750.00", "EUR"),
        (3064, DEBTOR, "Atelier Fontaine", "7200.00", "USD"),
        (8812, DEBTOR, "Librairie du Pont", "1385.50", "USD"),
        (4470, DEBTOR, "Menuiserie Caron", "18400.00", "EUR"),
    ):
        payee = replace(CREDITOR, name=creditor, iban=build_iban("FR", f"2004101005{invoice:013}"))
        payment = build_payment(debtor, payee, amount, currency, text=f"Invoice {invoice}")
        xml = payment.xml.replace(payment.find("EndToEndId"), f"INV{invoice}")
        sandbox.own.connect_hub().send(xml)
    open_view(approver, View(APPROVER, "/approvals", "18,400.00", "/approvals/"))
    approver.get_by_role("button", name="Sign and approve").click()
    approver.get_by_text(re.compile(r"It is approved|It (has )?settled")).wait_for()


def open_view(tab: Page, view: View) -> None:
    def has_text() -> bool:
        tab.goto(urljoin(tab.url, view.path))
        return view.text in tab.inner_text("main")

    wait_until(has_text, f"{view.path} does not show {view.text}")
    if view.link:
        row = tab.locator("main :is(tr, li)", has_text=view.text)
        tab.goto(row.locator(f"a[href^='{view.link}']").first.evaluate("link => link.href"))


def save_screenshot(tab: Page, view: View, file: Path) -> None:
    open_view(tab, view)
    height_px = tab.evaluate("document.body.scrollHeight")
    tab.set_viewport_size({"width": WIDTH_PX, "height": height_px + MARGIN_PX})
    tab.locator(".docked").wait_for(state="detached")
    image = Image.open(BytesIO(tab.screenshot(animations="disabled", full_page=True)))
    bottom_px = tab.locator(view.last).first.evaluate("last => last.getBoundingClientRect().bottom")
    cropped = image.crop((0, 0, image.width, bottom_px + MARGIN_PX)).convert("RGB")
    cropped.quantize(method=Image.Quantize.MAXCOVERAGE).save(file, optimize=True)
    print(f"wrote {file}")


def take_screenshots(sandbox: Sandbox, chromium: str, folder: Path) -> None:
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium, args=["--disable-lcd-text"])
        links = create_links(sandbox)
        tabs = {person: browser.new_page() for person in (APPROVER, TREASURER, OFFICER)}
        for person, tab in tabs.items():
            tab.set_viewport_size({"width": WIDTH_PX, "height": 600})
            tab.set_default_timeout(TIMEOUT_S * 1000)
            tab.goto(links[person])
            tab.locator(".who b").wait_for()
        send_payments(sandbox, tabs[APPROVER])
        alice = sandbox.own.locate_wallet_file("alice", "account").read_text()
        for name, template in VIEWS.items():
            view = template._replace(path=template.path.format(alice=alice))
            save_screenshot(tabs[view.person], view, folder / f"{name}.png")


def main() -> None:
    parser = argparse.ArgumentParser(prog="./scripts/screenshots", description=__doc__)
    parser.add_argument("--out", type=Path, default=IMAGES, help="use this folder instead")
    folder = parser.parse_args().out
    chromium = shutil.which("chromium-headless-shell") or shutil.which("chromium")
    if chromium is None:
        sys.exit("screenshots: Chromium is missing; run ./scripts/setup --all")
    folder.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as temporary:
        home = Path(temporary)
        command = [sys.executable, "-m", "tallystick", "sandbox", "--json"]
        command.append(f"--base-port={find_free_ports(PORT_COUNT)}")
        process = ChildProcess.start("sandbox", command, home / "log", cwd=home, announces=True)
        try:
            process.wait_for_announcement()
            take_screenshots(Sandbox.load(home / "sandbox"), chromium, folder)
        finally:
            process.stop(timeout_s=TIMEOUT_S)


if __name__ == "__main__":
    main()
