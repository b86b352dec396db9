"""Deletes all keys with a prefix."""

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from types import EllipsisType

from .calls import Cluster, Request, call, checked_name, target
from .errors import Failure, FlotillaError, NotDoneError, OutcomeUnknownError
from .multi_key import batch_request, run_batch
from .operations import Delete
from .pages import Pages, after_limit
from .steps import Plan
from .values import Duration, Fence, key_of, write_headers

#: Keys in one request. The number is halved if a node has a lower limit.
_BATCH_KEYS = 128


def delete_prefix(
    cluster: Cluster,
    prefix: str,
    *,
    start: str | EllipsisType = ...,
    end: str | EllipsisType = ...,
    page_size: int | None = None,
    fence: Fence | None = None,
    idempotency_key: str | None = None,
    timeout: Duration | None = None,
) -> Plan[None]:
    """Deletes all keys with a prefix, or those from `start` to before `end`, page by page.

    `timeout` is for each request. A repetition with the same `idempotency_key` spares the keys
    that were written in between.
    """
    if not prefix:
        message = "the prefix must not be empty, because that would delete all keys"
        raise NotDoneError(message, "bad_request")
    bounds = {name: key for name, key in (("start", start), ("end", end)) if key is not ...}
    # A bound that has no value by mistake must not delete all keys.
    if not all(bounds.values()):
        raise ValueError("start and end must not be empty or None; give a key, or omit them")
    keys = [*bounds.values()]
    if keys != sorted(keys) or not all(key.startswith(prefix) for key in keys):
        message = "start and end must be whole keys with the prefix, in this order"
        raise NotDoneError(message, "bad_request")
    deletion = _Deletion(cluster, {"prefix": prefix, **bounds}, fence, timeout)
    try:
        if once := checked_name(idempotency_key):
            yield from deletion.once(page_size, once)
        else:
            yield from deletion.by_names(page_size)
    except FlotillaError as error:
        if not deletion.has_begun:
            if isinstance(error, OutcomeUnknownError):
                error.idempotency_key = idempotency_key
            raise
        message = f"only some keys are deleted: {error}"
        unknown = OutcomeUnknownError(message, error.code, error.problem)
        unknown.idempotency_key = idempotency_key
        raise unknown from error


class _Deletion:
    def __init__(
        self,
        cluster: Cluster,
        keys: Mapping[str, str],
        fence: Fence | None,
        timeout: Duration | None,
    ):
        self._cluster = cluster
        self._keys = keys
        self._fence = fence
        self._timeout = timeout
        self._batch_keys = _BATCH_KEYS
        #: Whether a key may be gone.
        self.has_begun = False

    def once(self, page_size: int | None, idempotency_key: str) -> Plan[None]:
        """Lets the nodes choose the keys. They keep their choice under the idempotency key."""
        headers = write_headers(None, self._fence)
        query: dict[str, str | int | None] = {**self._keys, "limit": page_size}
        while True:
            request = Request("DELETE", "/v1/kv", query, headers, members=("more",))
            request = request.once(idempotency_key)
            send = partial(call, self._cluster, request, self._timeout)
            page = (yield from after_limit(send) if self.has_begun else send()).json()
            if not page["more"]:
                return
            query = {**query, "cursor": page["next_cursor"]}
            self.has_begun = True

    def by_names(self, page_size: int | None) -> Plan[None]:
        """Lists keys, and deletes each at its listed revision.

        So an attempt that arrives late or twice deletes nothing that was written since. Idempotency
        keys could do the same, but a large deletion would use up the client's share of them.
        """
        query = {**self._keys, "keys_only": "true"}
        pages = Pages(self._cluster, query, page_size, self._timeout)
        while pages.has_more:
            items = yield from pages.read()
            left = [Delete(key_of(item), if_revision=int(item["revision"])) for item in items]
            while some := left[: self._batch_keys]:
                if (yield from self._delete(some, pages.has_more or len(left) > len(some))):
                    del left[: len(some)]

    def _delete(self, listed: list[Delete], has_more: bool) -> Plan[bool]:
        """Returns False if the batch must be smaller."""
        request = replace(self._request(listed, has_more), changes=True)
        try:
            answer = yield from after_limit(lambda: call(self._cluster, request, self._timeout))
        except NotDoneError as error:
            may_be_too_large = error.code in ("bad_request", "body_too_large", "bad_answer")
            if len(listed) == 1 or not may_be_too_large:
                raise
            self._batch_keys = (len(listed) + 1) // 2
            return False
        self.has_begun |= answer.follows_loss
        left: list[Delete] = []
        refusals: list[Failure] = []
        for operation, result in zip(listed, answer.json()["results"], strict=True):
            failure = Failure.of_problem(result) if "code" in result else None
            self.has_begun |= failure is None or failure.unknown
            if failure is None or result.get("current", True) is None:
                continue
            if failure.retryable or failure.code == "precondition_failed":
                left.append(Delete(operation.key))
            else:
                refusals.append(failure)
        if refusals:
            raise refusals[0].error(False)
        if left:
            yield from self._delete_left(left, has_more)
        return True

    def _delete_left(self, left: list[Delete], has_more: bool) -> Plan[None]:
        """Deletes keys at any revision, because a busy key would never keep one for long enough.

        The idempotency key of the batch makes late attempts harmless.
        """
        request = self._request(left, has_more).once(None)
        results = yield from after_limit(
            lambda: run_batch(self._cluster, left, request, self._timeout)
        )
        errors = [each for each in results if isinstance(each, FlotillaError)]
        self.has_begun |= not all(isinstance(each, NotDoneError) for each in results)
        if errors:
            raise errors[0]

    def _request(self, operations: list[Delete], has_more: bool) -> Request:
        """A header names the prefix, so that the cluster can record the deletion."""
        request = batch_request(operations, self._fence)
        part = target("", [("prefix", self._keys["prefix"]), ("more", str(has_more).lower())])
        return replace(request, headers={**request.headers, "flotilla-deletion": part[1:]})
