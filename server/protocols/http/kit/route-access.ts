import type { FastifyInstance } from "fastify";

/**
 * The rule of a route: which requests it accepts when the cluster has access control.
 *
 * - `public`: every request.
 * - `user`: requests of every user. What the user may do with keys is checked for each operation.
 * - `metrics`: requests of a user with the permission `metrics`.
 * - `admin`: requests of an administrator.
 */
export type RouteAccess = "public" | "user" | "metrics" | "admin";

declare module "fastify" {
  interface FastifyContextConfig {
    access: RouteAccess;
    /**
     * Set if the token may be the password of basic authentication. Other routes ignore passwords,
     * because browsers remember them and send them unasked.
     */
    takesPassword?: boolean;
    /**
     * Set if a node serves the route although it may have missed a revocation, because an operator
     * needs it to see or to end an outage. The rule `metrics` implies this.
     */
    isForOutages?: boolean;
  }
}

/**
 * Makes the start of the server fail if a route has no rule. Routes that not everybody may use must
 * have a description, because a test calls all described routes without a token. Call this function
 * before any route is added.
 */
export function requireAccessRules(app: FastifyInstance): void {
  app.addHook("onRoute", ({ method, url, config }) => {
    if (config?.access === undefined) {
      throw new Error(`${[method].flat().join(", ")} ${url} has no access rule in its config`);
    }
    if (config.access !== "public" && config.docs === undefined) {
      throw new Error(`${[method].flat().join(", ")} ${url} is not public and has no docs`);
    }
  });
}
