"""Opens a browser session on a production bank's web pages."""

from types import SimpleNamespace
from urllib.parse import urlsplit

from localnet.network import BOOKS
from localnet.production_bank import ProductionBank
from tests.books.page_client import PageClient
from tests.security.raw_client import RawHttpsClient


def connect_to_books(bank: ProductionBank) -> RawHttpsClient:
    url, certificate = bank.party.get_endpoint(BOOKS)
    return RawHttpsClient("127.0.0.1", urlsplit(url).port, certificate.read_text())


def sign_in(bank: ProductionBank, token: str) -> PageClient:
    return PageClient(SimpleNamespace(edge=connect_to_books(bank))).sign_in(token)
