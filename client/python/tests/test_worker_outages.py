"""Which errors end a worker, against a mock that can give each answer of a node or a proxy."""

import json
import math
import os
import re
import threading
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

import pytest
from support import PATIENCE, work

import flotilla
from flotilla._core import outages
from flotilla._core.calls import Cluster
from flotilla._core.errors import Failure
from flotilla._core.steps import Send
from flotilla._core.watch import watch

LASTING = {
    *("bad_request", "unknown_parameter", "bad_key", "unauthenticated", "forbidden"),
    *("unknown_host", "foreign_origin", "no_such_namespace", "no_such_route"),
    *("method_not_allowed", "value_too_large", "body_too_large", "key_too_long"),
    *("unsupported_media_type", "headers_too_large"),
}
RECORD = {"revision": "1", "create_revision": "1", "version": 1, "content_type": "", "value": ""}


def document(members, status=200):
    return status, "application/json", json.dumps(members)


def problem(code, status, retryable=False, applied="no"):
    """A long `retry_after_ms` ends the call at once, so that the worker gets the error."""
    members = {"code": code, "retryable": retryable, "applied": applied, "retry_after_ms": 600_000}
    return document(members, status)


def refusals():
    """Yields each answer that is no success, with the code that the client gives it."""
    for code, each in json.loads(os.environ["TEST_ERRORS"]).items():
        yield code, problem(code, each["status"], each["retryable"], each["applied"])
    yield "of_a_later_release", problem("of_a_later_release", 400)
    for status in {*HTTPStatus, 499, 520} - {304}:
        if status >= 300:
            yield "bad_answer", (status, "text/html", "<h1>No</h1>")


FOREIGN = [
    (200, "text/html", "<h1>Log in</h1>"),
    (200, "application/json", "<h1>Log in</h1>"),
    document({"status": "ok", "items": []}),
]


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def respond(self):
        self.rfile.read(int(self.headers.get("content-length", 0)))
        url = urlsplit(self.path)
        answer = self.server.answer(f"{self.command} {url.path}", dict(parse_qsl(url.query)))
        status, kind, body = answer
        self.send_response_only(status)
        for name, value in ("content-type", kind), ("content-length", len(body)):
            self.send_header(name, value)
        self.send_header("retry-after", 600 if status >= 429 else 0)
        self.end_headers()
        self.wfile.write(body.encode())

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = respond  # noqa: N815


class Mock(ThreadingHTTPServer):
    """A node that always has a job. `fault` may give another answer."""

    request_queue_size = 128

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.fault = lambda _route, _query: None
        self.finished = 0

    def handle_error(self, *_):
        """A client that ends hangs up."""

    def answer(self, route, query):
        if answer := self.fault(route, query):
            return answer
        if route == "DELETE /v1/queues":
            self.finished += 1
            return document({"deleted": True})
        if route.startswith("POST"):
            return document({"key": "q/1", "record": RECORD, "owner": "me", "token": "1"})
        return document({"items": [], "more": False})


@pytest.fixture
def mock(monkeypatch):
    monkeypatch.setattr(outages, "_PAUSE_MIN", 0.001)
    monkeypatch.setattr(outages, "_PAUSE_MAX", 0.001)
    with Mock() as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield server
        server.shutdown()


def survives(kind, mock, caplog, route, code, answer, **client):
    """Gives an answer until the worker has logged it. Returns whether the worker goes on."""
    caplog.clear()
    mock.finished = 0
    mock.fault = lambda asked, _: asked == route and f"({code})" not in caplog.text and answer
    try:
        work(
            kind,
            "q/",
            lambda _job, stop: mock.finished and stop.set(),
            client={"endpoints": mock.url, **client},
            ttl=600,
        )
    except flotilla.FlotillaError as error:
        assert error.code == code  # noqa: PT017
        return False
    assert f"({code})" in caplog.text
    return True


@pytest.mark.parametrize(
    ("route", "result"), [("POST /v1/queues", "queue_empty"), ("DELETE /v1/queues", "lock_lost")]
)
def test_a_worker_ends_only_for_errors_that_no_wait_can_heal(
    kind, mock, caplog, monkeypatch, route, result
):
    monkeypatch.setattr(outages, "_REPORT_GAP", 0)
    # An empty queue and a lost claim are results, and no errors of the cluster.
    left = [(code, answer) for code, answer in refusals() if code != result]
    passing = sorted(code for code, _ in left if code not in LASTING)
    mock.fault = lambda asked, _: asked == route and left and left.pop()[1]
    client = {"endpoints": mock.url}
    ended = []
    while not mock.finished:
        try:
            work(kind, "q/", lambda _job, stop: left or stop.set(), client=client, ttl=600)
        except flotilla.FlotillaError as error:
            ended.append(error.code)
    assert sorted(ended) == sorted(LASTING)
    assert sorted(re.findall(r"tries again: .*\((\w+)\)", caplog.text)) == passing


def test_a_success_that_is_not_ours_neither_grants_nor_finishes_a_job(kind, mock, caplog):
    for route in "POST /v1/queues", "DELETE /v1/queues":
        for answer in FOREIGN:
            assert survives(kind, mock, caplog, route, "bad_answer", answer, timeout=0.1)


def test_a_worker_outlasts_a_token_function_and_an_issuer_that_fail(kind, mock, caplog):
    def token():
        if "(no_token)" not in caplog.text:
            raise ConnectionError("the issuer is away")
        return "t"

    assert survives(kind, mock, caplog, None, "no_token", None, token=token)
    expired = "unauthenticated", problem("unauthenticated", 401)
    assert survives(kind, mock, caplog, "DELETE /v1/queues", *expired, token=lambda: "t")
    # No node has ever accepted this one.
    assert not survives(kind, mock, caplog, "POST /v1/queues", *expired, token=lambda: "t")


def test_a_wrong_address_ends_a_worker_and_an_outage_does_not(kind, mock, refusing, caplog):
    with pytest.raises(flotilla.NotDoneError, match=refusing):
        work(kind, "q/", print, client={"endpoints": refusing, "timeout": 0.1})

    def hang_up(_route, _query):
        if mock.finished and "(unreachable)" not in caplog.text:
            raise ConnectionError

    mock.fault = hang_up
    client = {"endpoints": mock.url, "timeout": 0.1}
    # Its takes wait only briefly.
    options = {"client": client, "ttl": 600, "until_empty": True}
    work(kind, "q/", lambda _job, stop: mock.finished and stop.set(), **options)
    assert "(unreachable)" in caplog.text


def test_an_endless_wait_for_a_lock_outlasts_a_proxy(connect, mock, caplog):
    mock.fault = lambda *_: "(bad_answer)" not in caplog.text and (404, "text/html", "No")
    with pytest.raises(flotilla.NotDoneError, match="404"), connect(mock.url).lock("a"):
        pass
    with connect(mock.url).lock("a", wait=math.inf) as lock:
        assert lock.is_held


def test_a_watch_that_has_begun_outlasts_a_proxy(connect, mock):
    event = 'event: delete\nid: 1\ndata: {"key": "a", "revision": "1"}\n\n'
    stream = 200, "text/event-stream", event
    answers = iter([stream, (404, "text/html", "No"), stream, problem("forbidden", 403)])
    mock.fault = lambda *_: next(answers)
    client = connect(mock.url, timeout=PATIENCE)
    with client.watch(key="a", outage=math.inf) as events:
        assert [next(events).key, next(events).key] == ["a", "a"]
        with pytest.raises(flotilla.NotDoneError, match="forbidden"):
            next(events)


def test_a_refused_watch_is_logged_and_its_pauses_grow(caplog):
    flow = watch(Cluster(["http://node"], 3600), key="a")
    refusal = Failure("too_many_watchers", "no room", retryable=True, retry_after=1)
    pauses = []
    for _ in range(6):
        assert isinstance(next(flow), Send)
        pauses.append(flow.send(refusal).seconds)
    assert pauses[0] < 2
    assert all(4 <= pause <= 8 for pause in pauses[3:])
    assert caplog.text.count("no room (too_many_watchers)") == 1


def test_a_wait_for_a_lock_or_a_job_goes_on_after_a_stop(connect, mock):
    client = connect(mock.url, timeout=PATIENCE)
    stop = document({"code": "shutting_down", "retryable": True, "applied": "no"}, 503)
    for claim in client.lock("a", wait=PATIENCE), client.take("q/", wait=PATIENCE):
        stops = [stop, stop]
        mock.fault = lambda *_, stops=stops: stops and stops.pop()
        with claim as held:
            assert (held.is_held, stops) == (True, [])


def test_a_release_that_outlasts_its_call_is_repeated(mock):
    released = threading.Event()
    closed = problem("writes_closed", 503, retryable=True)
    with flotilla.Client(mock.url) as client:
        with client.lock("job", ttl=3600):
            mock.fault = lambda _route, _query: closed
        mock.fault = lambda _route, query: query.get("token") == "1" and released.set()
        assert released.wait(PATIENCE / 6)
