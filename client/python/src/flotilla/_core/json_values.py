"""Parses the JSON of a value, and does not let a part of it disappear in silence."""

import json
import math
import sys
from decimal import Decimal
from typing import Any

from .runtime import warn

#: Programs write a float with up to this many digits. A number with more was never a float.
_FLOAT_DIGITS = 17


def parse(data: bytes, options: dict[str, Any]) -> Any:
    losses: set[str] = set()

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
            losses.add("a number is rounded: json(parse_float=decimal.Decimal) keeps its digits")
        return number

    def parse_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        if len(members := dict(pairs)) < len(pairs):
            losses.add("a name comes twice: json(object_pairs_hook=list) keeps both members")
        return members

    hooks: dict[str, Any] = {"parse_float": parse_float}
    if b"-0" in data:
        hooks["parse_int"] = lambda text: -0.0 if text == "-0" else int(text)
    if "object_hook" not in options:
        hooks["object_pairs_hook"] = parse_object
    value = json.loads(data, **hooks | options)
    for loss in sorted(losses):
        warn(loss)
    return value
