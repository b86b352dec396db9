/** Returns the value of the option `--name`. Throws unless it is a whole number within bounds. */
export function numberOf(name: string, text: string, min = 1, max = 2 ** 32): number {
  if (!/^\d+$/.test(text) || Number(text) < min || Number(text) > max) {
    throw new Error(`--${name} takes whole numbers from ${min} to ${max}, not "${text}"`);
  }
  return Number(text);
}
