"""Tests the HTTP session that wallets use."""

import asyncio
import ssl

import aiohttp
import pytest

from tallystick.network.transport.tls import create_tls_identity
from tallystick.wallet.transport.http import open_session


async def test_session_closes_cleanly_after_abandoning_a_tls_connection(tmp_path):
    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"not HTTP\r\n\r\n")
        await reader.read()
        writer.close()

    create_tls_identity("node", tmp_path / "key", tmp_path / "certificate")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "certificate", tmp_path / "key")
    server = await asyncio.start_server(respond, "127.0.0.1", 0, ssl=context)
    async with server, open_session() as session:
        with pytest.raises(aiohttp.ClientResponseError):
            await session.get(f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}", ssl=False)
