/**
 * Makes `instanceof` accept the objects of the same class in other copies of the client. A program
 * has two copies if it uses both `import` and `require`, or both packages.
 */
export function shareClass(type: { readonly prototype: object }, name: string): void {
  const mark = Symbol.for(`flotilla.${name}`);
  Object.defineProperty(type.prototype, mark, { value: true });
  Object.defineProperty(type, Symbol.hasInstance, {
    value(this: unknown, given: unknown): boolean {
      // Subclasses inherit this method.
      return this === type
        ? typeof given === "object" && given !== null && mark in given
        : Function.prototype[Symbol.hasInstance].call(this, given);
    },
  });
}
