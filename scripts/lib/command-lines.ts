/** Only a clone of the repository runs from the sources, and only a clone has the npm scripts. */
const isClone = import.meta.url.endsWith(".ts");
/** A command that was started through npm is probably not on the user's PATH. */
const flotilla = isClone || process.env["npm_command"] !== undefined ? "npx flotilla" : "flotilla";

/** The words with which the user starts each program. Messages use them to suggest commands. */
export const commandLines = {
  flotilla,
  dev: isClone ? "npm start --" : `${flotilla} dev`,
  certs: isClone ? "npm run certs --" : `${flotilla} certs`,
} as const;
