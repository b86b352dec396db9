"""Reads lists page by page."""

from collections.abc import Callable, Mapping

from .calls import Cluster, Request, call
from .errors import FlotillaError, NotDoneError, retry_seconds
from .runtime import rng
from .steps import Plan, Sleep, T
from .values import Document, Duration, key_bytes, key_of

#: The usual page, and the largest one that nodes allow by default.
_USUAL_PAGE = 100
_LONG_PAGE = 1000
#: Size of a long page. A slow link must carry it in time, and a user's limit must pay for it.
_LONG_PAGE_BYTES = 512 * 1024


def after_limit(send: Callable[[], Plan[T]]) -> Plan[T]:
    """Makes a request that continues a long call.

    The earlier ones may have used up the user's limit for longer than a request may take, so it
    waits once for the time that a node names.
    """
    try:
        return (yield from send())
    except NotDoneError as error:
        if error.code != "rate_limited":
            raise
        pause = retry_seconds(error.problem)
    yield Sleep(pause * rng.uniform(1, 1.2))
    return (yield from send())


class Pages:
    """The pages of one list.

    Without a `size`, the first page has the node's default size, so that it arrives soon. Later
    pages of small entries are long, because each costs a query to every shard. The list ends
    after `limit` items.
    """

    def __init__(
        self,
        cluster: Cluster,
        query: Mapping[str, str | None],
        size: int | None,
        timeout: Duration | None,
        limit: int | None = None,
    ):
        self._cluster = cluster
        self._query = query
        self._timeout = timeout
        self._size = size
        self._is_size_free = size is None
        self._may_be_long = size is None
        self._left = limit
        self._may_be_short = True
        self._cursor: str | None = None
        self.has_more = True

    def read(self) -> Plan[list[Document]]:
        """Returns the next items. After a long page that is refused or too slow, none is long."""
        size = self._size
        if self._left is not None and self._may_be_short and self._left < (size or _USUAL_PAGE):
            size = self._left
        query = {**self._query, "limit": size, "cursor": self._cursor}
        request = Request("GET", "/v1/kv", query, members=("items",))
        try:
            if self._cursor is None:
                answer = yield from call(self._cluster, request, self._timeout)
            else:
                answer = yield from after_limit(lambda: call(self._cluster, request, self._timeout))
        except FlotillaError as error:
            if size is None or not self._is_size_free:
                raise
            is_long = size > _USUAL_PAGE
            if error.code != "bad_request" and not (is_long and error.code == "timeout"):
                raise
            self._may_be_short = is_long
            self._may_be_long = False
            self._size = None
            return (yield from self.read())
        page = answer.json()
        if self._may_be_long:
            fitting = (size or _USUAL_PAGE) * _LONG_PAGE_BYTES // len(answer.body)
            self._size = min(fitting, _LONG_PAGE) if fitting > _USUAL_PAGE else None
        items = list(page["items"])
        if folders := page.get("prefixes"):
            items += [{**each, "is_folder": True} for each in folders]
            is_reverse = bool(self._query.get("reverse"))
            items.sort(key=lambda item: key_bytes(key_of(item)), reverse=is_reverse)
        items = items[: self._left]
        if self._left is not None:
            self._left -= len(items)
        self.has_more = page["more"] and self._left != 0
        self._cursor = page.get("next_cursor")
        return items
