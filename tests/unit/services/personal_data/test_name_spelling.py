"""Spellings of one name have the same search key."""

import pytest

from tallystick.services.personal_data.name_spelling import derive_name_key


@pytest.mark.parametrize(
    "spellings",
    [
        ("Sören Möller", "MOELLER, Soeren", "Soren Moller", "Søren Møller"),
        ("Hélène D’Arcy", "Helene D'Arcy", "Helene D´Arcy", "darcy helene"),
        ("Åsa Groß-Łuk", "Aasa Gross Luk"),
        ("Иван Петров", "Petrov, Ivan"),
        ("Brun S.A.", "BRUN SA"),
    ],
)
def test_spellings_of_a_name_have_one_key(spellings):
    assert len(set(map(derive_name_key, spellings))) == 1


def test_similar_names_have_different_keys():
    names = "Anna Berg", "Ana Berg", "Anne Berg", "Berg", "王伟", "王芳"
    assert len(set(map(derive_name_key, names))) == len(names)
