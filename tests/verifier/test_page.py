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

from localnet.waiting import TIMEOUT_S
from tallystick.network.proofs.state_proof import NO_BLIND, StateProof, bucket_hash, leaf_hash
from tallystick.network.proofs.state_records import ProvenRecord, record_to_bytes
from tallystick.network.wire.money import format_amount
from tests.vectors.independent_verifier import PUBLISHED as FORMATS
from tests.verifier.js_verifier import encode_base64
from tests.verifier.published import (
    GENUINE,
    PUBLISHED,
    case_file_bytes,
    case_genesis_bytes,
    to_published_form,
)
from vectors.examples import ExampleNetwork
from vectors.non_inclusion import make_block_proof

expect.set_options(timeout=1_000 * TIMEOUT_S)

DROP_SCRIPT = """async ([selector, name, base64]) => {
  const bytes = Uint8Array.from(atob(base64), (letter) => letter.charCodeAt(0));
  const data = new DataTransfer();
  data.items.add(new File([bytes], name));
  const target = document.querySelector(selector);
  target.dispatchEvent(new DragEvent("drop", { dataTransfer: data, bubbles: true, cancelable: true }));
}"""
VERIFY_SCRIPT = """(asked) => {
  const bytesOf = (base64) => Uint8Array.from(atob(base64), (letter) => letter.charCodeAt(0));
  const plain = (_, value) => (typeof value === "bigint" ? String(value) : value);
  return asked.map(([receipt, genesis]) => JSON.stringify(window.verdictOf(bytesOf(receipt), bytesOf(genesis)), plain));
}"""
FLIP_SCRIPT = """([receipt, genesis, xor]) => {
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


class PageRecorder:
    """Records the page's network requests and errors."""

    def __init__(self, page: Page) -> None:
        self.requests: list[str] = []
        self.errors: list[str] = []
        page.on("request", self._on_request)
        page.on("console", self._on_console)
        page.on("pageerror", lambda error: self.errors.append(str(error)))

    def _on_request(self, request: Request) -> None:
        self.requests.append(request.url)

    def _on_console(self, message: ConsoleMessage) -> None:
        if message.type == "error":
            self.errors.append(message.text)


@pytest.fixture
def offline_tab(browser: Browser, page: Path) -> Iterator[tuple[Page, PageRecorder]]:
    """Open the page in a browser context that is offline from the start."""
    context = browser.new_context(offline=True)
    tab = context.new_page()
    recorder = PageRecorder(tab)
    tab.goto(page.as_uri())
    yield tab, recorder
    context.close()


def find_case(name: str) -> dict[str, Any]:
    match: dict[str, Any] = next(case for case in PUBLISHED["receipts"] if case["name"] == name)
    return match


def drop_file(tab: Page, target: str, file: bytes, name: str = "file.json") -> None:
    tab.evaluate(DROP_SCRIPT, [f"#drop-{target}", name, encode_base64(file)])


def read_verdict(tab: Page) -> str:
    expect(tab.locator("#verdict")).not_to_be_empty()
    return tab.locator("#verdict").inner_text()


def test_receipt_dropped_onto_page_is_verified_offline(
    offline_tab: tuple[Page, PageRecorder], page: Path
) -> None:
    tab, recorder = offline_tab
    case = find_case("a payment settles")
    drop_file(tab, "genesis", case_genesis_bytes(case), "genesis.json")
    drop_file(tab, "receipt", case_file_bytes(case))
    assert read_verdict(tab) == "VERIFIED, assurance BFT: settled"
    items = tab.locator("#checks li")
    sentences = [text.split("\n")[0] for text in items.locator(".sentence").all_inner_texts()]
    assert sentences == case["expect"]["sentences"]
    assert items.locator(".mark").all_inner_texts() == ["ok"] * len(sentences)
    facts = tab.locator("#facts").inner_text().splitlines()
    assert "BFT: reliable unless at least a third of the validators signed something false" in facts
    transaction = json.loads(case_file_bytes(case))["transaction"]
    amount = format_amount(int(transaction["amount_minor"]), 2)
    assert facts[:4] == [
        "amount",
        f"{amount} {transaction['asset']}",
        "creditor",
        transaction["creditor"],
    ]
    assert recorder.requests == [page.as_uri()]
    assert recorder.errors == []


def test_second_receipt_replaces_previous_result(
    offline_tab: tuple[Page, PageRecorder], tmp_path: Path
) -> None:
    tab, recorder = offline_tab
    valid_case, invalid_case = find_case("a payment expires"), find_case("two of four sign")
    (tmp_path / "genesis.json").write_bytes(case_genesis_bytes(valid_case))
    (tmp_path / "receipt.json").write_bytes(case_file_bytes(valid_case))
    tab.set_input_files("#file-genesis", tmp_path / "genesis.json")
    tab.set_input_files("#file-receipt", tmp_path / "receipt.json")
    assert read_verdict(tab) == "VERIFIED, assurance BFT: expired (SETTLE_BY_PASSED)"
    drop_file(tab, "receipt", case_file_bytes(invalid_case))
    tab.wait_for_selector("#verdict.bad")
    assert read_verdict(tab) == "NOT VERIFIED: this receipt proves nothing."
    last_check = tab.locator("#checks li").last
    assert last_check.locator(".mark").inner_text() == "FAIL"
    assert "fewer votes than a quorum" in last_check.inner_text()
    assert tab.locator("#facts").inner_text() == ""
    assert recorder.errors == []


def test_non_inclusion_proof_is_verified(offline_tab: tuple[Page, PageRecorder]) -> None:
    tab, recorder = offline_tab
    drop_file(tab, "genesis", FORMATS["genesis"]["file"].encode())
    drop_file(tab, "receipt", FORMATS["absence"]["file"].encode())
    assert read_verdict(tab) == "VERIFIED, assurance BFT: never ordered, and never can be"
    last_check = tab.locator("#checks li").last.inner_text()
    assert "the digest is absent: it would sort between entries 1 and 2 of 5" in last_check
    assert "the payment would fall between two adjacent ones" in last_check
    line = msgspec.json.format(FORMATS["absence"]["file"].encode(), indent=-1)
    drop_file(tab, "receipt", line)  # like the CLI, it accepts one-line JSON only for receipts
    expect(tab.locator("#verdict")).to_contain_text(
        "the absence file cannot be read (NON_CANONICAL"
    )
    assert recorder.errors == []


def test_state_record_is_shown_with_its_fields(offline_tab: tuple[Page, PageRecorder]) -> None:
    tab, recorder = offline_tab
    drop_file(tab, "genesis", FORMATS["genesis"]["file"].encode())
    drop_file(tab, "receipt", FORMATS["records"]["absent"].encode())
    assert read_verdict(tab) == "VERIFIED, assurance BFT: the state after height 1"
    assert "there was no such record" in tab.locator("#facts").inner_text()
    value = [1, 2, 0, 1, 1, [b"\x02" * 33], [["USD", 2**40]], []]
    drop_file(
        tab, "receipt", build_record_file(b"account/" + b"\xab" * 20, msgspec.msgpack.encode(value))
    )
    facts = tab.locator("#facts")
    expect(facts).to_contain_text("account/" + "ab" * 20)
    lines = facts.inner_text().splitlines()
    fields = dict(zip(lines[::2], lines[1::2], strict=True))
    assert (fields["participant"], fields["threshold"], fields["keys"]) == (
        "2",
        "1",
        f"[{'02' * 33}]",
    )
    assert (fields["balances"], fields["sent"]) == (f"asset USD, minor {2**40}", "none")
    drop_file(
        tab,
        "receipt",
        build_record_file(b"account/" + b"\xab" * 20, msgspec.msgpack.encode([2, "new"])),
    )
    expect(facts).to_contain_text("[2, new]")  # a format that the page does not recognize
    assert recorder.errors == []


def build_record_file(key: bytes, value: bytes) -> bytes:
    """Return a record file for a state with only this record, signed by the published genesis
    validators.
    """
    bucket = sha256(key).digest() + leaf_hash(key, value)
    block = make_block_proof(ExampleNetwork(), bucket_hash(bucket), 1_700_000_001_000)
    proof = StateProof(bucket, ())
    return record_to_bytes(ProvenRecord("tallystick/record", 1, key, value, NO_BLIND, proof, block))


def test_finding_is_shown_with_exact_amounts(offline_tab: tuple[Page, PageRecorder]) -> None:
    tab, recorder = offline_tab
    case = find_case("numbers that no double holds")
    receipt = json.loads(case_file_bytes(case))
    drop_file(tab, "genesis", case_genesis_bytes(case))
    drop_file(tab, "receipt", case_file_bytes(case))
    assert read_verdict(tab).startswith("VERIFIED")
    (finding,), asset = receipt["outcome"]["findings"], receipt["transaction"]["asset"]
    observed, limit = (
        format_amount(int(finding[name]), 2) for name in ("observed_minor", "threshold_minor")
    )
    facts = tab.locator("#facts").inner_text()
    assert f"rule {finding['rule']}\n" in facts
    assert f"{finding['outcome']}: saw {observed} {asset} of {limit} {asset}" in facts
    assert recorder.errors == []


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
def test_page_shows_payment_legs_and_captures_and_reasons(
    offline_tab: tuple[Page, PageRecorder], name: str, verdict: str, shown: list[str]
) -> None:
    tab, recorder = offline_tab
    case = find_case(f"levels 4 to 6: {name}")
    drop_file(tab, "genesis", case_genesis_bytes(case))
    drop_file(tab, "receipt", case_file_bytes(case))
    expect(tab.locator(f"#verdict.{verdict}")).to_be_visible()
    facts = tab.locator("#facts").inner_text()
    assert [text for text in shown if text not in facts] == []
    assert recorder.errors == []


def test_interim_receipt_is_not_shown_as_final(offline_tab: tuple[Page, PageRecorder]) -> None:
    tab, recorder = offline_tab
    case = find_case("a payment waits for money")
    drop_file(tab, "genesis", case_genesis_bytes(case))
    drop_file(tab, "receipt", case_file_bytes(case))
    expect(tab.locator("#verdict.interim")).to_have_text(
        "VERIFIED AS OF HEIGHT 1 ONLY, assurance BFT: queued (INSUFFICIENT_FUNDS). This outcome is not final"
    )
    assert recorder.errors == []


def test_single_line_receipt_is_accepted_but_non_canonical_is_refused(
    offline_tab: tuple[Page, PageRecorder],
) -> None:
    """This matches the behavior of `tallystick receipt verify`."""
    tab, recorder = offline_tab
    case = find_case("a payment settles")
    line = msgspec.json.format(case_file_bytes(case), indent=-1)
    drop_file(tab, "genesis", case_genesis_bytes(case))
    for spelling in (line, line + b"\n", line.replace(b":", b" : ")):
        drop_file(tab, "receipt", spelling)
        expect(tab.locator("#verdict")).to_have_text("VERIFIED, assurance BFT: settled")
        drop_file(tab, "receipt", b"")
        expect(tab.locator("#verdict")).to_contain_text("MALFORMED")
    for spelling in (
        line.replace(b'"lane":0', b'"lane":1,"lane":0', 1),
        line.replace(b'"USD"', b'"\\u0055SD"'),
    ):
        drop_file(tab, "receipt", spelling)
        expect(tab.locator("#verdict")).to_contain_text("NON_CANONICAL")
        drop_file(tab, "receipt", b"")
        expect(tab.locator("#verdict")).to_contain_text("MALFORMED")
    assert recorder.errors == []


def test_invalid_files_are_reported_without_running_markup(
    offline_tab: tuple[Page, PageRecorder],
) -> None:
    tab, recorder = offline_tab
    case = find_case("a payment settles")
    markup = "<img src=x onerror=\"document.title='run'\">"
    drop_file(tab, "genesis", case_genesis_bytes(case))
    drop_file(tab, "receipt", f'{{"format": "{markup}"}}'.encode(), markup)
    assert read_verdict(tab).startswith("NOT VERIFIED: the receipt file cannot be read (MALFORMED")
    assert tab.locator("#drop-receipt .name").inner_text() == markup
    assert tab.locator("img").count() == 0
    drop_file(tab, "genesis", b"{}")
    expect(tab.locator("#verdict")).to_contain_text("the genesis file cannot be read (MALFORMED")
    assert tab.title() == "Tallystick: verify a receipt"
    assert recorder.errors == []


def test_content_security_policy_blocks_connections(offline_tab: tuple[Page, PageRecorder]) -> None:
    """The page's content security policy blocks connections, independently of the browser being
    offline.
    """
    tab, recorder = offline_tab
    result = tab.evaluate("fetch('https://127.0.0.1:9/').then(() => 'sent', () => 'refused')")
    assert result == "refused"
    if not recorder.errors:
        tab.wait_for_event("console")
    assert any("Content Security Policy" in error for error in recorder.errors)


def test_browser_gives_expected_result_for_every_test_vector(
    offline_tab: tuple[Page, PageRecorder],
) -> None:
    tab, recorder = offline_tab
    cases = PUBLISHED["receipts"]
    inputs = [
        [encode_base64(case_file_bytes(case)), encode_base64(case_genesis_bytes(case))]
        for case in cases
    ]
    for case, result in zip(cases, tab.evaluate(VERIFY_SCRIPT, inputs), strict=True):
        verdict = json.loads(result)
        for name in ("height", "time_ms"):
            if name in verdict:
                verdict[name] = int(verdict[name])
        assert to_published_form(verdict) == case["expect"], case["name"]
    assert recorder.errors == []


def test_browser_rejects_flipped_bytes_with_published_reasons(
    offline_tab: tuple[Page, PageRecorder],
) -> None:
    tab, _ = offline_tab
    case = GENUINE[0]
    runs = PUBLISHED["flips"]["runs"][case["name"]]
    expected = [result for count, result in runs for _ in range(count)]
    inputs = [
        encode_base64(case_file_bytes(case)),
        encode_base64(case_genesis_bytes(case)),
        PUBLISHED["flips"]["xor"],
    ]
    assert tab.evaluate(FLIP_SCRIPT, inputs) == expected
    assert len(expected) > 3_000
