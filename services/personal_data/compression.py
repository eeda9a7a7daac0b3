"""Compresses records before they are encrypted: raw DEFLATE (RFC 1951) with a preset dictionary.

The dictionary is part of the stored format, so a change requires another format byte in `vault`.
It has only markup and field names. One that is trained on real messages would retain their IBANs.
"""

import zlib
from typing import Final

from msgspec import msgpack

COMPRESSED_BYTES_MIN: Final = 200
"""Shorter records have no markup."""
_WINDOW_BITS: Final = 13
_LEVEL: Final = 3
_MEMORY_LEVEL: Final = 5
"""With the small window, this makes a compressor cheap to create."""

_NAMESPACE: Final = '<Document xmlns="urn:iso:std:iso:20022:tech:xsd:'
_MARKUP: Final = (
    f'{_NAMESPACE}pain.001.001.09"><CstmrCdtTrfInitn></NbOfTxs><CtrlSum></CtrlSum><InitgPty><Nm>'
    "</Nm></InitgPty></GrpHdr><PmtInf><PmtInfId></PmtInfId><PmtMtd>TRF</PmtMtd><ReqdExctnDt><Dt>"
    '</Dt></ReqdExctnDt><Amt><InstdAmt Ccy="USD"></InstdAmt></Amt></PmtInf></CstmrCdtTrfInitn>'
    "<PmtTpInf><SvcLvl><Cd>SEPA</Cd></SvcLvl><LclInstrm><Cd>INST</Cd></LclInstrm></PmtTpInf>"
    "<AccptncDtTm><AdrLine></AdrLine><Othr><ClrSysMmbId><Strd><CdtrRefInf><StsRsnInf><Rsn>"
    f'<?xml version="1.0" encoding="UTF-8"?>\n{_NAMESPACE}pacs.002.001.10"><FIToFIPmtStsRpt>'
    "</CreDtTm></GrpHdr><TxInfAndSts><OrgnlGrpInf><OrgnlMsgId></OrgnlMsgId><OrgnlMsgNmId>"
    "pacs.008.001.08</OrgnlMsgNmId><OrgnlCreDtTm></OrgnlCreDtTm></OrgnlGrpInf><OrgnlInstrId>"
    "</OrgnlInstrId><OrgnlEndToEndId></OrgnlEndToEndId><OrgnlTxId></OrgnlTxId><OrgnlUETR>"
    "</OrgnlUETR><TxSts>ACSC</TxSts><FctvIntrBkSttlmDt><DtTm></DtTm></FctvIntrBkSttlmDt>"
    "<AcctSvcrRef></AcctSvcrRef><ClrSysRef></ClrSysRef></TxInfAndSts></FIToFIPmtStsRpt>"
    f'{_NAMESPACE}pacs.008.001.08"><FIToFICstmrCdtTrf><GrpHdr><MsgId></MsgId><CreDtTm></CreDtTm>'
    "<NbOfTxs>1</NbOfTxs><SttlmInf><SttlmMtd>CLRG</SttlmMtd></SttlmInf></GrpHdr><CdtTrfTxInf>"
    "<PmtId><InstrId></InstrId><EndToEndId></EndToEndId><TxId></TxId><UETR></UETR></PmtId>"
    '<IntrBkSttlmAmt Ccy="EUR"></IntrBkSttlmAmt><IntrBkSttlmDt></IntrBkSttlmDt><ChrgBr>SHAR'
    "</ChrgBr><InstgAgt><FinInstnId><BICFI></BICFI></FinInstnId></InstgAgt><InstdAgt><FinInstnId>"
    "<BICFI></BICFI></FinInstnId></InstdAgt><Dbtr><Nm></Nm><PstlAdr><StrtNm></StrtNm><BldgNb>"
    "</BldgNb><PstCd></PstCd><TwnNm></TwnNm><Ctry></Ctry></PstlAdr></Dbtr><DbtrAcct><Id><IBAN>"
    "</IBAN></Id></DbtrAcct><DbtrAgt><FinInstnId><BICFI></BICFI></FinInstnId></DbtrAgt><CdtrAgt>"
    "<FinInstnId><BICFI></BICFI></FinInstnId></CdtrAgt><Cdtr><Nm></Ctry></PstlAdr></Cdtr>"
    "<CdtrAcct><Id><IBAN></IBAN></Id></CdtrAcct><RmtInf><Ustrd></Ustrd></RmtInf></CdtTrfTxInf>"
    "</FIToFICstmrCdtTrf></Document>"
)
_FIELD_NAMES: Final = (
    "message_id created settlement_method ids instruction end_to_end transaction uetr amount "
    "currency minor settlement_date priority charge_bearer instructing bic lei clearing_system "
    "member_id name instructed debtor name bic lei other_ids town country birth has_address_lines "
    "debtor_account iban number currency alias debtor_agent creditor_agent creditor "
    "creditor_account purpose remittance texts references documents structured from_time "
    "reject_time till_time"
)
DICTIONARY: Final = _MARKUP.encode() + msgpack.encode(
    [item for name in _FIELD_NAMES.split() for item in (name, None)]
)


def compress(data: bytes) -> bytes:
    compressor = zlib.compressobj(
        _LEVEL, wbits=-_WINDOW_BITS, memLevel=_MEMORY_LEVEL, zdict=DICTIONARY
    )
    return compressor.compress(data) + compressor.flush()


def decompress(data: bytes) -> bytes:
    """Reverse `compress`. The caller must have authenticated `data`."""
    return zlib.decompressobj(-_WINDOW_BITS, DICTIONARY).decompress(data)
