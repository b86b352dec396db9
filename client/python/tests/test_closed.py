"""A cluster that is closed, because another one takes over."""

import json

from support import begin_at, until, urls


def as_closed(piece):
    """Marks an answer as a node does, but keeps the connection open, as a proxy does."""
    return piece.replace(b" 200 OK\r\n", b" 200 OK\r\nFlotilla-Closed: true\r\n")


def put_for_stale_reads(connect, key):
    """Returns when the first node has the key, which can be after the answer to the write."""
    client = connect([urls()[0]])
    client.put(key, "1")
    until(lambda: client.get(key, consistency="stale"))


def test_a_client_connects_again_after_each_answer(connect, proxy, key):
    put_for_stale_reads(connect, key)
    client = connect([proxy.url])
    client.get(key)
    proxy.change = as_closed
    for _ in range(3):
        assert client.get(key, consistency="stale").text == "1"
    assert proxy.connections == 3


def test_stale_reads_turn_to_the_next_address(connect, proxy, key):
    put_for_stale_reads(connect, key)
    client = begin_at(connect([proxy.url, urls()[0]]), 0)
    proxy.change = as_closed
    for _ in range(3):
        assert client.get(key, consistency="stale").text == "1"
    assert len(proxy.requests) == 1


def test_a_watch_says_why_it_waits(connect, proxy, observer, key, caplog):
    problem = {"code": "writes_closed", "detail": "closed", "retryable": True, "applied": "no"}
    body = json.dumps(problem).encode()

    def refuse_once(_piece):
        proxy.change = lambda piece: piece
        return b"HTTP/1.1 503 No\r\ncontent-length: %d\r\n\r\n%s" % (len(body), body)

    observer.put(key, "1")
    proxy.change = refuse_once
    with connect([proxy.url]).watch(key=key, initial=True, idle=30) as events:
        assert next(events).entry.text == "1"
    assert "a watch waits and tries again: closed (writes_closed)" in caplog.text
