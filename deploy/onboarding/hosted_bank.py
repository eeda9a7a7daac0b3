"""Verifies the descriptor of a bank that wants to use another bank's validator."""

from pathlib import Path

from tallystick.common.errors import OperationalError
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.party_descriptor import PartyDescriptor
from tallystick.node.config import NodeConfig
from tallystick.wallet.transport.descriptor_file import read_bank_descriptor, read_descriptor
from tallystick.wallet.transport.network_file import load_genesis


def read_hosted_bank(
    settings: NodeConfig, descriptor: Path, bank_id: int
) -> tuple[PartyDescriptor, Genesis]:
    """Return the descriptor of bank `bank_id`, and the genesis document that it belongs to."""
    if settings.role != "member":
        raise OperationalError(
            f"{settings.name} is an observer, and only a validator accepts transactions"
        )
    genesis = load_genesis(settings.genesis)
    bank = read_descriptor(descriptor)
    if bank.entry not in genesis.participants:  # otherwise the founder's root keys signed it
        bank = read_bank_descriptor(descriptor, genesis)
        if (founder := Banks.of(genesis).get(bank.participant)) is not None:
            raise OperationalError(f"{descriptor} claims the number of {founder.name}")
    if bank.participant != bank_id:
        raise OperationalError(f"{descriptor} is for bank number {bank.participant}, not {bank_id}")
    return bank, genesis
