"""What a client has seen, for reads with the consistency `session`."""

import re
from collections.abc import Mapping

_HEADER = "flotilla-session"
_CHARACTERS_MAX = 8000
#: Replaces a token that is too long. No node knows this arc move, so each answers linearizably.
_EVERYTHING = "0-2gosa7pa2gv"


class Session:
    """The newest revision of each shard. Threads may share it.

    It has no lock, which a fork or a signal handler could find held. Each step is atomic instead,
    and removes only revisions below one that stays.
    """

    def __init__(self) -> None:
        self._seen: dict[str, set[str]] = {}

    def add(self, headers: Mapping[str, str]) -> None:
        """Learns from the headers of an answer. Answers can arrive in any order."""
        for shard, revision in re.findall(r"([0-9a-z]+)-([0-9a-z]+)", headers.get(_HEADER, "")):
            revisions = self._seen.setdefault(shard, {revision})
            revisions.add(revision)
            revisions.difference_update(sorted(revisions.copy(), key=_number)[:-1])

    def headers(self) -> dict[str, str]:
        """Returns the headers of a read."""
        seen = self._seen.copy().items()
        token = ".".join(f"{shard}-{max(each.copy(), key=_number)}" for shard, each in seen)
        return {_HEADER: _EVERYTHING if len(token) > _CHARACTERS_MAX else token} if token else {}


def _number(revision: str) -> int:
    return int(revision, 36)
