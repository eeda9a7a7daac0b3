"""The ERC-20 contract of a test network's USD asset, for web3.py."""

from typing import Any

ERC20_ABI: list[dict[str, Any]] = [
    {"type": "constructor", "inputs": [], "stateMutability": "nonpayable"},
    *(
        {
            "type": "function",
            "name": name,
            "inputs": [{"internalType": kind, "name": "", "type": kind} for kind in takes],
            "outputs": [{"internalType": gives, "name": "", "type": gives}],
            "stateMutability": "view" if reads else "nonpayable",
        }
        for name, takes, gives, reads in (
            ("allowance", ("address", "address"), "uint256", True),
            ("approve", ("address", "uint256"), "bool", False),
            ("balanceOf", ("address",), "uint256", True),
            ("decimals", (), "uint8", True),
            ("name", (), "string", True),
            ("symbol", (), "string", True),
            ("totalSupply", (), "uint256", True),
            ("transfer", ("address", "uint256"), "bool", False),
            ("transferFrom", ("address", "address", "uint256"), "bool", False),
        )
    ),
    *(
        {
            "type": "event",
            "name": name,
            "anonymous": False,
            "inputs": [
                {"indexed": True, "internalType": "address", "name": one, "type": "address"},
                {"indexed": True, "internalType": "address", "name": other, "type": "address"},
                {"indexed": False, "internalType": "uint256", "name": "value", "type": "uint256"},
            ],
        }
        for name, one, other in (("Approval", "owner", "spender"), ("Transfer", "from", "to"))
    ),
]
"""The ABI of a typical ERC-20 contract, as solc emits it."""


def usd_contract(w3: Any) -> Any:
    return w3.eth.contract(w3.provider.assets["USD"], abi=ERC20_ABI)
