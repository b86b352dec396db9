"""Errors that name the right way after a first guess, such as an argument of another client."""

import functools
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import ParamSpec, TypeVar

from .errors import NotDoneError
from .operations import Compare, Operation
from .values import SEVERAL_KEYS, key_text

P = ParamSpec("P")
T = TypeVar("T")

#: A part of Python's own message, and the advice for it.
_ADVICE = (
    (r"(get|delete)\(\) takes", SEVERAL_KEYS),
    (r"put\(\) takes|argument '([ep]x|expir.*|.+ttl)'", "for a time to live, write ttl=60"),
    (
        r"argument '([nx]x|cas|etag|(only_?)?if.+|prev_?(exist|value|index)|revision|version)'",
        "for a condition, use if_revision of put or delete; 0 means a new key",
    ),
)


def advised(plan: Callable[P, T]) -> Callable[P, T]:
    """Adds advice to the error for wrong arguments, the only one that calling a generator has."""

    @functools.wraps(plan)
    def start(*args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return plan(*args, **kwargs)
        except TypeError as error:
            for pattern, advice in _ADVICE:
                if re.search(pattern, str(error), re.IGNORECASE):
                    raise TypeError(f"{error}; {advice}") from None
            raise

    return start


@contextmanager
def naming_keys(success: Sequence[Operation], compare: Sequence[Compare] = ()) -> Iterator[None]:
    """Is for transactions that the client has built. Replaces `success 2` in errors by the key."""
    try:
        yield
    except NotDoneError as error:
        if found := re.search(r"\b(compare|success) (\d+)\b", str(error)):
            for part in (compare if found[1] == "compare" else success)[int(found[2]) :][:1]:
                error.args = (str(error).replace(found[0], f"the key {key_text(part.key)!r}", 1),)
        raise
