"""Releases locks and jobs, including jobs that were granted in an answer that was lost."""

from collections.abc import Collection
from dataclasses import replace

from .calls import Cluster, Request, call, this_process
from .errors import FlotillaError
from .outages import is_transient
from .runtime import monotonic, unique_name
from .steps import Detach, Plan, Sleep
from .values import Document, key64, key_of

LEAVE_SECONDS = 2.0
#: A node can apply a take this long after the end of its request.
_LATE_SECONDS = 1.0
_REPEAT_GAP = 1.0
_SEARCH_GAP = 0.5
_SEARCH_SECONDS = 600.0
_LOST_MAX = 10_000


def leave(
    cluster: Cluster, name: str, owner: str, token: int | None, timeout: float
) -> Plan[FlotillaError | None]:
    """Ends a claim. Returns the failure, if there is one. The claim then expires by itself."""
    try:
        yield from call(cluster, replace(_leave_request(name, owner, token), cleanup=True), timeout)
    except FlotillaError as error:
        return error
    return None


def leave_later(cluster: Cluster, name: str, owner: str, token: int, end: float) -> Plan[None]:
    """Repeats a release that no node has confirmed, until the claim has expired at `end`.

    Otherwise an outage of seconds would keep a lock for its whole time to live. The token keeps a
    late release from ending a later claim.
    """
    while monotonic() < end:
        yield Sleep(_REPEAT_GAP)
        try:
            yield from call(cluster, _leave_request(name, owner, token), LEAVE_SECONDS)
        except FlotillaError as error:
            if not is_gone(error) and is_transient(cluster, error.code):
                continue
        return


def _leave_request(name: str, owner: str, token: int | None) -> Request:
    query: Document = {"key64": key64(name), "owner": owner, "token": token}
    request = Request("DELETE", "/v1/locks", query, changes=True, silence=1, urgent=True)
    # A token names one hold of the lock, so a repetition cannot end a later one.
    return request.once(None) if token is None else request


def is_gone(failure: FlotillaError | None) -> bool:
    return failure is None or failure.code == "lock_lost"


class TakeOwner:
    """The owner in the requests of one take.

    A job whose answer is lost would cost an attempt when its claim expires. So the client gives
    back all that the owner of such a request holds, and the next request has a new owner.
    """

    def __init__(self, cluster: Cluster, prefix: bytes, owner: str | None = None):
        self._cluster = cluster
        self._prefix = prefix
        self.owner = owner or f"python-{unique_name()}"

    def after_loss(self, wait_end: float) -> Plan[Document]:
        """Gives back the jobs of the owner, and returns the parameter with the next one.

        A proxy may keep the request open until `wait_end`, so a search goes on in the background.
        """
        cluster = self._cluster
        if len(cluster.lost_takes) < _LOST_MAX:
            cluster.lost_takes[self.owner] = self._prefix, max(wait_end, monotonic())
        if this_process() not in cluster.searches:
            yield Detach(_search(cluster))
        yield from _leave_all(cluster, self._prefix, [self.owner])
        self.owner = f"python-{unique_name()}"
        return {"owner": self.owner}

    def leave(self) -> Plan[bool]:
        """Gives back whatever this take may hold. Returns whether a node has confirmed that."""
        owners = {self.owner, *self._cluster.lost_takes.copy()}
        return (yield from _leave_all(self._cluster, self._prefix, owners)) is None


def _search(cluster: Cluster) -> Plan[None]:
    """Looks for the jobs of lost takes until none can appear. A process has one such search."""
    process = this_process()
    own = object()
    while cluster.lost_takes and cluster.searches.setdefault(process, own) is own:
        try:
            yield Sleep(_SEARCH_GAP)
            lost = cluster.lost_takes.copy()
            for prefix in {prefix for prefix, _ in lost.values()}:
                owners = {owner: at for owner, (each, at) in lost.items() if each == prefix}
                yield from _search_queue(cluster, prefix, owners)
        finally:
            del cluster.searches[process]


def _search_queue(cluster: Cluster, prefix: bytes, owners: dict[str, float]) -> Plan[None]:
    began = monotonic()
    failure = yield from _leave_all(cluster, prefix, owners, cleanup=False)
    age_max = _LATE_SECONDS
    if failure is not None:
        age_max = _SEARCH_SECONDS if is_transient(cluster, failure.code) else float("-inf")
    for owner, at in owners.items():
        if began - at >= age_max:
            cluster.lost_takes.pop(owner, None)


def _leave_all(
    cluster: Cluster, prefix: bytes, owners: Collection[str], *, cleanup: bool = True
) -> Plan[FlotillaError | None]:
    """Ends the claims of some owners below a prefix. Returns the failure, if there is one."""
    timeout = min(LEAVE_SECONDS, cluster.timeout(None))
    end = monotonic() + timeout
    cursor = None
    result = None
    while True:
        query = {"prefix": prefix, "cursor": cursor}
        request = Request("GET", "/v1/locks", query, silence=1, urgent=True, members=("items",))
        # A program waits for a search during cleanup, so all its pages share the time.
        left = max(0.01, end - monotonic()) if cleanup else timeout
        try:
            page = (yield from call(cluster, replace(request, cleanup=cleanup), left)).json()
        except FlotillaError as error:
            return error
        for item in page["items"]:
            if (owner := (item.get("holder") or {}).get("owner", "")) in owners:
                failure = yield from leave(cluster, key_of(item), owner, None, timeout)
                result = result if is_gone(failure) else failure
        if (cursor := page.get("next_cursor")) is None:
            return result
        if cleanup and monotonic() >= end:
            return FlotillaError("the queue has too many claims to search", "timeout")
