"""Refuses misspelled variables by the rule of the command, in cluster/daemon/unknown-names.ts."""

import os
import re
from collections.abc import Container

#: The variables that the client reads, each with the argument that takes its place.
_ARGUMENTS = {
    "ENDPOINTS": "endpoints",
    "TOKEN": "token",
    "CA": "ca",
    "CERT": "cert",
    "KEY": "key",
    "CONTEXT": "context",
    "CONTEXTS": None,
    "TIMEOUT": "timeout",
    "HTTP_PORT": "endpoints",
}
#: Variables of the compose file, which resemble FLOTILLA_HTTP_PORT.
_OF_TOOLS = re.compile(r"FLOTILLA_HTTP_PORT_[0-9]+")
#: Shorter names differ from too many others by one slip.
_LENGTH_MIN = 4


def refuse_misspelled(given: Container[str | None]) -> None:
    """Raises for a near miss of a variable, unless `given` has the argument of that variable."""
    known = {f"FLOTILLA_{end}": argument for end, argument in _ARGUMENTS.items()}
    for name, value in os.environ.items():
        if not value or name in known or _OF_TOOLS.fullmatch(name):
            continue
        meant = next((each for each in known if _is_near(name, each)), None)
        if meant is None or known[meant] in given or os.environ.get(meant) == value:
            continue
        if not re.match("(tcp|udp|sctp):", value):
            raise ValueError(f"{name} is not a setting; did you mean {meant}? Rename or unset it")


def _is_near(name: str, known: str) -> bool:
    typed, right = (re.sub("[-_.]", "", each.upper()) for each in (name, known))
    stems = [re.sub("S?(FILE|PATH|DIR|MS)?$", "", each, count=1) for each in (typed, right)]
    if len(stems[1]) - len("FLOTILLA") < _LENGTH_MIN:
        return stems[0] == stems[1]
    return _is_one_slip(typed, right) or _is_one_slip(stems[0], stems[1])


def _is_one_slip(a: str, b: str) -> bool:
    """Returns whether at most one letter is added, missing, wrong, or swapped with the next."""
    at = len(os.path.commonprefix([a, b]))
    a, b = a[at:], b[at:]
    return b in (a[1:], b[:1] + a, b[:1] + a[1:], a[1:2] + a[:1] + a[2:])
