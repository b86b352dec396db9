/** Runs a program from the sources of a clone, with the compile cache of Node.js. */
export function launchSources(name: "server" | "start"): Promise<void>;
