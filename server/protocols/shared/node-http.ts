/**
 * Parts of `node:http`. An import of that module would also load the code behind its `WebSocket`,
 * which a node does not use.
 */
export const { createServer, IncomingMessage, STATUS_CODES } =
  process.getBuiltinModule("node:http");

/**
 * Connections that the system keeps until they are accepted. Linux has a limit of its own. A client
 * that finds no room during a stall waits for the next attempt of its TCP, seconds later.
 */
export const backlog = 4096;
