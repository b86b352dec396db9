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
#: Names that other programs use for their addresses.
_OF_ENDPOINTS = re.compile("FLOTILLA_(URLS?|ADDRS?|ADDRESS(ES)?|HOSTS?)")
#: Shorter names differ from too many others by one slip.
_LENGTH_MIN = 4


def refuse_misspelled(given: Container[str | None]) -> None:
    """Raises for a near miss or a synonym of a variable, unless it is set or `given` has it."""
    known = {f"FLOTILLA_{end}": argument for end, argument in _ARGUMENTS.items()}
    for name in os.environ:
        if name in known or _OF_TOOLS.fullmatch(name) or not value_of(name):
            continue
        synonym = "FLOTILLA_ENDPOINTS" if _OF_ENDPOINTS.fullmatch(name) else None
        meant = next((each for each in known if _is_near(name, each)), synonym)
        if meant is not None and known[meant] not in given and not value_of(meant):
            raise ValueError(f"{name} is not a setting; did you mean {meant}? Rename or unset it")


def value_of(name: str) -> str:
    """A variable that Kubernetes or Docker has set for a service counts as empty."""
    value = os.environ.get(name, "")
    return "" if name.endswith("_PORT") and re.match("(tcp|udp|sctp):", value) else value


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
