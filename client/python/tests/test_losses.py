"""Nothing disappears in silence, and nothing stays behind: digits, arguments and connections."""

import inspect
import json
import socket
from dataclasses import replace
from decimal import Decimal

import pytest
from support import until

import flotilla


def parsed(client, key, text, **options):
    client.put(key, text)
    return client.get(key).json(**options)


def test_json_keeps_numbers(client, key):
    text = '\ufeff[1234567890123456789, -0, 0.10000000000000001, 1.5000000000000000000, "\\ud800"]'
    assert (
        json.dumps(parsed(client, key, text)) == '[1234567890123456789, -0.0, 0.1, 1.5, "\\ud800"]'
    )
    assert parsed(client, key, "[1e400, -1e-400, 0e400]") == [
        Decimal("1e400"),
        Decimal("-1e-400"),
        0,
    ]


def test_json_refuses_what_python_cannot_hold(client, key):
    long = "0.12345678901234567890123"
    for text in long, "99999999999999.99":
        with pytest.raises(ValueError, match="parse_float"):
            parsed(client, key, text)
    assert parsed(client, key, long, parse_float=Decimal) == Decimal(long)
    assert parsed(client, key, long, parse_float=float) == float(long)
    with pytest.raises(ValueError, match="object_pairs_hook"):
        parsed(client, key, '{"a": 1, "a": 2}')
    assert parsed(client, key, '{"a": 1, "a": 2}', object_pairs_hook=dict) == {"a": 2}
    assert parsed(client, key, '{"a": 1}', object_hook=list) == ["a"]


def test_every_method_refuses_an_empty_idempotency_key(client, key):
    values = {"operations": [flotilla.Put(key, "")], "ttl": 1, "source": b""}
    values["success"] = values["operations"]
    for name, method in inspect.getmembers(flotilla.Client, inspect.isfunction):
        parameters = [*inspect.signature(method).parameters.values()][1:]
        if "idempotency_key" in [each.name for each in parameters]:
            needed = [each.name for each in parameters if each.default is each.empty]
            given = [values.get(each, key + each) for each in needed]
            given = [key + "a/", key + "b/"] if name == "requeue" else given
            given = [key + "q/", *given[1:]] if needed[0] == "prefix" else given
            with pytest.raises(ValueError, match="idempotency_key"):
                getattr(client, name)(*given, idempotency_key="").__enter__()
    assert client.count(key) == 0


def test_update_keeps_the_time_to_live_of_a_key_that_it_has_read(client, key):
    names = [key + each for each in ("kept", "ended", "renewed", "new")]
    client.txn([flotilla.Put(name, "1", ttl=3600) for name in names[:3]])
    kept, ended, renewed, new = (flotilla.Put(name, "2") for name in names)
    writes = [kept, replace(ended, ttl="none"), flotilla.Delete(renewed.key), renewed, new]
    client.update(names, lambda *_: writes)
    assert [bool(client.get(name).expires_in) for name in names] == [True, False, False, False]


def test_an_argument_that_means_the_same_as_none_warns(client, key):
    with pytest.warns(UserWarning, match="content_type") as caught:
        client.put(key, "1", content_type="")
    with pytest.warns(UserWarning, match="owner"), client.lock(key, owner=""):
        pass
    with client.watch(key=key, initial=True) as events:
        position = next(event.position for event in events if event.kind == "synced")
    with (
        pytest.warns(UserWarning, match="initial"),
        client.watch(key=key, initial=True, after=position),
    ):
        pass
    assert "site-packages/flotilla" not in caught[0].filename


def has_hung_up(proxy):
    """The proxy shuts both sides of a connection down when one has ended."""
    try:
        proxy._sockets[1].send(b"", socket.MSG_DONTWAIT)
    except OSError:
        return True
    return False


def test_closing_the_client_ends_a_watch_that_nobody_reads(connect, proxy, key):
    client = connect(proxy.url)
    with client.watch(key=key) as events:
        assert not has_hung_up(proxy)
        client.close()
        until(lambda: has_hung_up(proxy))
        with pytest.raises(flotilla.NotDoneError) as caught:
            next(events)
    assert caught.value.code == "closed"


def test_an_idle_watch_hangs_up_before_the_end_of_its_block(connect, proxy, key):
    with connect(proxy.url).watch(key=key, idle=0.05) as events:
        assert list(events) == []
        until(lambda: has_hung_up(proxy))


@pytest.mark.parametrize("kind", [flotilla.Client, flotilla.AsyncClient])
@pytest.mark.parametrize("method", ["lock", "take", "watch", "download"])
def test_a_block_that_is_never_entered_warns(kind, method, refusing):
    client = kind(refusing)
    with pytest.warns(RuntimeWarning, match=rf"{method}\(\).* `with`") as caught:
        getattr(client, method)("a/")
    assert [each.filename for each in caught] == [__file__]
