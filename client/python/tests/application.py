"""A WSGI and an ASGI application. Their clients have connections before the server forks."""

import asyncio
import os
import threading

import flotilla

KEY = os.environ["TEST_KEY"]
client, async_client = flotilla.Client(timeout=60), flotilla.AsyncClient(timeout=60)


def begin_at_the_victim():
    for each in client, async_client:
        each._cluster.first()
        each._cluster.current = 0


begin_at_the_victim()
os.register_at_fork(after_in_child=begin_at_the_victim)
client.get(KEY)
# uvicorn imports this module within its loop.
warming = threading.Thread(target=lambda: asyncio.run(async_client.get(KEY)))
warming.start()
warming.join()


def wsgi(environ, start_response):
    name = environ["PATH_INFO"][1:]
    value = client.increment(KEY) if name == "count" else client.get(KEY + name).text
    start_response("200 OK", [("worker", str(os.getpid()))])
    return [str(value).encode()]


async def asgi(scope, _receive, send):
    name = scope["path"][1:]
    if name == "count":
        value = await async_client.increment(KEY)
    else:
        value = (await async_client.get(KEY + name)).text
    headers = [(b"worker", b"%d" % os.getpid())]
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    await send({"type": "http.response.body", "body": str(value).encode()})
