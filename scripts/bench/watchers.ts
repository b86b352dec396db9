import { Agent, request as httpRequest } from "node:http";
import { Flotilla, type WatchEvent } from "../../client/index.ts";

/** Clients that watch keys, and count the put events that they receive. */
export class Watchers {
  readonly #agent = new Agent({ keepAlive: false });
  #client: Flotilla | null = null;
  #events = 0;
  #wanted = Infinity;
  #done: (atMs: number) => void = () => {};

  /** Starts `count` watches. Resolves when all of them have started. */
  async open(url: string, count: number): Promise<void> {
    for (let opened = 0; opened < count; opened += 50) {
      const some = Math.min(50, count - opened);
      await Promise.all(Array.from({ length: some }, () => this.#open(url)));
    }
  }

  /** Like `open`, with one client whose watches share a connection. */
  async openShared(endpoints: string, prefix: string, count: number): Promise<void> {
    const client = new Flotilla({ endpoints });
    this.#client = client;
    const watches = Array.from({ length: count }, () => client.watch({ prefix }));
    await Promise.all(watches.map((events) => events.next()));
    const read = async (events: AsyncIterable<WatchEvent>): Promise<void> => {
      for await (const { type } of events) {
        this.#take(Number(type === "put"));
      }
    };
    watches.forEach((events) => void read(events));
  }

  /** Waits until `count` more put events have arrived. Resolves to the time of the last event. */
  told(count: number): Promise<number> {
    this.#wanted = this.#events + count;
    return new Promise((resolve) => (this.#done = resolve));
  }

  close(): void {
    this.#agent.destroy();
    void this.#client?.close();
  }

  /**
   * Starts one watch. Resolves when the node has sent the event `progress`, which confirms the
   * start.
   */
  #open(url: string): Promise<void> {
    return new Promise((resolve, reject) => {
      const request = httpRequest(url, { agent: this.#agent }, (response) => {
        response.setEncoding("latin1");
        response.on("error", () => {});
        response.on("data", (text: string) => {
          if (text.includes("event: progress")) {
            resolve();
          }
          this.#take(text.split("event: put").length - 1);
        });
      });
      request.on("error", reject);
      request.end();
    });
  }

  #take(events: number): void {
    this.#events += events;
    if (this.#events >= this.#wanted) {
      this.#wanted = Infinity;
      this.#done(performance.now());
    }
  }
}
