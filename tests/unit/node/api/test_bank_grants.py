"""A hosted bank's customer tokens read no more than that bank could."""

from dataclasses import replace

import pytest

from tallystick.network.wire.errors import Refused
from tallystick.node.api.visibility import (
    allow_bank_grant,
    check_account_access,
    may_see_attestations,
)
from tallystick.server.auth.tokens import Principal, Scope
from tests.unit.node.api.api_caller import BANK, SHOP, ApiCaller


def test_token_reads_only_its_listed_accounts_at_the_issuing_bank():
    network = ApiCaller().harness
    own, unlisted, foreign = network.customer, network.root(BANK), network.root(SHOP)
    token = Principal("", frozenset(), BANK, frozenset({own, foreign}))
    assert not allow_bank_grant(token).scopes

    customer = allow_bank_grant(replace(token, has_bank_grant=True))
    assert customer.scopes == {Scope.READ_ACCOUNTS}
    assert not may_see_attestations(customer)
    check_account_access(customer, own, network.reader.account(own))
    for account in (unlisted, foreign):
        with pytest.raises(Refused, match="FOREIGN_ACCOUNT"):
            check_account_access(customer, account, network.reader.account(account))
