"""Values of any size as streams."""

import hashlib

from .calls import SILENCE_MIN, Attempts, Cluster, Request, call, failure_of, target
from .errors import Failure, NotDoneError, OutcomeUnknownError
from .runtime import monotonic
from .steps import Answer, Emit, Flow, Plan, Read, Send, Upload
from .values import (
    Duration,
    Entry,
    Fence,
    Key,
    Ttl,
    Written,
    entry_of_headers,
    key64,
    ttl_text,
    type_of,
    write_headers,
    written_of,
)


def upload(
    cluster: Cluster,
    key: Key,
    source: Upload,
    *,
    ttl: Ttl | None = None,
    content_type: str | None = None,
    allow_empty: bool | None = None,
    if_revision: int | None = None,
    fence: Fence | None = None,
    idempotency_key: str | None = None,
    timeout: Duration | None = None,
) -> Plan[Written]:
    """Stores a binary file, or an iterable of bytes. `timeout` limits the time without progress.

    After a failure, a file that can seek is sent again, three times at most in all. An iterator
    without bytes may read from a used one: so it is refused unless `allow_empty` is set.
    """
    source.refuses_empty = not allow_empty
    query = {"key64": key64(key), "ttl": ttl_text(ttl)}
    headers = {"content-type": type_of(source, content_type), **write_headers(if_revision, fence)}
    request = Request("PUT", "/v1/kv", query, headers, source, members=("revision",))
    request = request.once(idempotency_key)
    document = (yield from call(cluster, request, timeout)).json()
    if "large" in document and document["large"]["sha256"] != source.sha256:
        message = "the cluster has stored other bytes than those that were sent"
        raise OutcomeUnknownError(message, "digest_mismatch")
    return written_of(document)


def download(
    cluster: Cluster, key: Key | Entry, *, timeout: Duration | None = None
) -> Flow[Entry | bytes]:
    """Reads a value in pieces, or exactly the value of an entry. Another node continues a failure.

    `timeout` limits the time without progress. The last piece comes only if the SHA-256 is right.
    """
    name, revision = (key.key, key.revision) if isinstance(key, Entry) else (key, None)
    path = target("/v1/kv", [("key64", key64(name))])
    limit = cluster.timeout(timeout)
    attempts = Attempts(cluster, limit)
    digest = hashlib.sha256()
    entry: Entry | None = None
    done = 0
    while True:
        headers = write_headers(revision, None) | ({"range": f"bytes={done}-"} if done else {})
        silence = attempts.silence(SILENCE_MIN)
        url = attempts.url + path
        outcome = yield Send("GET", url, headers, None, silence, monotonic() + silence, stream=True)
        failure = failure_of(outcome, attempts.url) or _mismatch(outcome, done, attempts.url)
        if failure is None and entry is None:
            cluster.session.add(outcome.headers)
            entry = entry_of_headers(name, outcome.headers, None)
            revision = entry.revision
            yield Emit(entry)
            attempts.restart(limit)
        while failure is None and entry is not None:
            if done == entry.size:
                return
            piece = yield Read(attempts.silence(SILENCE_MIN))
            if not isinstance(piece, bytes):
                failure = piece or Failure("timeout", f"{attempts.url} has stopped sending")
                break
            digest.update(piece)
            done += len(piece)
            if done == entry.size and entry.sha256 not in (None, digest.hexdigest()):
                raise NotDoneError("the value does not have its SHA-256", "digest_mismatch")
            yield Emit(piece)
            attempts.restart(limit)
        assert failure is not None
        if revision is not None and failure.code in ("precondition_failed", "not_found"):
            raise NotDoneError("the value was replaced or deleted", "value_gone")
        if last := (yield from attempts.failed(failure)):
            raise last.error(False)


def check_whole(missing: int) -> None:
    """The pieces of a download also end when it is closed, which must not pass for its end."""
    if missing > 0:
        message = f"the download has ended {missing} bytes early: read it within its `with` block"
        raise NotDoneError(message, "closed")


def _mismatch(answer: Answer, done: int, url: str) -> Failure | None:
    headers = answer.headers
    fits = done == 0 or headers.get("content-range", "").startswith(f"bytes {done}-")
    if fits and "flotilla-revision" in headers and "content-length" in headers:
        return None
    return Failure(
        "bad_answer", f"the answer from {url} lacks the revision, the length or the range"
    )
