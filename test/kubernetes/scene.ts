import assert from "node:assert/strict";
import type { TestContext } from "node:test";
import type { Api } from "../../deploy/helm/flotilla/hooks/api.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import type { Release } from "./release.ts";
import { lostOf, Writer } from "./writer.ts";

/** A release with a client that writes all the time. */
export class Scene {
  readonly release: Release;
  readonly api: Api;
  readonly writer: Writer;
  readonly #context: TestContext;

  constructor(context: TestContext, release: Release, api: Api) {
    this.#context = context;
    this.release = release;
    this.api = api;
    this.writer = new Writer(api);
    context.after(() => this.writer.stop());
  }

  /**
   * Runs a step, and checks that no acknowledged write is lost. No write may fail either, unless
   * the step stops all nodes. A step that fails ends the scenario.
   */
  async step(name: string, act: () => Promise<void>, { isOutage = false } = {}): Promise<void> {
    let hasPassed = false;
    await this.#context.test(name, async (t) => {
      await act();
      const { acknowledged, failures, longestGapMs } = await this.writer.tally();
      const gap = `longest gap ${Math.round(longestGapMs)} ms`;
      t.diagnostic(`${acknowledged} writes acknowledged, ${failures.length} failed, ${gap}`);
      assert.deepEqual(await lostOf(this.api, this.writer.acknowledged), []);
      assert.deepEqual(isOutage ? [] : failures, []);
      hasPassed = true;
    });
    assert.ok(hasPassed, `the step "${name}" has failed`);
  }

  /** Checks that there are three pods, which are ready and have the image with a tag. */
  async assertImage(tag: string): Promise<void> {
    const pods = (await this.release.pods()).map(({ image, isReady }) => [image, isReady]);
    assert.deepEqual(pods, Array(3).fill([`flotilla:${tag}`, true]));
  }

  /** Deletes all pods after their image has become wrong, and waits until none can start. */
  async breakAllPods(): Promise<void> {
    const { release } = this;
    await release.kubectl("delete", "pods", release.selector);
    await eventually("three pods without their image", limits.jobMs, async () => {
      const output = "--output=jsonpath={..waiting.reason}";
      const reasons = await release.kubectl("get", "pods", release.selector, output);
      return reasons.match(/ErrImageNeverPull/g)?.length === 3 ? true : null;
    });
  }
}
