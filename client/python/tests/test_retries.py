"""Lost answers, refused connections, and what the client reports about them."""

import math
import pickle
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from operator import methodcaller

import pytest
from support import PATIENCE, begin_at, urls
from test_begun_changes import CHANGES

import flotilla
from flotilla import Increment
from flotilla._core import calls, claims
from flotilla._core.errors import Failure
from flotilla._core.steps import Answer, Send, Sleep


def answer(status: int, body: str = "", kind: str = "text/html") -> bytes:
    head = f"HTTP/1.1 {status} X\r\ncontent-type: {kind}\r\ncontent-length: {len(body)}\r\n"
    return f"{head}connection: close\r\n\r\n{body}".encode()


def problem(status: int, code: str, applied: str, retryable: str) -> bytes:
    body = f'{{"code":"{code}","applied":"{applied}","retryable":{retryable}}}'
    return answer(status, body, "application/problem+json")


def test_no_method_takes_the_notice_of_a_gateway_for_an_answer(proxy, key):
    proxy.change = lambda _: answer(200, '{"message":"maintenance"}', "application/json")
    reads = {name: methodcaller(name, key) for name in ("get", "count", "holder", "queue")}
    reads |= {name: lambda it, name=name: next(getattr(it, name)(key)) for name in ("list", "jobs")}
    changes = {name: partial(change, p=key) for name, change in CHANGES.items()}
    with flotilla.Client(proxy.url, timeout=3) as client, ThreadPoolExecutor(32) as threads:
        ends = {name: threads.submit(call, client) for name, call in (reads | changes).items()}
    codes = {name: getattr(end.exception(), "code", None) for name, end in ends.items()}
    assert codes == dict.fromkeys(ends, "bad_answer")


def test_a_write_whose_answers_are_lost_is_applied_once(connect, proxy, key):
    client = connect(proxy.url, timeout=30)
    proxy.lose(2)
    assert client.increment(key) == 1
    names = re.findall(rb"idempotency-key: (\S+)", b"".join(proxy.requests))
    assert len(names) >= 3
    assert len(set(names)) == 1
    proxy.lose(1)
    assert client.batch([Increment(key), Increment(key + "b")]) == [2, 1]
    proxy.lose(1)
    assert client.txn([Increment(key)]).results == [3]


def test_groups_locks_and_requeues_are_applied_once(connect, proxy, key):
    client = connect(proxy.url, timeout=30)
    client.put(f"{key}/failed/1", "job")
    proxy.lose(1)
    assert client.requeue(f"{key}/failed/", f"{key}/mail/") == 1
    proxy.requests.clear()
    client.renew_group(key, 60)
    client.delete_group(key)
    with client.lock(key):
        heads = [each for each in proxy.requests if re.match(rb"[A-Z]+ /v1/", each)]
    assert [b"idempotency-key" in each for each in heads] == [False, True, True]


def test_forgotten_idle_connections_cost_one_call(proxy, key):
    carriers = set()
    together = threading.Barrier(5)

    def gather(piece):
        if threading.current_thread() not in carriers:
            carriers.add(threading.current_thread())
            together.wait(PATIENCE)
        return piece

    proxy.change = gather
    with flotilla.Client(proxy.url, timeout=PATIENCE) as client, ThreadPoolExecutor(5) as threads:
        list(threads.map(client.get, [key] * 5))
        proxy.change = lambda piece: b"" if threading.current_thread() in carriers else piece
        with pytest.raises(flotilla.NotDoneError):
            client.get(key, timeout=0.1)
        assert client.get(key, timeout=2) is None


def test_an_unknown_outcome_can_be_settled_with_its_key(connect, proxy, client, key):
    proxy.lose(math.inf)
    with pytest.raises(flotilla.OutcomeUnknownError) as raised:
        connect(proxy.url).increment(key, timeout=0.3)
    error = pickle.loads(pickle.dumps(raised.value))
    assert client.increment(key, idempotency_key=error.idempotency_key) == 1
    assert client.get(key).text == "1"


def test_a_refused_write_and_a_lost_read_are_not_done(connect, proxy, refusing, key):
    with pytest.raises(flotilla.NotDoneError, match=refusing):
        connect(refusing).put(key, "x", timeout=0.1)
    proxy.lose(math.inf)
    with pytest.raises(flotilla.NotDoneError):
        connect(proxy.url).get(key, timeout=0.1)


def test_a_failed_condition_settles_a_lost_answer(connect, proxy, key):
    proxy.lose(1)
    with pytest.raises(flotilla.ConditionFailedError):
        connect(proxy.url).put(key, "x", if_revision=7)


def test_a_refusal_does_not_hide_a_lost_answer(connect, proxy, key):
    answers = iter([None, problem(403, "forbidden", "no", "false")])
    proxy.change = lambda _: next(answers, None)
    with pytest.raises(flotilla.OutcomeUnknownError, match="forbidden"):
        connect(proxy.url).put(key, "x")


@pytest.mark.parametrize(
    ("first", "expected"),
    [
        (problem(503, "no_leader", "no", "true"), None),
        (problem(504, "outcome_unknown", "unknown", "true"), None),
        (answer(502), None),
        (answer(200, "<html>"), None),
        (problem(500, "internal", "unknown", "false"), flotilla.OutcomeUnknownError),
        (problem(507, "disk_full", "no", "true"), flotilla.NotDoneError),
        (answer(413), flotilla.NotDoneError),
    ],
    ids=["503", "504", "proxy 502", "foreign 200", "500", "507", "proxy 413"],
)
def test_an_answer_is_repeated_or_reported(proxy, key, first, expected):
    answers = iter([first])
    proxy.change = lambda piece: next(answers, piece)
    with flotilla.Client(proxy.url) as client:
        if expected is None:
            assert client.increment(key) == 1
        else:
            with pytest.raises(expected):
                client.increment(key)


def test_a_batch_repeats_operations_that_may_succeed_later(proxy, key):
    body = '{"results":[{"code":"outcome_unknown","applied":"unknown","retryable":true}]}'
    answers = iter([answer(200, body, "application/json")])
    proxy.change = lambda piece: next(answers, piece)
    with flotilla.Client(proxy.url) as client:
        assert client.batch([Increment(key)]) == [1]
        later = body.replace('"unknown"', '"no"').replace("outcome_unknown", "no_leader")
        answers = iter([answer(200, body, "application/json")])
        proxy.change = lambda _: next(answers, answer(200, later, "application/json"))
        [result] = client.batch([Increment(key)])
        assert isinstance(result, flotilla.OutcomeUnknownError)


def test_a_call_passes_a_dead_and_a_frozen_node(refusing, silent, key):
    with begin_at(flotilla.Client([refusing, silent, urls()[0]], timeout=30), 0) as client:
        assert client.increment(key) == 1
        # With less time than a silent node takes, this works only on the node that has answered.
        assert client.increment(key, timeout=2.9) == 2


def test_a_silent_node_leaves_the_outcome_unknown(connect, silent, key):
    with pytest.raises(flotilla.OutcomeUnknownError, match="in time"):
        connect(silent).put(key, "x", timeout=0.2)


def test_a_call_ends_if_the_program_has_stalled_in_a_pause(monkeypatch):
    plan = calls.call(
        calls.Cluster(["http://node"], 60), calls.Request("PUT", "/v1/kv/a").once(None)
    )
    assert isinstance(next(plan), Send)
    assert isinstance(plan.send(Failure("unreachable", "refused")), Sleep)
    monkeypatch.setattr(calls, "monotonic", lambda: time.monotonic() + 60)
    with pytest.raises(flotilla.NotDoneError, match="refused"):
        next(plan)


def test_a_closed_client_sends_nothing(client, key):
    client.close()
    with pytest.raises(flotilla.NotDoneError, match="closed"):
        client.put(key, "x")


def test_a_batch_keeps_a_write_that_a_later_round_cannot_confirm(proxy, key):
    later = '{"code":"no_leader","applied":"no","retryable":true}'
    done = '{"value":"1","revision":"7"}'
    first = f'{{"results":[{done},{later}]}}'
    rest = f'{{"results":[{later},{done}]}}'
    bodies = iter([first])
    proxy.change = lambda _: answer(200, next(bodies, rest), "application/json")
    with flotilla.Client(proxy.url) as client:
        assert client.batch([Increment(key), Increment(key + "b")]) == [1, 1]


@pytest.mark.parametrize(
    ("listed", "expected"),
    [
        (answer(200, '{"items":[]}', "application/json"), flotilla.QueueEmptyError),
        (problem(403, "forbidden", "no", "false"), flotilla.OutcomeUnknownError),
    ],
)
def test_a_queue_is_empty_only_if_a_lost_answer_has_left_no_claim(proxy, key, listed, expected):
    answers = iter([None])
    empty = problem(404, "queue_empty", "no", "true")
    proxy.change = lambda piece: next(answers, empty if b"queue_empty" in piece else listed)
    with flotilla.Client(proxy.url) as client, pytest.raises(expected), client.take(key, wait=0):
        pass
    assert b"GET /v1/locks" in b"".join(proxy.requests)


def test_calls_on_a_prefix_are_applied_once_for_a_key(client, key):
    queue = f"{key}/"
    (job,) = {client.enqueue(queue, "job", idempotency_key="order-17") for _ in range(2)}
    with client.take(queue, idempotency_key="take-1") as first:
        assert first.name == job
    other = client.enqueue(queue, "other")
    with pytest.raises(flotilla.LockLostError), client.take(queue, idempotency_key="take-1"):
        pass
    assert client.enqueue(queue, "job", idempotency_key="order-17") == job
    assert [entry.key for entry in client.list(queue)] == [other]
    client.delete_prefix(queue, idempotency_key="clear")
    client.put(other, "new")
    client.delete_prefix(queue, idempotency_key="clear")
    assert [entry.key for entry in client.list(queue)] == [other]


def limited(ms: int) -> Failure:
    document = {"code": "rate_limited", "applied": "no", "retryable": True, "retry_after_ms": ms}
    return Failure.of_problem(document)


def test_a_limited_call_waits_on_its_node_and_ends_as_not_done():
    cluster = calls.Cluster(["http://a", "http://b"], 60)
    plan = calls.call(cluster, calls.Request("PUT", "/v1/kv/a").once(None))
    url = next(plan).url
    current = cluster.current
    assert 3 <= plan.send(limited(3000)).seconds <= 3.6
    assert (next(plan).url, cluster.current) == (url, current)
    with pytest.raises(flotilla.NotDoneError) as raised:
        plan.send(limited(61_000))
    assert (raised.value.code, raised.value.retryable) == ("rate_limited", True)


def test_a_job_with_writes_waits_for_the_limit_as_long_as_it_is_held():
    claim = claims.Claim("jobs/1", "me", 7, 600, time.monotonic())
    plan = claims.finish(calls.Cluster(["http://a"], 60), claim, [Increment("done")])
    assert isinstance(next(plan), Send)
    assert isinstance(plan.send(limited(61_000)), Sleep)
    assert isinstance(next(plan), Send)
    claim.loss = "it was not renewed in time"
    with pytest.raises(flotilla.NotDoneError, match="rate_limited"):
        plan.send(limited(61_000))


def test_a_long_wait_outlasts_several_tokens(monkeypatch):
    expired = Failure("unauthenticated", "the JWT has expired", retryable=False, has_new_token=True)
    start = time.monotonic()
    plan = calls.call(calls.Cluster(["http://a"], 60), calls.Request("GET", "/v1/kv/a", wait=60))
    next(plan)
    for seconds in 2, 4, 6:
        monkeypatch.setattr(calls, "monotonic", lambda now=start + seconds: now)
        assert isinstance(plan.send(expired), Send)
    with pytest.raises(flotilla.NotDoneError, match="has expired"):
        plan.send(expired)


@pytest.mark.parametrize(("tokens", "expected"), [("aaaaa", "a"), ("abbbb", "ab"), ("abcde", "ac")])
def test_a_refused_token_is_followed_by_one_newer_token(connect, proxy, key, tokens, expected):
    proxy.change = lambda _: problem(401, "unauthenticated", "no", "false")
    with pytest.raises(flotilla.NotDoneError, match="unauthenticated"):
        connect(proxy.url, token=iter(tokens).__next__).put(key, "x")
    assert b"".join(re.findall(rb"Bearer (.)", b"".join(proxy.requests))).decode() == expected


def test_after_a_slow_change_the_next_one_gets_more_time(monkeypatch):
    cluster = calls.Cluster(["http://a"], 60)
    request = calls.Request("PUT", "/v1/kv/a")
    plan = calls.call(cluster, request)
    assert next(plan).silence == calls.SILENCE_MIN
    monkeypatch.setattr(calls, "monotonic", lambda: time.monotonic() + 2.5)
    with pytest.raises(StopIteration):
        plan.send(Answer(200, {"content-type": "application/json"}, b"{}"))
    assert next(calls.call(cluster, request)).silence >= 5
    assert next(calls.call(cluster, calls.Request("GET", "/v1/kv/a"))).silence == calls.SILENCE_MIN


def test_a_node_that_runs_out_of_time_for_a_change_gets_one_long_attempt(monkeypatch):
    start = time.monotonic()
    problem = b'{"code": "outcome_unknown", "applied": "unknown", "retryable": true}'
    cluster = calls.Cluster(["http://a", "http://b"], 60)
    plan = calls.call(cluster, calls.Request("PUT", "/v1/kv/a").once(None))
    first = next(plan)
    monkeypatch.setattr(calls, "monotonic", lambda: start + 2.6)
    second = plan.send(Answer(504, {}, problem))
    assert (second.url[:8], second.silence) == (first.url[:8], 10)
    monkeypatch.setattr(calls, "monotonic", lambda: start + 12.2)
    assert plan.send(Answer(504, {}, problem)).url[:8] != first.url[:8]
