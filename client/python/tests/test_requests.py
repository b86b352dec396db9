"""The requests of each call, and the meaning of their answers. No node takes part."""

import json
from datetime import timedelta
from types import SimpleNamespace
from urllib.parse import parse_qsl, urlsplit

import pytest

import flotilla
from flotilla import Append, Compare, Delete, Get, Increment, Put
from flotilla._core import calls, claims, keys, large, multi_key, prefixes, watch
from flotilla._core.errors import Failure
from flotilla._core.steps import Answer, Send

CLUSTER = calls.Cluster(["http://node"], 60)
FENCE = SimpleNamespace(name="a/=", token=7)
WRITE = {"fence": FENCE, "idempotency_key": "once", "timeout": 2}
FENCED = {"flotilla-fence": "a%2F%3D=7"}
ONCE = {**FENCED, "idempotency-key": "once"}
JSON = {"content-type": "application/json"}
STORE = {**WRITE, "ttl": 5, "content_type": "a/b", "if_revision": 3}
STORED = {**ONCE, "content-type": "a/b", "if-match": '"3"'}
KEY = {"key64": "aw"}
RECORD = {"revision": "3", "create_revision": "2", "version": 4, "content_type": "a/b"}


def answer(document, status=200):
    return Answer(status, JSON, json.dumps(document).encode())


def refusal(code, applied="no", retryable=False):
    return answer({"code": code, "applied": applied, "retryable": retryable}, 409)


def query_of(step):
    return dict(parse_qsl(urlsplit(step.url).query))


def run(plan, *answers):
    """Answers the requests of a plan in turn. Returns them, and the result or the error."""
    sent = []
    left = list(answers)
    outcome = None
    try:
        while True:
            step = plan.send(outcome)
            outcome = None
            if isinstance(step, Send):
                sent.append(step)
                if not left:
                    return sent, None
                outcome = left.pop(0)
    except StopIteration as end:
        return sent, end.value
    except flotilla.FlotillaError as error:
        return sent, error


@pytest.mark.parametrize(
    ("plan", "route", "query", "headers"),
    [
        (
            keys.get(CLUSTER, "k", consistency="stale", timeout=2),
            "GET kv",
            {**KEY, "consistency": "stale"},
            {},
        ),
        (keys.put(CLUSTER, "k", "v", **STORE), "PUT kv", {**KEY, "ttl": "5000ms"}, STORED),
        (
            keys.delete(CLUSTER, "k", if_revision=3, **WRITE),
            "DELETE kv",
            KEY,
            {**ONCE, "if-match": '"3"'},
        ),
        (
            keys.increment(CLUSTER, "k", -2, ttl="keep", **WRITE),
            "POST kv",
            {**KEY, "op": "increment", "by": "-2", "ttl": "keep"},
            ONCE,
        ),
        (
            keys.append(CLUSTER, "k", "v", ttl=0.0001, **WRITE),
            "POST kv",
            {**KEY, "op": "append", "ttl": "1ms"},
            ONCE,
        ),
        (
            keys.touch(CLUSTER, "k", timedelta(days=1), **WRITE),
            "POST kv",
            {**KEY, "op": "touch", "ttl": "86400000ms"},
            ONCE,
        ),
        (
            keys.renew_group(CLUSTER, "k", 5, timeout=2),
            "PUT ttl-groups",
            {**KEY, "ttl": "5000ms"},
            {},
        ),
        (
            keys.delete_group(CLUSTER, "k", idempotency_key="once", timeout=2),
            "DELETE ttl-groups",
            KEY,
            {"idempotency-key": "once"},
        ),
        (
            keys.scan(CLUSTER, "p", start="a", end="b", keys_only=True, timeout=2),
            "GET kv",
            {"prefix": "p", "start": "a", "end": "b", "keys_only": "true"},
            {},
        ),
        (
            keys.scan(CLUSTER, page_size=3, consistency="lease", timeout=2),
            "GET kv",
            {"limit": "3", "consistency": "lease"},
            {},
        ),
        (
            prefixes.delete_prefix(CLUSTER, "p", page_size=3, **WRITE),
            "DELETE kv",
            {"prefix": "p", "limit": "3"},
            ONCE,
        ),
        (multi_key.batch(CLUSTER, [Get("k"), Delete("k")], **WRITE), "POST batch", {}, ONCE | JSON),
        (multi_key.batch(CLUSTER, [Get("k")], **WRITE), "POST batch", {}, FENCED | JSON),
        (
            multi_key.txn(CLUSTER, [Get("k")], failure=[Delete("k")], **WRITE),
            "POST txn",
            {},
            ONCE | JSON,
        ),
        (multi_key.txn(CLUSTER, [Get("k")], **WRITE), "POST txn", {}, FENCED | JSON),
        (claims.holder(CLUSTER, "k", timeout=2), "GET locks", KEY, {}),
    ],
)
def test_each_option_reaches_the_request(plan, route, query, headers):
    step = next(plan)
    sent = query_of(step)
    assert 0 < int(sent.pop("timeout").removesuffix("ms")) <= 1500
    assert f"{step.method} {urlsplit(step.url).path.removeprefix('/v1/')}" == route
    assert (sent, step.headers) == (query, headers)
    # A lost answer leaves the outcome unknown exactly if the request can change something.
    with pytest.raises(flotilla.FlotillaError) as raised:
        plan.send(Failure("unreachable", "lost", unknown=True, retryable=False))
    is_read = step.method == "GET" or headers == FENCED | JSON
    assert isinstance(raised.value, flotilla.NotDoneError) == is_read


def test_uploads_and_jobs_have_their_options():
    step = next(large.upload(CLUSTER, "k", SimpleNamespace(), **STORE))
    assert (query_of(step), step.headers, step.silence) == ({**KEY, "ttl": "5000ms"}, STORED, 2)
    step = next(claims.enqueue(CLUSTER, "q/", "v", content_type="a/b", timeout=2))
    assert (step.headers["content-type"], step.body, step.silence <= 2) == ("a/b", b"v", True)


def test_each_option_of_an_operation_reaches_the_body():
    text = {"value": "v", "content_type": "text/plain; charset=utf-8"}
    binary = {"value": "/w==", "encoding": "base64"}
    cases = [
        (Put("k", "v", if_revision=0), {"op": "put", **text, "if_none_match": "*"}),
        (
            Put("k", b"\xff", ttl=5, content_type="a/b", if_revision=3),
            {"op": "put", **binary, "ttl": "5000ms", "content_type": "a/b", "if_match": "3"},
        ),
        (Delete("k", if_revision=3), {"op": "delete", "if_match": "3"}),
        (Increment("k", -2, ttl="keep"), {"op": "increment", "by": "-2", "ttl": "keep"}),
        (Append("k", b"\xff", ttl=5), {"op": "append", **binary, "ttl": "5000ms"}),
    ]
    operations = [each for each, _ in cases]
    compare = [Compare("k", "number", "<=", 3)]
    step = next(multi_key.txn(CLUSTER, operations, compare=compare, failure=[Get("k")]))
    assert json.loads(step.body) == {
        "compare": [{**KEY, "target": "number", "op": "<=", "value": "3"}],
        "success": [KEY | expected for _, expected in cases],
        "failure": [{**KEY, "op": "get"}],
    }


def test_update_compares_each_key_that_it_has_read_and_is_fenced():
    read = {"succeeded": True, "revision": "9", "results": [{"record": RECORD}, {}]}
    plan = multi_key.update(CLUSTER, ["k", "l"], lambda *_: [Delete("k")], fence=FENCE)
    [_, write], error = run(plan, answer(read), refusal("internal", "unknown"))
    compared = [tuple(each.values()) for each in json.loads(write.body)["compare"]]
    assert compared == [("aw", "revision", "=", "3"), ("bA", "revision", "=", "0")]
    assert write.headers.items() >= FENCED.items()
    assert (type(error), error.idempotency_key) == (flotilla.OutcomeUnknownError, None)


def test_update_pauses_longer_for_each_rival(monkeypatch):
    monkeypatch.setattr(multi_key.rng, "uniform", lambda _, longest: longest)
    read = answer({"succeeded": True, "revision": "9", "results": [{"record": RECORD}]})
    failed = answer({"succeeded": False, "revision": "9", "results": [], "rivals": 1000})
    plan = multi_key.update(CLUSTER, ["k"], lambda _: [Delete("k")], timeout=10)
    pauses = []

    def wait(latch, _keys, pause, _end):
        latch.end()
        pauses.append(pause)
        return True
        yield

    monkeypatch.setattr(multi_key.Latch, "wait", wait)
    sent, _ = run(plan, read, failed, read, failed)
    assert ["flotilla-rival" in each.headers for each in sent[:2]] == [False, True]
    assert pauses[0] < 10 < pauses[1]


def test_later_pages_keep_the_options_and_a_partial_deletion_is_unknown():
    page = answer({"items": [], "more": True, "next_cursor": "c"})
    [_, second], _ = run(keys.scan(CLUSTER, "p", end="q", consistency="stale"), page)
    expected = {"prefix": "p", "end": "q", "consistency": "stale", "cursor": "c"}
    assert query_of(second).items() >= expected.items()
    [_, second], error = run(
        prefixes.delete_prefix(CLUSTER, "p", **WRITE), page, refusal("lock_lost")
    )
    assert (query_of(second)["cursor"], second.headers) == ("c", ONCE)
    assert (type(error), error.idempotency_key) == (flotilla.OutcomeUnknownError, "once")
    _, error = run(prefixes.delete_prefix(CLUSTER, "p", **WRITE), refusal("lock_lost"))
    assert isinstance(error, flotilla.LockLostError)


def limited():
    problem = {"code": "rate_limited", "applied": "no", "retryable": True, "retry_after_ms": 99_000}
    return answer(problem, 429)


def test_a_deletion_names_revisions_or_has_an_idempotency_key():
    listed = answer({"items": [{"key": key, "revision": "3"} for key in "abc"], "more": False})
    done = {"status": 200, "deleted": True}
    changed = {"code": "precondition_failed", "applied": "no", "current": RECORD}
    gone = {**changed, "current": None}
    lost = {"code": "lock_lost", "applied": "no"}

    def deletion(*answers):
        return run(prefixes.delete_prefix(CLUSTER, "p/", fence=FENCE), listed, *answers)

    def results(*each):
        return answer({"results": each})

    [_, _, first, second], error = deletion(limited(), results(done, changed, gone), results(done))
    assert error is None
    assert [each["if_match"] for each in json.loads(first.body)["operations"]] == ["3"] * 3
    assert first.headers == {**FENCED, **JSON, "flotilla-deletion": "prefix=p%2F&more=false"}
    assert json.loads(second.body)["operations"] == [{"op": "delete", "key64": "Yg"}]
    assert second.headers.keys() == {*first.headers, "idempotency-key"}
    sent, _ = deletion(refusal("bad_request"), results(done, done))
    assert [len(json.loads(each.body)["operations"]) for each in sent[1:]] == [3, 2, 1]
    assert type(deletion(results(lost, lost, lost))[1]) is flotilla.LockLostError
    assert type(deletion(results(done, lost, lost))[1]) is flotilla.OutcomeUnknownError
    sent, error = run(prefixes.delete_prefix(CLUSTER, ""))
    assert (sent, error.code) == ([], "bad_request")


def test_later_pages_fit_a_slow_link_and_wait_for_the_limit():
    heavy = answer({"items": [], "more": True, "next_cursor": "c", "other": "x" * 400_000})
    sent, _ = run(keys.scan(CLUSTER), heavy, limited())
    assert [query_of(each).get("limit") for each in sent] == [None, "131", "131"]


def test_later_pages_are_long_unless_the_node_refuses_that():
    page = answer({"items": [], "more": True, "next_cursor": "c"})
    sent, _ = run(keys.scan(CLUSTER), page, refusal("bad_request"), page)
    assert [query_of(each).get("limit") for each in sent] == [None, "1000", None, None]
    sent, error = run(keys.scan(CLUSTER, page_size=5), page, refusal("bad_request"))
    assert [query_of(each)["limit"] for each in sent] == ["5", "5"]
    assert isinstance(error, flotilla.NotDoneError)


def test_a_group_may_be_new_after_a_lost_answer():
    lost = Failure("unreachable", "lost", unknown=True)
    old = answer({"created": False})
    cases = [[old], [answer({"created": True})], [lost, old]]
    assert [run(keys.renew_group(CLUSTER, "k", 5), *each)[1] for each in cases] == [
        False,
        True,
        True,
    ]


def test_an_entry_has_its_properties_and_its_digest_is_checked():
    numbers = {"revision": "3", "create-revision": "2", "version": "4", "expires-in-ms": "5000"}
    headers = {f"flotilla-{name}": text for name, text in numbers.items()} | {"content-type": "a/b"}
    expected = flotilla.Entry("k", 3, 2, 4, "a/b", timedelta(seconds=5), 1, None, b"v")
    assert run(keys.get(CLUSTER, "k"), Answer(200, headers, b"v"))[1] == expected
    results = [{"record": {**RECORD, "value": "v", "expires_in_ms": 5000}}]
    assert run(multi_key.batch(CLUSTER, [Get("k")]), answer({"results": results}))[1] == [expected]
    damaged = Answer(200, headers | {"repr-digest": "sha-256=:AAAA:"}, b"v")
    assert run(keys.get(CLUSTER, "k"), damaged)[1].code == "digest_mismatch"
    plan = large.upload(CLUSTER, "k", SimpleNamespace(sha256="a"))
    assert (
        run(plan, answer({"revision": "1", "large": {"sha256": "b"}}))[1].code == "digest_mismatch"
    )


def test_a_download_continues_with_the_revision_of_its_first_answer():
    numbers = {"flotilla-revision": "3", "flotilla-create-revision": "2", "flotilla-version": "4"}
    plan = large.download(CLUSTER, "k")
    for outcome in None, Answer(200, numbers | {"content-length": "5"}, b""), None, b"ab", None:
        plan.send(outcome)
    plan.send(Failure("unreachable", "lost"))
    assert next(plan).headers == {"if-match": '"3"', "range": "bytes=2-"}


def test_a_lock_keeps_its_place_while_it_waits_and_names_its_token_later():
    held = answer({"key": "k", "owner": "me", "token": "7"})
    plan = claims.acquire(CLUSTER, "k", ttl=90, wait=600, owner="me", value="v")
    [first, second], claim = run(plan, refusal("locked"), held)
    assert json.loads(second.body) == {"owner": "me", "ttl": "90000ms", "value": "v"}
    assert [(query_of(each)["stay"], "wait" in query_of(each)) for each in (first, second)] == [
        ("true", False),
        ("true", True),
    ]
    assert 0 < claim.remaining <= 81
    [renewal], _ = run(claims.keep(CLUSTER, claim))
    assert json.loads(renewal.body) == {"owner": "me", "ttl": "90000ms", "token": "7"}
    [finish], _ = run(claims.finish(CLUSTER, claim, [Delete("l")]))
    assert [each["key64"] for each in json.loads(finish.body)["success"]] == ["aw", "bA"]
    assert finish.headers["flotilla-fence"] == "k=7"
    [release], _ = run(claims.release(CLUSTER, claim, check=False))
    assert query_of(release).items() >= {**KEY, "owner": "me", "token": "7"}.items()
    assert query_of(next(claims.take(CLUSTER, "k/", ttl=90)))["ttl"] == "90000ms"


def test_a_watch_has_all_selectors_and_resumes_without_the_state():
    plan = watch.watch(CLUSTER, prefix=["p", "q"], key=["k", "l"], initial=True)
    selectors = "http://node/v1/watch?prefix=p&prefix=q&key64=aw&key64=bA"
    assert next(plan).url == f"{selectors}&initial=true"
    plan.send(Answer(200, {}, b""))
    next(plan)
    data = json.dumps({"key": "k", "revision": "3", "transaction_id": "t"})
    stream = f"event: reset\nid: 1\n\nevent: expire\nid: 2\ndata: {data}\n\n"
    assert plan.send(stream.encode()).item == flotilla.Event("reset", "1")
    assert next(plan).item == flotilla.Event("expire", "2", "k", 3, None, "t")
    next(plan)
    expired = {"code": "unauthenticated", "applied": "no", "retryable": False}
    plan.send(f"event: error\ndata: {json.dumps(expired)}\n\n".encode())
    assert next(plan).url == f"{selectors}&after=2"


@pytest.mark.parametrize("status", [200, 404])
def test_the_error_names_the_address_of_a_foreign_server(status):
    page = Answer(status, {"content-type": "text/html"}, b"<p>Hello")
    hasty = calls.Cluster(["http://node"], 0.01)  # It has no time for a second attempt.
    plans = [keys.get(hasty, "k"), keys.put(hasty, "k", "v"), large.download(hasty, "k")]
    if status != 200:  # A watch that has been accepted goes on trying.
        plans.append(watch.watch(hasty, key="k"))
    for plan in plans:
        assert "http://node " in str(run(plan, page)[1])


@pytest.mark.parametrize("by", [1.0, 0.5, "1", None])
def test_an_amount_that_is_no_int_is_named(by):
    for plan in (keys.increment(CLUSTER, "k", by), multi_key.batch(CLUSTER, [Increment("k", by)])):
        with pytest.raises(TypeError, match="by must be an int"):
            next(plan)


def test_a_revision_that_is_no_int_is_named():
    plans = [keys.delete(CLUSTER, "k", if_revision="7")]
    plans.append(multi_key.batch(CLUSTER, [Delete("k", if_revision=7.0)]))
    for plan in plans:
        with pytest.raises(TypeError, match="if_revision must be an int"):
            next(plan)


def test_retry_after_may_be_a_date_and_garbage_counts_as_no_time(monkeypatch):
    def pause(header, body=b""):
        return calls.failure_of(Answer(503, {"retry-after": header}, body), "").retry_after

    monkeypatch.setattr("time.time", lambda: 1_799_064_000)
    assert pause("120") == pause("Mon, 04 Jan 2027 12:02:00 GMT") == 120
    assert pause("Mon Jan  4 12:02:00 2027") == 120
    for garbage in ("", "soon", "-5", "nan", "Mon, 04 Jan 2027 11:00:00 GMT"):
        assert pause(garbage) == 0
    for garbage in (None, "soon", -5, float("nan")):
        problem = {"code": "overloaded", "applied": "no", "retry_after_ms": garbage}
        assert pause("", json.dumps(problem).encode()) == 0
