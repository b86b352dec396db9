"""Addresses, tokens and TLS files, against a node that demands TLS and a token."""

import asyncio
import contextlib
import json
import os
import socket
import ssl
import threading
from dataclasses import replace
from pathlib import Path

import httpx
import pytest
from support import PATIENCE, urls

import flotilla
from flotilla._core.steps import Send
from flotilla._io import settings
from flotilla._io.http import failure_of
from flotilla._io.settings import resolve


def save(context):
    file = {"current": "saved", "contexts": {"saved": context}}
    Path(os.environ["FLOTILLA_CONTEXTS"]).write_text(json.dumps(file))


def code_of(client):
    with pytest.raises(flotilla.NotDoneError) as raised:
        client.put("key", "x")
    return raised.value.code


def test_the_variables_of_the_command_count(connect, secure, monkeypatch, key):
    for name, value in secure.items():
        monkeypatch.setenv(f"FLOTILLA_{name.upper()}", value)
    client = connect()
    with client.watch(key=key, idle=30) as events:
        client.put(key, "x")
        assert next(events).key == key
    assert code_of(connect(token="wrong")) == "unauthenticated"


def test_the_context_that_the_command_has_saved_counts(connect, monkeypatch, key):
    monkeypatch.setenv("FLOTILLA_CONTEXTS", os.environ["TEST_CONTEXTS"])
    monkeypatch.delenv("FLOTILLA_ENDPOINTS")
    assert connect().increment(key) == 1


def test_arguments_count_before_variables_and_those_before_the_context(monkeypatch):
    def found(endpoints=None, **options):
        settings = resolve(endpoints, options)
        return *settings.urls, settings.token()

    save({"endpoints": "a:1,b:1", "token": "saved"})
    monkeypatch.delenv("FLOTILLA_ENDPOINTS")
    assert found() == ("https://a:1", "https://b:1", "saved")
    assert found("b:1") == ("https://b:1", "saved")
    assert found("b:1,c:1") == ("http://b:1", "http://c:1", "")
    monkeypatch.setenv("FLOTILLA_CONTEXT", "saved")
    assert found("c:1") == ("https://c:1", "saved")
    monkeypatch.setenv("FLOTILLA_ENDPOINTS", "d:1")
    monkeypatch.setenv("FLOTILLA_TOKEN", "variable")
    assert found() == ("https://d:1", "variable")
    assert found("c:1", token="argument") == ("https://c:1", "argument")


@pytest.mark.parametrize("text", ["30", "0s"])
def test_a_wrong_variable_for_the_timeout_only_warns(monkeypatch, text):
    monkeypatch.setenv("FLOTILLA_TIMEOUT", text)
    with pytest.warns(UserWarning, match="FLOTILLA_TIMEOUT"):
        assert resolve(None, {}).timeout == 10


def test_a_wrong_member_is_refused_because_it_may_be_a_certificate(monkeypatch):
    save({"endpoints": "a:1", "token": "saved", "note": 1})
    monkeypatch.delenv("FLOTILLA_ENDPOINTS")
    for endpoints, context in (None, None), ("a:1", None), ("a:1", "saved"):
        with pytest.raises(ValueError, match='"note"'):
            resolve(endpoints, {"context": context})


def test_tls_with_a_plain_port_gets_advice(connect, key):
    with pytest.raises(flotilla.NotDoneError, match="write its address with http://"):
        connect(os.environ["TEST_ENDPOINTS"].replace("http:", "https:"), timeout=2).get(key)


def test_an_empty_member_counts_as_not_set():
    save({"endpoints": "a:1", "ca": ""})
    assert resolve("a:1", {"context": "saved"}).urls == ["http://a:1"]


def test_other_addresses_get_the_saved_token_only_on_request(connect, proxy, refusing, key):
    save({"endpoints": refusing, "token": "secret"})
    connect(proxy.url).get(key)
    assert b"secret" not in b"".join(proxy.requests)
    connect(proxy.url, context="saved").get(key)
    assert b"Bearer secret" in b"".join(proxy.requests)


def test_a_token_file_is_read_for_each_request(connect, secure, tmp_path, key):
    file = tmp_path / "token"
    file.write_text("outdated\n")
    client = connect(secure["endpoints"], ca=secure["ca"], token=f"@{file}")
    assert code_of(client) == "unauthenticated"
    file.write_text(Path(secure["token"][1:]).read_text() + "\n")
    assert client.increment(key) == 1
    file.write_text("two\nlines")
    assert code_of(client) == "no_token"


def test_a_token_file_may_be_missing_or_empty_for_a_moment(tmp_path, monkeypatch):
    file = tmp_path / "token"
    file.write_text("old\n")
    token = settings.resolve("node:1", {"token": f"@{file}"}).token
    file.write_text("")
    assert token() == "old"
    file.write_text("\ufeffnew\r\n")
    assert token() == "new"
    file.unlink()
    assert token() == "new"
    monkeypatch.setattr(settings, "monotonic", lambda: float("inf"))
    with pytest.raises(FileNotFoundError):
        token()


def test_an_unknown_authority_fails_without_retries(connect, secure):
    with pytest.raises(flotilla.NotDoneError, match="certificate") as raised:
        connect(f"https://{secure['endpoints']}").put("key", "x")
    assert (raised.value.code, raised.value.retryable) == ("tls", False)


def test_a_missing_certificate_of_the_client_fails_without_retries(connect, secure):
    folder = Path(secure["ca"]).with_name("n1")
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=secure["ca"])
    tls.load_cert_chain(folder / "tls.crt", folder / "tls.key")
    tls.verify_mode = ssl.CERT_REQUIRED

    def refuse():
        # The copy keeps the connection open, so that no reset overtakes the alert.
        with listener.accept()[0] as connection, contextlib.suppress(OSError):
            with contextlib.suppress(ssl.SSLError):
                tls.wrap_socket(connection.dup(), server_side=True)
            while connection.recv(1 << 16):
                pass

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=refuse, daemon=True).start()
        assert code_of(connect(f"127.0.0.1:{listener.getsockname()[1]}", ca=secure["ca"])) == "tls"


def test_a_request_without_tls_gets_a_hint(secure):
    step = Send("GET", f"http://{secure['endpoints']}/v1/kv", {}, None, PATIENCE, 0)
    with pytest.raises(httpx.HTTPError) as raised:
        httpx.get(step.url, timeout=PATIENCE, verify=False, trust_env=False)
    # The port resets the connection if it has not read the whole request.
    for error in (raised.value, httpx.ReadError("reset"), httpx.WriteError("broken pipe")):
        assert "if it uses TLS" in failure_of(step, error).message
    assert "TLS" not in failure_of(replace(step, stream=True), httpx.ReadError("reset")).message


def test_the_peer_port_gets_a_hint(connect, proxy, key):
    # A server of HTTP/2 begins with its settings.
    proxy.change = lambda piece: bytes.fromhex("000006040000000000000300000064")
    with pytest.raises(flotilla.NotDoneError, match=r"peer port.*--http-port"):
        connect(proxy.url, timeout=2).put(key, "1")


def test_an_alert_that_the_program_is_handling_does_not_settle_a_lost_answer():
    lost = httpx.ReadError("reset")
    lost.__context__ = ssl.SSLError(ssl.SSL_ERROR_SSL, "[SSL: TLSV1_ALERT_UNKNOWN_CA]")
    assert failure_of(Send("PUT", "https://node/v1/kv", {}, None, 1, 0), lost).unknown


def test_a_cancelled_handshake_closes_its_socket(secure):
    async def main():
        accepted = asyncio.Queue()
        server = await asyncio.start_server(lambda *ends: accepted.put_nowait(ends), "127.0.0.1")
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with server, flotilla.AsyncClient(address, ca=secure["ca"]) as client:
            call = asyncio.create_task(client.get("key"))
            reader, writer = await accepted.get()
            with contextlib.closing(writer):
                await reader.read(1)
                call.cancel()
                await asyncio.wait_for(reader.read(), PATIENCE)

    asyncio.run(main())


def test_without_an_address_the_client_uses_the_port_of_this_machine(monkeypatch, key):
    monkeypatch.delenv("FLOTILLA_ENDPOINTS")
    monkeypatch.setenv("FLOTILLA_HTTP_PORT", urls()[0].rpartition(":")[2])
    with flotilla.Client() as client:
        assert client.increment(key) == 1


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"endpoints": []}, "at least one"),
        ({"endpoints": "node:port"}, "not the address"),
        ({"endpoints": "ftp://node"}, "has the form"),
        ({"endpoints": "http://node", "ca": "ca.crt"}, "https://"),
        ({"endpoints": "node", "ca": "missing.crt"}, "missing.crt"),
        ({"endpoints": "https://node", "cert": "own.crt"}, "only together"),
        ({"context": "missing"}, "no context missing"),
        ({"timeout": 0}, "above 0"),
    ],
)
def test_wrong_settings_are_refused_at_once(arguments, message):
    with pytest.raises(ValueError, match=message):
        flotilla.Client(**arguments)
