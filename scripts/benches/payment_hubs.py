"""Plays two banks' payment hubs, and checks that each payment is reported exactly once."""

import asyncio
import os
import re
import time
import uuid
from collections import deque
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from datetime import UTC, datetime
from functools import cache
from itertools import chain, cycle, islice
from pathlib import Path
from typing import NamedTuple

import aiohttp

from benches.http_connection import HttpConnection
from localnet.errors import ScriptError
from localnet.gateway import hand_in
from tallystick.network.transport.https_client import pinned_tls_context
from tallystick.server.bounds import IDLE_CONNECTION_S, REQUESTS_PER_PRINCIPAL_MAX

POLL_S = 0.025
RETRY_S = 0.1
"""Pause before a request is sent again after a 429, a PDNG or a connection error."""
KEEP_ALIVE_S = IDLE_CONNECTION_S - 15
"""Shorter than the gateway's limit, so that no request is sent on a connection that it closes."""
STATUS, MESSAGE = "ACSC", "delivered message"
DEBIT, CREDIT = "payer's camt.054", "payee's camt.054"
OFFER_STATUS = "payee's ACSC"
INSTANT = "instant"
"""The channel of instant payments, which are posted over HTTPS."""
ANSWERS_MAX = 200
"""Answers in one pacs.002, which must stay small enough for the gateway's instant lane."""
OVERLOAD_CONNECTIONS = 800
"""More than a gateway serves for one client at a time, and fewer than it keeps open."""
_UETR = re.compile(rb"UETR>([0-9a-f-]{36})<")
_AGENTS_XML = "".join(
    f"<{tag}><FinInstnId><BICFI>{bic}</BICFI></FinInstnId></{tag}>"
    for tag, bic in (("InstgAgt", "BANKDEFF"), ("InstdAgt", "BANKFRPP"))
)
_PARTIES_XML = (
    "<Dbtr><Nm>Company</Nm><PstlAdr><TwnNm>Bonn</TwnNm><Ctry>DE</Ctry></PstlAdr></Dbtr><DbtrAcct><Id><IBAN>DE89370400440532013000</IBAN></Id></DbtrAcct>"
    "<DbtrAgt><FinInstnId><BICFI>BANKDEFF</BICFI></FinInstnId></DbtrAgt><CdtrAgt><FinInstnId><BICFI>BANKFRPP</BICFI></FinInstnId></CdtrAgt>"
)


class GatewayAddress(NamedTuple):
    """How a hub reaches its gateway."""

    folder: Path
    port: int
    certificate: Path
    token: str

    @property
    def url(self) -> str:
        return f"https://127.0.0.1:{self.port}"

    def build_request(self, route: str, body: bytes = b"") -> bytes:
        head = f"{route} HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Bearer {self.token}\r\n"
        return f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body


ConnectionPool = asyncio.LifoQueue[tuple[GatewayAddress, HttpConnection]]


def build_transfer_xml(number: int, creditor: str = "") -> str:
    """Return a pacs.008 with a new UETR, from bank-a to bank-b."""
    return (
        '<Document xmlns="urn:iso:std:iso:20022:tech:xsd:pacs.008.001.08"><FIToFICstmrCdtTrf><GrpHdr>'
        f"<MsgId>M-{number}</MsgId><CreDtTm>2026-12-24T09:00:00Z</CreDtTm><NbOfTxs>1</NbOfTxs><SttlmInf><SttlmMtd>CLRG</SttlmMtd></SttlmInf>"
        f"</GrpHdr><CdtTrfTxInf><PmtId><EndToEndId>E-{number}</EndToEndId><UETR>{uuid.uuid4()}</UETR></PmtId>"
        '<IntrBkSttlmAmt Ccy="EUR">1.25</IntrBkSttlmAmt><IntrBkSttlmDt>2020-12-24</IntrBkSttlmDt><ChrgBr>SHAR</ChrgBr>'
        f"{_AGENTS_XML}{_PARTIES_XML}<Cdtr><Nm>{creditor or f'Creditor {number}'}</Nm><PstlAdr><TwnNm>Paris</TwnNm><Ctry>FR</Ctry></PstlAdr></Cdtr>"
        f"<CdtrAcct><Id><Othr><Id>{number}</Id></Othr></Id></CdtrAcct></CdtTrfTxInf></FIToFICstmrCdtTrf></Document>\n"
    )


def take_files(folder: Path) -> Iterator[bytes]:
    for name in os.listdir(folder):  # noqa: PTH208  # `glob` costs several times as much
        if name.endswith(".xml"):
            file = folder / name
            yield file.read_bytes()
            file.unlink()


def is_settled(response: bytes) -> bool:
    """Return whether a status report is ACSC and not PDNG. Raise `ScriptError` for any other."""
    if not re.search(rb"<TxSts>(ACSC|PDNG)<", response):
        raise ScriptError(f"a clean payment did not settle: {response.decode()}")
    return b"<TxSts>ACSC<" in response


def open_session(gateway: GatewayAddress) -> aiohttp.ClientSession:
    context = pinned_tls_context(gateway.certificate)
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(limit=0, ssl=context, keepalive_timeout=KEEP_ALIVE_S),
        headers={"Authorization": f"Bearer {gateway.token}"},
    )


def generate_new_payments(names: Iterator[str]) -> Iterator[str]:
    """Yield pacs.008 messages, each with a TxId, a remittance text and two new parties."""
    for number, (debtor, creditor) in enumerate(zip(names, names, strict=False)):
        account = f"37040044{number:010}"
        iban = f"DE{98 - int(f'{account}131400') % 97:02}{account}"
        remittance = f"<RmtInf><Ustrd>Invoice {number} of 24 December</Ustrd></RmtInf>"
        yield (
            build_transfer_xml(number, creditor)
            .replace("<UETR>", f"<TxId>T-{number}</TxId><UETR>")
            .replace("<Nm>Company<", f"<Nm>{debtor}<")
            .replace("DE89370400440532013000", iban)
            .replace("<TwnNm>", f"<StrtNm>Station Road {number}</StrtNm><TwnNm>")
            .replace("</CdtrAcct>", f"</CdtrAcct>{remittance}")
        )


def make_instant(message: bytes) -> bytes:
    """Return a pacs.008 as an instant payment that the customer orders now."""
    instrument = b"</PmtId><PmtTpInf><LclInstrm><Cd>INST</Cd></LclInstrm></PmtTpInf>"
    acceptance = f"<AccptncDtTm>{datetime.now(UTC).isoformat()}</AccptncDtTm><ChrgBr>"
    return message.replace(b"</PmtId>", instrument).replace(b"<ChrgBr>", acceptance.encode())


def build_acceptance(uetrs: Sequence[str]) -> bytes:
    """Return a pacs.002 that accepts offers."""
    answers = "".join(
        f"<TxInfAndSts><OrgnlUETR>{uetr}</OrgnlUETR><TxSts>ACCP</TxSts></TxInfAndSts>"
        for uetr in uetrs
    )
    return (
        '<Document xmlns="urn:iso:std:iso:20022:tech:xsd:pacs.002.001.10"><FIToFIPmtStsRpt><GrpHdr>'
        f"<MsgId>{uuid.uuid4().hex}</MsgId><CreDtTm>{datetime.now(UTC).isoformat()}</CreDtTm>"
        f"</GrpHdr>{answers}</FIToFIPmtStsRpt></Document>"
    ).encode()


class PaymentHubs:
    """Sends messages to the payer's first gateway, or with `spread` to each in turn, and consumes
    both banks' folders.
    """

    def __init__(
        self,
        payers: Sequence[GatewayAddress],
        payee: GatewayAddress,
        session: aiohttp.ClientSession,
        messages: Iterator[str],
        spread: bool = False,
    ) -> None:
        self._payers, self._session = cycle(payers if spread else payers[:1]), session
        self._payee, self._answers = payee, asyncio.Queue[str]()
        self._messages, self._prepared = messages, deque[str]()
        self._folders = {
            STATUS: [payer.folder / "out" for payer in payers],
            MESSAGE: [payee.folder / "received"],
            DEBIT: [payer.folder / "booked" for payer in payers],
            CREDIT: [payee.folder / "booked"],
        }
        self._expected: dict[tuple[str, str], asyncio.Future[None]] = {}
        """The files that have not appeared yet, by kind and UETR."""
        self._request_slots = asyncio.Semaphore(REQUESTS_PER_PRINCIPAL_MAX)
        self.sent = 0
        self.connection_errors = 0

    def prepare_messages(self, count: int) -> None:
        """Generate the next `count` messages, so that a measurement does not include that work."""
        self._prepared.extend(islice(self._messages, max(0, count - len(self._prepared))))

    async def open_connections(self, in_flight: int) -> None:
        """Fill the connection pool while the gateway is idle, as the plain rate's client does."""

        async def open_connection() -> None:
            with suppress(aiohttp.ClientConnectionError):  # a payment will open another
                async with self._session.get(f"{next(self._payers).url}/healthz") as response:
                    response.raise_for_status()
                    await response.read()

        # The pool grows in steps, because hundreds of concurrent TLS handshakes can time out.
        for count in reversed(range(min(in_flight, REQUESTS_PER_PRINCIPAL_MAX), 0, -64)):
            await asyncio.gather(*(open_connection() for _ in range(count)))

    async def pay(self, channel: str) -> float:
        """Send one payment, and return the milliseconds until it is complete."""
        message, uetr, files = self._prepare_payment()
        started_s = time.monotonic()
        if channel == "folder":
            hand_in(next(self._payers).folder, f"{uetr}.xml", message)
            await files[STATUS]
        elif channel == INSTANT:
            status = self._expected[OFFER_STATUS, uetr] = asyncio.Future[None]()
            await self._post_until_settled(make_instant(message))
            await status
        else:
            async with self._request_slots:
                await self._post_until_settled(message)
        await files[MESSAGE]
        return 1_000 * (time.monotonic() - started_s)

    @asynccontextmanager
    async def open_overload_pool(self) -> AsyncIterator[ConnectionPool]:
        """Open raw connections. With aiohttp, a refusal would cost the hub more CPU time than the
        gateway, on the same cores.
        """
        loop, pool = asyncio.get_running_loop(), ConnectionPool()
        create_context = cache(pinned_tls_context)
        with ExitStack() as stack:
            for gateway in islice(self._payers, OVERLOAD_CONNECTIONS):
                context = create_context(gateway.certificate)
                transport, connection = await loop.create_connection(
                    HttpConnection, "127.0.0.1", gateway.port, ssl=context
                )
                stack.callback(transport.close)
                # At its limit, a gateway closes unauthenticated connections first.
                await connection.send(gateway.build_request("GET /v1/iso20022/none"))
                pool.put_nowait((gateway, connection))
            yield pool

    async def offer(self, pool: ConnectionPool) -> bool:
        """Post a payment, and wait until it is complete. Return False if it is refused with 429."""
        message, uetr, files = self._prepare_payment()
        gateway, connection = await pool.get()
        status, content = await connection.send(gateway.build_request("POST /v1/iso20022", message))
        pool.put_nowait((gateway, connection))
        if status == 429:
            self.sent -= 1
            for kind in files:
                del self._expected[kind, uetr]
            return False
        is_settled(content)
        await asyncio.gather(files[STATUS], files[MESSAGE])
        return True

    def _prepare_payment(self) -> tuple[bytes, str, dict[str, asyncio.Future[None]]]:
        """Return a new message, its UETR, and the files that are expected for it."""
        message = self._prepared.popleft().encode()
        uetr = _UETR.findall(message)[0].decode()
        files = {kind: asyncio.Future[None]() for kind in self._folders}
        self._expected |= {(kind, uetr): file for kind, file in files.items()}
        self.sent += 1
        return message, uetr, files

    async def consume_folders(self, timeout_s: float) -> None:
        """Read and delete the gateways' files until cancelled.

        Raises:
            ScriptError: A payment is rejected or reported twice, or no expected file has appeared
                for `timeout_s`.
        """
        progress_s = time.monotonic()
        while time.monotonic() - progress_s < timeout_s:
            await asyncio.sleep(POLL_S)
            if self._consume_files() or not self._expected:
                progress_s = time.monotonic()
        kind, uetr = next(iter(self._expected))
        raise ScriptError(
            f"{len(self._expected)} files are missing after {timeout_s} s, "
            f"such as the {kind} for {uetr}"
        )

    async def accept_offers(self) -> None:
        """Answer the offers that `consume_folders` finds, until cancelled."""
        async with open_session(self._payee) as session:
            while True:
                uetrs = [await self._answers.get()]
                while len(uetrs) < ANSWERS_MAX and not self._answers.empty():
                    uetrs.append(self._answers.get_nowait())
                url, answer = f"{self._payee.url}/v1/iso20022", build_acceptance(uetrs)
                async with session.post(url, data=answer, raise_for_status=True) as response:
                    await response.read()

    async def wait_for_all_files(self) -> None:
        """Wait until every payment also has a camt.054 at both banks."""
        await asyncio.gather(*self._expected.values())

    def _consume_files(self) -> bool:
        """Consume the files that are there now, and return whether one of them was expected."""
        expected_count = len(self._expected)
        offers = filter(Path.is_dir, [self._payee.folder / "offers"])
        for kind, folders in (OFFER_STATUS, offers), *self._folders.items():
            for content in chain.from_iterable(map(take_files, folders)):
                if kind == OFFER_STATUS and b"<TxSts>" not in content:
                    self._answers.put_nowait(_UETR.findall(content)[0].decode())
                    continue
                if kind in (STATUS, OFFER_STATUS) and not is_settled(content):
                    continue
                if match := _UETR.search(content):  # the entry for the payer's funding has none
                    uetr = match[1].decode()
                    if (file := self._expected.pop((kind, uetr), None)) is None:
                        raise ScriptError(f"the payment {uetr} has a second {kind}")
                    file.set_result(None)
        return len(self._expected) < expected_count

    async def _post_until_settled(self, message: bytes) -> None:
        url = f"{next(self._payers).url}/v1/iso20022"
        while True:
            status, content = await self._post(url, message)
            if status != 429 and is_settled(content):
                return
            await asyncio.sleep(RETRY_S)

    async def _post(self, url: str, message: bytes) -> tuple[int, bytes]:
        """Return the response's status and body, and resend after a connection error."""
        while True:
            try:
                async with self._session.post(url, data=message) as response:
                    return response.status, await response.read()
            except aiohttp.ClientConnectionError:
                self.connection_errors += 1
            await asyncio.sleep(RETRY_S)
