// The HEALTHCHECK of the container image: exits with 0 when the node on this machine is alive. It
// is a separate program because the image has no curl. It runs every few seconds, so it uses
// node:http, which costs half as much as fetch.

const timeoutMs = 2500;

/** Returns whether the node is alive. Rejects if the node does not answer. */
async function isAlive(scheme: "http" | "https", host: string): Promise<boolean> {
  const { get } = scheme === "https" ? await import("node:https") : await import("node:http");
  return new Promise((resolve, reject) => {
    const request = get(
      {
        host,
        port: process.env["FLOTILLA_HTTP_PORT"] ?? "8080",
        path: "/livez",
        timeout: timeoutMs,
        // The certificate might not be valid for a loopback address. The request contains no
        // secrets.
        rejectUnauthorized: false,
      },
      (response) => resolve(response.statusCode === 200),
    );
    request.on("timeout", () => process.exit(1));
    request.on("error", reject);
  });
}

// This program does not see the node's flags. So it tries the host in the environment and both
// loopback addresses, until one of them answers.
const given = process.env["FLOTILLA_HTTP_HOST"] ?? "";
const hosts = new Set([...(/^[0.:]*$/.test(given) ? [] : [given]), "127.0.0.1", "::1"]);
for (const host of hosts) {
  // HTTP comes first, because a node with TLS closes a connection without TLS at once.
  const isHealthy = await isAlive("http", host).catch(() =>
    isAlive("https", host).catch(() => null),
  );
  if (isHealthy !== null) {
    process.exit(isHealthy ? 0 : 1);
  }
}
process.exit(1);
