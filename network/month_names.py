"""The names of the months in the languages that users' files commonly have."""

from typing import Final

_MONTH_NAMES: Final = (
    "jan january januar januari jänner janv janvier janeiro",
    "feb febr february februar februari febrero febbraio févr février fevrier fevereiro",
    "mar march mär märz maerz mrz mars marts marzo maart março",
    "apr april aprile avr avril abril",
    "may mai mayo maggio mei maio",
    "jun june juni juin junio giugno junho",
    "jul july juli juil juillet julio luglio julho",
    "aug august augusti augustus août aout agosto",
    "sep sept september septembre septiembre settembre setembro",
    "oct october okt oktober octobre octubre ottobre outubro",
    "nov november novembre noviembre novembro",
    "dec december dez dezember déc décembre decembre diciembre dicembre dezembro",
)
MONTH_NUMBERS: Final = {
    name: number for number, names in enumerate(_MONTH_NAMES, 1) for name in names.split()
}
"""Months by their lower-case names. A prefix is not enough: the Finnish marraskuu is November."""
