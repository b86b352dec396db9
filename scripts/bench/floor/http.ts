import { fastify } from "fastify";

/** Writes a value. Calls `done` when the value is durable. */
export type Put = (key: Buffer, value: Buffer, done: () => void) => void;

/** Serves `PUT /v1/kv/:key` on the loopback address, with as little work as Fastify allows. */
export async function listenToClients(port: number, put: Put): Promise<void> {
  const app = fastify();
  app.removeAllContentTypeParsers();
  app.addContentTypeParser("*", { parseAs: "buffer" }, (_request, body, done) => done(null, body));
  app.put<{ Params: { key: string }; Body: Buffer }>("/v1/kv/:key", (request, reply) => {
    put(Buffer.from(request.params.key), request.body, () => {
      reply.hijack();
      const body = '{"revision":"1"}\n';
      reply.raw.writeHead(200, [
        "Content-Type",
        "application/json",
        "Content-Length",
        String(body.length),
      ]);
      reply.raw.end(body, "latin1");
    });
  });
  await app.listen({ host: "127.0.0.1", port });
}
