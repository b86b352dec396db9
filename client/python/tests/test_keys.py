"""Keys, lists, batches and transactions."""

import asyncio
import threading
import time
from datetime import timedelta

import pytest
from support import PATIENCE

import flotilla
from flotilla import Append, Compare, Delete, Get, Increment, Put, Touch


@pytest.mark.parametrize("name", ["a/../b", "ü +%&?#=", b"\xff\x00"])
def test_any_key_and_value_come_back(client, key, name):
    name = key + name if isinstance(name, str) else key.encode() + name
    written = client.put(name, bytes(range(256)), content_type="image/png")
    [listed] = client.list(key)
    assert listed == client.get(name) == client.get(listed.key, consistency="lease")
    assert (listed.value, listed.content_type) == (bytes(range(256)), "image/png")
    assert (listed.revision, listed.version, written.created) == (written.revision, 1, True)
    with client.lock(name) as lock:
        assert client.delete(name, fence=lock)
    assert client.get(name) is None
    assert not client.delete(name)


def test_a_failed_condition_changes_nothing(client, key):
    revision = client.put(key, "", if_revision=0).revision
    for wrong in 0, revision + 1:
        with pytest.raises(flotilla.ConditionFailedError):
            client.put(key, "new", if_revision=wrong)
    with pytest.raises(flotilla.ConditionFailedError):
        client.delete(key, if_revision=revision + 1)
    assert client.get(key).value == b""


def test_a_refusal_names_its_limit(client, key):
    for ttl in timedelta(days=36500), 1_767_225_600.5:
        with pytest.raises(flotilla.NotDoneError, match="up to 3650d"):
            client.put(key, "", ttl=ttl)
    with pytest.raises(flotilla.NotDoneError, match=r"1024 bytes \(--key-bytes-max\)"):
        client.delete_prefix("k" * 1025)


def test_a_first_guess_gets_the_way_that_works(client, key):
    for advice, guess in [
        ("use batch", lambda: client.get([key, "b"])),
        ("use batch", lambda: client.get(key, "b")),
        ("use batch", lambda: client.delete((key, "b"))),
        ("use batch", lambda: client.put({key: "1"}, "")),
        ("use if_revision", lambda: client.put(key, "", nx=True)),
        ("use if_revision", lambda: client.put(key, "", ifRevision=0)),
        ("use if_revision", lambda: client.delete(key, revision=1)),
        ("ttl=60", lambda: client.put(key, "", ex=60)),
        ("ttl=60", lambda: client.put(key, "", 60)),
    ]:
        with pytest.raises(TypeError, match=advice):
            guess()
    assert client.get(key) is None


def test_a_refused_update_names_no_list_of_the_request(client, key):
    with pytest.raises(flotilla.NotDoneError, match=r"^[^\"]*too many parts.*several calls"):
        client.update([f"{key}{number}" for number in range(129)], lambda *_: [])
    writes = [Put(key + "a", ""), Put(key + "b", "", ttl="soon")]
    with pytest.raises(flotilla.NotDoneError, match=f"of the key '{key}b'"):
        client.update([key], lambda _: writes)
    client.enqueue(key + "q/", "")
    with client.take(key + "q/") as job:
        with pytest.raises(flotilla.NotDoneError, match=f"of the key '{key}b'"):
            job.finish(writes)
        job.finish()


def test_counters_have_any_size(client, key):
    assert client.increment(key, -(10**30)) == -(10**30)
    client.append(key, "x")
    with pytest.raises(flotilla.NotDoneError) as raised:
        client.increment(key)
    assert raised.value.code == "not_a_number"


def test_a_key_expires(client, key):
    with client.watch(key=key, idle=30) as events:
        client.put(key, "x", ttl=timedelta(hours=1))
        assert timedelta(minutes=58) < client.get(key).expires_in <= timedelta(minutes=61)
        assert client.touch(key, 0.05)
        assert [next(events).kind, next(events).kind] == ["put", "expire"]
    assert not client.touch(key, 1)


def hours_of(timed):
    return round(timed.expires_in / timedelta(hours=1))


def test_a_touch_returns_the_entry_if_it_is_asked_to(client, key):
    revision = client.put(key, "x", ttl=3600).revision
    entry = client.touch(key, 7200, record=True, if_revision=revision)
    assert (entry.key, entry.text, entry.revision, hours_of(entry)) == (key, "x", revision, 2)
    with pytest.raises(flotilla.ConditionFailedError):
        client.touch(key, 1, if_revision=revision + 1)
    assert client.touch(key + "none", 1, record=True) is None
    client.put(key, bytes(1_100_000))
    assert client.touch(key, "none", record=True).value == bytes(1_100_000)


def test_batches_and_transactions_touch_keys(client, key):
    client.batch([Put(key, "x"), Put(key + "b", "y")])
    reading = [Touch(key, 7200, record=True), Touch(key + "none", 1, record=True)]
    operations = [*reading, Touch(key + "b", 3600), Touch(key + "none", 1)]
    for entry, *others in client.batch(operations), client.txn(operations).results:
        assert (entry.text, hours_of(entry), others) == ("x", 2, [None, True, False])
    [stale] = client.batch([Touch(key, 1, if_revision=1)])
    assert isinstance(stale, flotilla.ConditionFailedError)


def test_a_repeated_touch_reads_a_long_record_again(connect, proxy, key):
    client = connect(proxy.url, timeout=30)
    client.put(key, bytes(40_000))
    proxy.lose(1)
    assert client.touch(key, 3600, record=True).value == bytes(40_000)
    proxy.lose(1)
    assert client.batch([Touch(key, 3600, record=True)])[0].value == bytes(40_000)


def test_expires_in_is_the_remaining_time_however_the_key_was_read(client, key):
    assert client.increment(key + "b", with_expiry=True) == flotilla.Incremented(1, None)
    client.increment(key, ttl="new:1h")
    time.sleep(0.2)
    seen = [client.increment(key, ttl="new:1h", with_expiry=True)]
    seen.append(client.txn([Increment(key), Get(key)]).results[1])
    client.update([key, "other"], lambda entry, _: seen.append(entry) or [])
    with client.watch(key=key, initial=True) as events:
        seen.append(next(events).entry)
    assert (seen[0].value, [hours_of(each) for each in seen]) == (2, [1, 1, 1, 1])
    assert max(each.expires_in for each in seen) < timedelta(seconds=3599.9)


def test_an_increment_reads_the_time_that_an_earlier_release_leaves_out(connect, proxy, key):
    proxy.change = lambda piece: piece.replace(b'"expires_in_ms"', b'"other_member_"')
    counted = connect(proxy.url, timeout=30).increment(key, ttl=3600, with_expiry=True)
    assert (counted.value, hours_of(counted)) == (1, 1)


def test_a_list_and_a_deletion_have_all_pages(client, key):
    names = [f"{key}{number}" for number in range(7)]
    client.batch(Put(name, "x") for name in names)
    assert [entry.key for entry in client.list(key, page_size=2)] == names
    assert [entry.key for entry in client.list(key, page_size=2, reverse=True)] == names[::-1]
    assert [entry.key for entry in client.list(key, reverse=True, limit=2)] == names[:-3:-1]
    assert [entry.key for entry in client.list(key, page_size=2, limit=3)] == names[:3]
    assert (client.count(key), client.count(start=names[2], end=names[4])) == (7, 2)
    part = list(client.list(start=names[2], end=names[4], keys_only=True))
    assert [entry.key for entry in part] == names[2:4]
    with pytest.raises(flotilla.NotDoneError, match="not loaded"):
        _ = part[0].value
    client.delete_prefix(key, page_size=2)
    assert list(client.list(key)) == []


def test_a_delimiter_gives_folders_and_their_sizes(client, key):
    names = [key + name for name in ("a", "b/1", "b/2", "c", "\U0001f600/1", "\udcff/1")]
    client.batch(Put(name, "xyz") for name in names)
    wanted = [key + name for name in ("a", "b/", "c", "\U0001f600/", "\udcff/")]
    for size in None, 2:
        entries = list(client.list(key, delimiter="/", page_size=size))
        assert [(it.key, it.is_folder) for it in entries] == [(it, it[-1] == "/") for it in wanted]
    entries = client.list(key, delimiter="/", reverse=True, limit=3)
    assert [entry.key for entry in entries] == wanted[:1:-1]
    assert client.count(key, delimiter="/") == 5
    each = len(key) + 3
    sizes = client.sizes(key, delimiter="/")
    assert (sizes.count, sizes.size) == (6, 6 * each + 17)
    assert list(sizes.folders) == [wanted[1], *wanted[3:]]
    assert sizes.folders[key + "b/"] == flotilla.Sizes(2, 2 * each + 6)
    assert client.sizes(key, end=names[1]) == flotilla.Sizes(1, each + 1)


@pytest.mark.parametrize("is_once", [False, True])
def test_a_deletion_keeps_its_bounds(client, key, is_once):
    names = [f"{key}{number}" for number in range(7)]
    client.batch(Put(name, "x") for name in names)
    once = key if is_once else None
    for unset in ({"start": ""}, {"start": None}, {"end": ""}, {"end": None}):
        with pytest.raises(ValueError, match="empty"):
            client.delete_prefix(key, **unset, idempotency_key=once)
    for wrong in ({"start": "0"}, {"end": "~"}, {"start": names[2], "end": names[1]}):
        with pytest.raises(flotilla.NotDoneError, match="whole keys with the prefix"):
            client.delete_prefix(key, **wrong, idempotency_key=once)
    client.delete_prefix(key, start=names[1], end=names[6], page_size=2, idempotency_key=once)
    assert [entry.key for entry in client.list(key)] == [names[0], names[6]]


def test_a_batch_has_a_result_or_an_error_for_each_operation(client, key):
    client.put(key, "x")
    refused, missing, number, appended, deleted = client.batch(
        [
            Put(key, "y", if_revision=0),
            Get(key + "a"),
            Increment(key + "b", 4),
            Append(key + "c", b"\xff"),
            Delete(key + "d"),
        ]
    )
    assert isinstance(refused, flotilla.ConditionFailedError)
    assert (missing, number, appended.created, deleted) == (None, 4, True, False)


def test_a_transaction_runs_one_of_its_lists(client, key):
    client.put(key, b"\xff")
    holding = [Compare(key, "exists", "=", True), Compare(key, "value", "=", b"\xff")]
    assert client.txn([Increment(key + "n")], compare=holding).results == [1]
    result = client.txn(
        [Delete(key)], compare=[Compare(key, "version", ">", 1)], failure=[Get(key)]
    )
    assert (result.succeeded, bool(result), result.results[0].value) == (False, False, b"\xff")


def test_update_decides_again_after_a_conflict(client, key):
    seen = []

    def decide(entry):
        seen.append(entry and entry.text)
        if entry is None:
            with flotilla.Client() as rival:
                rival.put(key, "rival")
        return [Append(key, "!")]

    client.update([key], decide)
    assert (seen, client.get(key).text) == ([None, "rival"], "rival!")


def test_wrong_arguments_raise_the_usual_errors(client, key):
    with pytest.raises(TypeError, match="a duration is"):
        client.get(key, timeout="5s")
    with pytest.raises(ValueError, match="finite"):
        client.put(key, "x", ttl=float("inf"))
    with pytest.raises(ValueError, match="consistency"):
        client.get(key, consistency="snapshot")
    with pytest.raises(TypeError, match="str or bytes"):
        client.put(key, 5)
    with pytest.raises(ValueError, match="duration"):
        client.put(key, "x", ttl=-1)
    with pytest.raises(ValueError, match="content-type"):
        client.put(key, "x", content_type="a\r\nb: c")
    assert client.get(key) is None


def test_many_tasks_share_a_client(key):
    async def count():
        async with flotilla.AsyncClient(timeout=60) as client:
            return await asyncio.gather(*(client.increment(key) for _ in range(50)))

    assert sorted(asyncio.run(count())) == list(range(1, 51))


def test_a_session_read_names_what_a_list_has_shown(connect, client, proxy, key):
    client.put(key, "1")
    reader = connect(proxy.url)
    assert [entry.text for entry in reader.list(key)] == ["1"]
    assert reader.get(key, consistency="session").text == "1"
    assert b"".join(proxy.requests).count(b"flotilla-session: ") == 1


def test_waiting_gets_do_not_hold_back_other_calls(key):
    async def main():
        async with flotilla.AsyncClient(timeout=PATIENCE) as client:
            names = [f"{key}-{at}" for at in range(40)]
            waits = [asyncio.create_task(client.get(name, wait=20)) for name in names]
            await asyncio.sleep(0)
            await asyncio.gather(*(client.put(name, "late") for name in names))
            return await asyncio.gather(*waits)

    assert None not in asyncio.run(main())


def test_get_waits_for_a_key(client, observer, key):
    assert client.get(key, wait=timedelta(milliseconds=20)) is None
    writer = threading.Timer(0.3, observer.put, (key, "late"))
    writer.start()
    try:
        assert client.get(key, wait=30).value == b"late"
    finally:
        writer.join()


def test_the_pages_of_a_snapshot_show_one_moment(client, key):
    client.txn([flotilla.Put(f"{key}{number}", "old") for number in range(3)])
    texts = []
    for entry in client.list(key, page_size=1, consistency="snapshot"):
        texts.append(entry.text)
        client.put(f"{key}2", "new")
    assert texts == ["old"] * 3
    assert client.count(key, consistency="snapshot") == 3
