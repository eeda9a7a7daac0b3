"""Tests that the HTML verifier, running in an offline browser, gives the same results as the CLI
for files dropped on it.

Playwright drives Debian's Chromium. The page is the unmodified output of `./scripts/verifier`.
"""

import json
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from typing import Any

import msgspec
import pytest
from playwright.sync_api import Browser, ConsoleMessage, Page, Request, expect, sync_playwright

from tallystick.network.proofs.state_proof import NO_BLIND, StateProof, bucket_hash, leaf_hash
from tallystick.network.proofs.state_records import ProvenRecord, record_to_bytes
from tallystick.network.wire.money import format_amount
from tests.vectors.test_formats import PUBLISHED as FORMATS
from tests.verifier.other import encoded
from tests.verifier.published import GENUINE, PUBLISHED, file_of, genesis_of, published_form
from vectors.examples import Network
from vectors.non_inclusion import certified

pytestmark = pytest.mark.campaign
expect.set_options(timeout=60_000)

DROP = """async ([selector, name, base64]) => {
  const bytes = Uint8Array.from(atob(base64), (letter) => letter.charCodeAt(0));
  const data = new DataTransfer();
  data.items.add(new File([bytes], name));
  const target = document.querySelector(selector);
  target.dispatchEvent(new DragEvent("drop", { dataTransfer: data, bubbles: true, cancelable: true }));
}"""
ASK = """(asked) => {
  const bytesOf = (base64) => Uint8Array.from(atob(base64), (letter) => letter.charCodeAt(0));
  const plain = (_, value) => (typeof value === "bigint" ? String(value) : value);
  return asked.map(([receipt, genesis]) => JSON.stringify(window.verdictOf(bytesOf(receipt), bytesOf(genesis)), plain));
}"""
FLIP = """([receipt, genesis, xor]) => {
  const bytesOf = (base64) => Uint8Array.from(atob(base64), (letter) => letter.charCodeAt(0));
  const file = bytesOf(receipt);
  return Array.from(file, (byte, at) => {
    const changed = file.slice();
    changed[at] = byte ^ xor;
    const verdict = window.verdictOf(changed, bytesOf(genesis));
    return verdict.refused?.code ?? (verdict.ok ? "VERIFIED" : verdict.checks.at(-1).name);
  });
}"""


@pytest.fixture(scope="module")
def browser(chromium: str) -> Iterator[Browser]:
    with sync_playwright() as playwright:
        launched = playwright.chromium.launch(
            executable_path=chromium,
            args=["--no-sandbox", "--host-resolver-rules=MAP * ~NOTFOUND"],
        )
        yield launched
        launched.close()


class Seen:
    """Records the page's network requests and errors."""

    def __init__(self, page: Page) -> None:
        self.requests: list[str] = []
        self.errors: list[str] = []
        page.on("request", self._request)
        page.on("console", self._console)
        page.on("pageerror", lambda error: self.errors.append(str(error)))

    def _request(self, request: Request) -> None:
        self.requests.append(request.url)

    def _console(self, message: ConsoleMessage) -> None:
        if message.type == "error":
            self.errors.append(message.text)


@pytest.fixture
def opened(browser: Browser, page: Path) -> Iterator[tuple[Page, Seen]]:
    """Open the page in a browser context that is offline from the start."""
    context = browser.new_context(offline=True)
    tab = context.new_page()
    seen = Seen(tab)
    tab.goto(page.as_uri())
    yield tab, seen
    context.close()


def case_named(name: str) -> dict[str, Any]:
    found: dict[str, Any] = next(case for case in PUBLISHED["receipts"] if case["name"] == name)
    return found


def drop(tab: Page, which: str, file: bytes, name: str = "file.json") -> None:
    tab.evaluate(DROP, [f"#drop-{which}", name, encoded(file)])


def said(tab: Page) -> str:
    expect(tab.locator("#verdict")).not_to_be_empty()
    return tab.locator("#verdict").inner_text()


def test_a_dropped_receipt_is_verified_check_by_check_without_a_connection(
    opened: tuple[Page, Seen], page: Path
) -> None:
    tab, seen = opened
    case = case_named("a payment settles")
    drop(tab, "genesis", genesis_of(case), "genesis.json")
    drop(tab, "receipt", file_of(case))
    assert said(tab) == "VERIFIED, assurance BFT: settled"
    items = tab.locator("#checks li")
    sentences = [text.split("\n")[0] for text in items.locator(".sentence").all_inner_texts()]
    assert sentences == case["expect"]["sentences"]
    assert items.locator(".mark").all_inner_texts() == ["ok"] * len(sentences)
    facts = tab.locator("#facts").inner_text().splitlines()
    assert "BFT: reliable unless at least a third of the validators signed something false" in facts
    signed = json.loads(file_of(case))["transaction"]
    paid = format_amount(int(signed["amount_minor"]), 2)
    assert facts[:4] == ["amount", f"{paid} {signed['asset']}", "creditor", signed["creditor"]]
    assert seen.requests == [page.as_uri()]
    assert seen.errors == []


def test_chosen_files_and_a_second_receipt_replace_what_was_said(
    opened: tuple[Page, Seen], tmp_path: Path
) -> None:
    tab, seen = opened
    good, bad = case_named("a payment expires"), case_named("two of four sign")
    (tmp_path / "genesis.json").write_bytes(genesis_of(good))
    (tmp_path / "receipt.json").write_bytes(file_of(good))
    tab.set_input_files("#file-genesis", tmp_path / "genesis.json")
    tab.set_input_files("#file-receipt", tmp_path / "receipt.json")
    assert said(tab) == "VERIFIED, assurance BFT: expired (SETTLE_BY_PASSED)"
    drop(tab, "receipt", file_of(bad))
    tab.wait_for_selector("#verdict.bad")
    assert said(tab) == "NOT VERIFIED: this receipt proves nothing."
    last = tab.locator("#checks li").last
    assert last.locator(".mark").inner_text() == "FAIL"
    assert "fewer votes than a quorum" in last.inner_text()
    assert tab.locator("#facts").inner_text() == ""
    assert seen.errors == []


def test_a_payment_that_was_never_ordered_is_proven_so(opened: tuple[Page, Seen]) -> None:
    tab, seen = opened
    drop(tab, "genesis", FORMATS["genesis"]["file"].encode())
    drop(tab, "receipt", FORMATS["absence"]["file"].encode())
    assert said(tab) == "VERIFIED, assurance BFT: never ordered, and never can be"
    last = tab.locator("#checks li").last.inner_text()
    assert "the digest is absent: it would sort between entries 1 and 2 of 5" in last
    assert "the payment would fall between two adjacent ones" in last
    line = msgspec.json.format(FORMATS["absence"]["file"].encode(), indent=-1)
    drop(tab, "receipt", line)  # like the CLI, it accepts one-line JSON only for receipts
    expect(tab.locator("#verdict")).to_contain_text(
        "the absence file cannot be read (NON_CANONICAL"
    )
    assert seen.errors == []


def test_a_record_of_the_state_is_shown_with_what_it_held(opened: tuple[Page, Seen]) -> None:
    tab, seen = opened
    drop(tab, "genesis", FORMATS["genesis"]["file"].encode())
    drop(tab, "receipt", FORMATS["records"]["absent"].encode())
    assert said(tab) == "VERIFIED, assurance BFT: the state after height 1"
    assert "there was no such record" in tab.locator("#facts").inner_text()
    value = [1, 2, 0, 1, 1, [b"\x02" * 33], [["USD", 2**40]], []]
    drop(tab, "receipt", record_file(b"account/" + b"\xab" * 20, msgspec.msgpack.encode(value)))
    held = tab.locator("#facts")
    expect(held).to_contain_text("account/" + "ab" * 20)
    lines = held.inner_text().splitlines()
    fields = dict(zip(lines[::2], lines[1::2], strict=True))
    assert (fields["participant"], fields["threshold"], fields["keys"]) == (
        "2",
        "1",
        f"[{'02' * 33}]",
    )
    assert (fields["balances"], fields["sent"]) == (f"asset USD, minor {2**40}", "none")
    drop(
        tab, "receipt", record_file(b"account/" + b"\xab" * 20, msgspec.msgpack.encode([2, "new"]))
    )
    expect(held).to_contain_text("[2, new]")  # a format that the page does not recognize
    assert seen.errors == []


def record_file(key: bytes, value: bytes) -> bytes:
    """Return a record file for a state with only this record, signed by the published genesis
    validators.
    """
    bucket = sha256(key).digest() + leaf_hash(key, value)
    block = certified(Network(), bucket_hash(bucket), 1_700_000_001_000)
    proof = StateProof(bucket, ())
    return record_to_bytes(ProvenRecord("tallystick/record", 1, key, value, NO_BLIND, proof, block))


def test_a_rules_finding_is_shown_with_its_very_amounts(opened: tuple[Page, Seen]) -> None:
    tab, seen = opened
    case = case_named("numbers that no double holds")
    receipt = json.loads(file_of(case))
    drop(tab, "genesis", genesis_of(case))
    drop(tab, "receipt", file_of(case))
    assert said(tab).startswith("VERIFIED")
    (finding,), asset = receipt["outcome"]["findings"], receipt["transaction"]["asset"]
    saw, limit = (format_amount(int(finding[name]), 2) for name in ("observed_minor", "threshold_minor"))  # fmt: skip
    facts = tab.locator("#facts").inner_text()
    assert f"rule {finding['rule']}\n" in facts
    assert f"{finding['outcome']}: saw {saw} {asset} of {limit} {asset}" in facts
    assert seen.errors == []


@pytest.mark.parametrize(
    ("name", "verdict", "shown"),
    [
        ("a split", "good", ["leg 1\n90.00 USD: paid\n", "leg 2\n10.00 USD: paid\n"]),
        ("an authorization", "interim", ["captured\nnothing", "funds are reserved"]),
        ("a partial capture", "good", ["captured\n95.00 USD", "returned to the payer\n25.00 USD"]),
        ("a committed side", "interim", ["1000.00 BOND27: not paid", "998500.00 USD: not paid"]),
        ("a declined transfer", "good", ["The payment was declined and no money moved."]),
        ("a restriction", "good", ["adds\nno debits, blocked amount", "lifts\nmanual review"]),
    ],
)
def test_legs_captures_and_reasons_are_shown_in_words(
    opened: tuple[Page, Seen], name: str, verdict: str, shown: list[str]
) -> None:
    tab, seen = opened
    case = case_named(f"levels 4 to 6: {name}")
    drop(tab, "genesis", genesis_of(case))
    drop(tab, "receipt", file_of(case))
    expect(tab.locator(f"#verdict.{verdict}")).to_be_visible()
    facts = tab.locator("#facts").inner_text()
    assert [each for each in shown if each not in facts] == []
    assert seen.errors == []


def test_a_payment_that_waits_is_never_shown_as_its_end(opened: tuple[Page, Seen]) -> None:
    tab, seen = opened
    case = case_named("a payment waits for money")
    drop(tab, "genesis", genesis_of(case))
    drop(tab, "receipt", file_of(case))
    expect(tab.locator("#verdict.interim")).to_have_text(
        "VERIFIED AS OF HEIGHT 1 ONLY, assurance BFT: queued (INSUFFICIENT_FUNDS). This outcome is not final"
    )
    assert seen.errors == []


def test_a_receipt_on_one_line_as_the_api_gives_it_is_read_and_no_other_spelling_with_it(
    opened: tuple[Page, Seen],
) -> None:
    """This matches the behavior of `tallystick receipt verify`."""
    tab, seen = opened
    case = case_named("a payment settles")
    line = msgspec.json.format(file_of(case), indent=-1)
    drop(tab, "genesis", genesis_of(case))
    for spelling in (line, line + b"\n", line.replace(b":", b" : ")):
        drop(tab, "receipt", spelling)
        expect(tab.locator("#verdict")).to_have_text("VERIFIED, assurance BFT: settled")
        drop(tab, "receipt", b"")
        expect(tab.locator("#verdict")).to_contain_text("MALFORMED")
    for spelling in (
        line.replace(b'"lane":0', b'"lane":1,"lane":0', 1),
        line.replace(b'"USD"', b'"\\u0055SD"'),
    ):
        drop(tab, "receipt", spelling)
        expect(tab.locator("#verdict")).to_contain_text("NON_CANONICAL")
        drop(tab, "receipt", b"")
        expect(tab.locator("#verdict")).to_contain_text("MALFORMED")
    assert seen.errors == []


def test_files_that_are_none_are_named_and_nothing_of_them_is_run(
    opened: tuple[Page, Seen],
) -> None:
    tab, seen = opened
    case = case_named("a payment settles")
    hostile = "<img src=x onerror=\"document.title='run'\">"
    drop(tab, "genesis", genesis_of(case))
    drop(tab, "receipt", f'{{"format": "{hostile}"}}'.encode(), hostile)
    assert said(tab).startswith("NOT VERIFIED: the receipt file cannot be read (MALFORMED")
    assert tab.locator("#drop-receipt .name").inner_text() == hostile
    assert tab.locator("img").count() == 0
    drop(tab, "genesis", b"{}")
    expect(tab.locator("#verdict")).to_contain_text("the genesis file cannot be read (MALFORMED")
    assert tab.title() == "Tallystick: verify a receipt"
    assert seen.errors == []


def test_the_page_may_not_connect_even_if_it_wanted_to(opened: tuple[Page, Seen]) -> None:
    """The page's content security policy blocks connections, independently of the browser being
    offline.
    """
    tab, seen = opened
    answer = tab.evaluate("fetch('https://127.0.0.1:9/').then(() => 'sent', () => 'refused')")
    assert answer == "refused"
    if not seen.errors:
        tab.wait_for_event("console")
    assert any("Content Security Policy" in error for error in seen.errors)


def test_the_browser_gives_every_published_case_its_verdict(opened: tuple[Page, Seen]) -> None:
    tab, seen = opened
    cases = PUBLISHED["receipts"]
    asked = [[encoded(file_of(case)), encoded(genesis_of(case))] for case in cases]
    for case, answer in zip(cases, tab.evaluate(ASK, asked), strict=True):
        verdict = json.loads(answer)
        for name in ("height", "time_ms"):
            if name in verdict:
                verdict[name] = int(verdict[name])
        assert published_form(verdict) == case["expect"], case["name"]
    assert seen.errors == []


def test_the_browser_refuses_every_flipped_byte_for_the_published_reason(
    opened: tuple[Page, Seen],
) -> None:
    tab, _ = opened
    case = GENUINE[0]
    runs = PUBLISHED["flips"]["runs"][case["name"]]
    expected = [answer for count, answer in runs for _ in range(count)]
    asked = [encoded(file_of(case)), encoded(genesis_of(case)), PUBLISHED["flips"]["xor"]]
    assert tab.evaluate(FLIP, asked) == expected
    assert len(expected) > 3_000
