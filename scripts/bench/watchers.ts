import { Agent, request as httpRequest } from "node:http";

/** Clients that watch keys, and count the put events that they receive. */
export class Watchers {
  readonly #agent = new Agent({ keepAlive: false });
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

  /** Waits until `count` more put events have arrived. Resolves to the time of the last event. */
  told(count: number): Promise<number> {
    this.#wanted = this.#events + count;
    return new Promise((resolve) => (this.#done = resolve));
  }

  close(): void {
    this.#agent.destroy();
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
