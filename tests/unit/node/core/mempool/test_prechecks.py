"""Tests that a pending payment is queued under its bank even if the account's keys change after it
arrives.
"""

from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.transactions import OpenAccount, ReplaceKeys, Transaction
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.mempool.pool import UNKNOWN_BANK, Mempool, PendingTransaction
from tests.sim.crypto import spend_public
from tests.unit.node.core.lab import Lab
from tests.unit.node.core.mempool.test_pool import ME, waiting

OLD, NEW, BANK = 1, 41, 1


def waits(lab: Lab, draft: Transaction, key: int, bank: int) -> PendingTransaction:
    """Queue a transaction under `bank` on validator 3 only, which is not the leader."""
    body = lab.bodies.check(lab.sign(draft, key))
    assert isinstance(body, CheckedBody)
    found = PendingTransaction(body, bank, NodeId(2), b"")
    assert lab.core(3).pool.add(found)
    return found


def test_replaced_keys_change_whose_the_waiting_payments_are() -> None:
    lab = Lab()
    old = waits(lab, lab.transfer(BANK), OLD, BANK)
    new = waits(lab, lab.transfer(BANK), NEW, UNKNOWN_BANK)
    other = waits(lab, lab.transfer(2), 2, 2)
    common = lab.transfer(BANK)
    rotation = ReplaceKeys(
        common.chain, common.lane, common.account, common.id, common.valid_until_ms,
        common.payload_root, common.account, (spend_public(NEW),), 1,
    )  # fmt: skip
    assert lab.answer(0, lab.sign(rotation, OLD)).state == "final"
    assert (old.bank, new.bank, other.bank) == (UNKNOWN_BANK, BANK, 2)
    assert lab.core(3).pool.heads().keys() == {UNKNOWN_BANK, BANK, 2}


def test_an_accounts_first_payment_is_its_banks_once_the_account_is_open() -> None:
    lab = Lab()
    account = account_id(lab.purse.chain, ParticipantId(BANK), 1)
    early = waits(lab, lab.transfer(BANK, account=account), NEW, UNKNOWN_BANK)
    common = lab.transfer(BANK)
    opening = OpenAccount(
        common.chain, common.lane, common.account, common.id, common.valid_until_ms,
        common.payload_root, (spend_public(NEW),), 1, 0, bytes(16),
    )  # fmt: skip
    assert lab.answer(0, lab.sign(opening, OLD)).state == "final"
    assert early.bank == BANK


def test_what_is_filed_anew_keeps_its_place_in_line_and_its_room() -> None:
    pool = Mempool(ME)
    first, second, third = (waiting(bank) for bank in (1, 2, 1))
    for each in (first, second, third):
        pool.add(each)
    room = pool.room_of_bank(1), pool.room_of_bank(2)
    pool.file(first, 2)
    pool.file(first, 2)
    assert pool.heads() == {1: (third.body.body_id, 3), 2: (first.body.body_id, 1)}
    assert (pool.room_of_bank(1), pool.room_of_bank(2)) == (room[0] + 1, room[1] - 1)
    pool.claim([second.body.body_id])
    pool.file(second, 1)
    assert pool.heads()[1] == (third.body.body_id, 3), "it is in a proposal"
    pool.put_back()
    assert pool.heads()[1] == (second.body.body_id, 2)
    pool.remove([each.body.body_id for each in (first, second, third)])
    assert (pool.ready, pool.heads()) == (0, {})
