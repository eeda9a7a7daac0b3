"""A wallet that executes its transactions on an in-memory ledger."""

from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.proofs.receipts import BlockProof
from tallystick.network.proofs.state_proof import StateProof
from tallystick.network.proofs.state_records import ProvenRecord, parse_record_name
from tallystick.network.wire.blocks import Header, Result
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.ids import NodeId
from tallystick.wallet._api.governance import PlannedChange
from tallystick.wallet.client import Wallet
from tallystick.wallet.keys.signers import LocalSigner
from tallystick.wallet.reads.protocol_level import NetworkLevel
from tallystick.wallet.transport.network_file import EndpointEntry, NetworkFile
from tests.vectors.levels.history_builder import HistoryBuilder


class InMemoryWallet(Wallet):
    """A governor's wallet that reads from an in-memory ledger and submits to its next block."""

    def __init__(self, level: int = NEWEST) -> None:
        self.play, self._level = HistoryBuilder(level), level
        dummy_endpoint = EndpointEntry("nowhere", "https://127.0.0.1:1", "00" * 32)
        network = NetworkFile("town", self.play.ledger.genesis, (dummy_endpoint,))
        super().__init__(network, LocalSigner(bytes([1]) * 32), now_ms=lambda: self.play.time_ms)

    async def _read_named_record(self, name: str, *, for_file: bool) -> ProvenRecord:
        ledger, key = self.play.ledger, parse_record_name(name)
        account = ledger.accounts.get(key.removeprefix(b"account/"))
        value = account.encode() if account is not None else ledger.records.get(key)
        header_fields = (
            1,
            ledger.chain,
            0,
            0,
            ledger.height,
            ZERO,
            ZERO,
            self.play.time_ms,
            NodeId(0),
            ZERO,
        )
        certificate = Certificate(2, 0, 0, ledger.height, ZERO, ZERO, ())
        block = BlockProof(Header(*header_fields), Result(ZERO, ZERO, ZERO), certificate, None, ())
        return ProvenRecord("tallystick/record", 1, key, value, ZERO, StateProof(b"", ()), block)

    async def level(self) -> NetworkLevel:
        return NetworkLevel(self._level, (), 1, 1, 1)

    def settle(self, *planned: PlannedChange) -> list[int]:
        """Sign and execute changes in one block. The result has 0 for each change that settled."""
        return self.play.block(*(self.sign(plan.transaction).raw for plan in planned))
