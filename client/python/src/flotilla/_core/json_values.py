"""Parses the JSON of a value, and does not let a part of it disappear."""

import json
import math
import sys
from decimal import Decimal
from typing import Any

#: Programs write a float with up to this many digits. A number with more was never a float.
_FLOAT_DIGITS = 17


def parse(data: bytes, options: dict[str, Any]) -> Any:
    def parse_float(text: str) -> float | Decimal:
        number = float(text)
        digits = text.lower().partition("e")[0].replace(".", "").strip("-0")
        if digits and (number == 0 or math.isinf(number)):
            return Decimal(text)
        if len(digits) > _FLOAT_DIGITS or (
            len(digits) > sys.float_info.dig
            and text != repr(number)
            and Decimal(text) != Decimal(f"{number:.{len(digits) - 1}e}")
        ):
            raise ValueError(
                "a number has too many digits for a float: json(parse_float=decimal.Decimal) "
                "keeps them, and json(parse_float=float) rounds it"
            )
        return number

    def parse_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        if len(members := dict(pairs)) < len(pairs):
            raise ValueError(
                "a name comes twice: json(object_pairs_hook=list) keeps both members, and "
                "json(object_pairs_hook=dict) the last one"
            )
        return members

    hooks: dict[str, Any] = {"parse_float": parse_float}
    if b"-0" in data:
        hooks["parse_int"] = lambda text: -0.0 if text == "-0" else int(text)
    if "object_hook" not in options:
        hooks["object_pairs_hook"] = parse_object
    return json.loads(data, **hooks | options)
