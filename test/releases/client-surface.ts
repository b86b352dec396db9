import assert from "node:assert/strict";
import { pathToFileURL } from "node:url";
import ts from "typescript";
import { add, type Surface } from "./surface.ts";

const depthMax = 3;

/** Adds the exports of the client's entry files, with their methods, parameters and members. */
export async function addClient(
  surface: Surface,
  entries: Readonly<Record<string, string>>,
): Promise<void> {
  const program = ts.createProgram(Object.values(entries), {
    strict: true,
    noEmit: true,
    allowImportingTsExtensions: true,
    module: ts.ModuleKind.NodeNext,
    lib: ["lib.es2024.d.ts", "lib.esnext.disposable.d.ts"],
    types: [],
  });
  const checker = program.getTypeChecker();
  for (const [entry, path] of Object.entries(entries)) {
    const file = program.getSourceFile(path);
    const module = file && checker.getSymbolAtLocation(file);
    assert.ok(module, `${path} is a module`);
    const exports = checker.getExportsOfModule(module).map((each) => {
      const isAlias = (each.flags & ts.SymbolFlags.Alias) !== 0;
      return [each.name, isAlias ? checker.getAliasedSymbol(each) : each] as const;
    });
    // A class that is exported only as a type has no constructor for users.
    const values: object = await import(pathToFileURL(path).href);
    const named = new Set(exports.map(([, symbol]) => symbol));
    for (const [name, symbol] of exports) {
      const walk = new Walk(checker, named, (member, ...type) =>
        add(surface, `${entry} export ${name}`, member, ...type),
      );
      if (name in values) {
        walk.member("value", checker.getTypeOfSymbol(symbol), 0);
      }
      if ((symbol.flags & ts.SymbolFlags.Type) !== 0) {
        walk.member("type", checker.getDeclaredTypeOfSymbol(symbol), 0);
      }
    }
  }
}

class Walk {
  readonly #checker: ts.TypeChecker;
  /** Types that are exported. Their members are listed only under their own names. */
  readonly #named: ReadonlySet<ts.Symbol | undefined>;
  readonly #add: (member: string, ...type: string[]) => void;

  constructor(
    checker: ts.TypeChecker,
    named: ReadonlySet<ts.Symbol | undefined>,
    addMember: (member: string, ...type: string[]) => void,
  ) {
    this.#checker = checker;
    this.#named = named;
    this.#add = addMember;
  }

  member(path: string, type: ts.Type, depth: number): void {
    for (const each of type.isUnion() ? type.types : [type]) {
      const kind = this.#kindOf(each);
      this.#add(path, kind);
      const isNamed = this.#named.has(each.aliasSymbol ?? type.aliasSymbol ?? each.getSymbol());
      if (/^(object|function)$/.test(kind) && depth < depthMax && (depth === 0 || !isNamed)) {
        this.#inside(path, each, depth + 1);
      }
    }
  }

  #inside(path: string, type: ts.Type, depth: number): void {
    const checker = this.#checker;
    for (const signature of [...type.getCallSignatures(), ...type.getConstructSignatures()]) {
      signature.parameters.forEach((parameter, at) => {
        this.member(`${path}(${at})`, checker.getTypeOfSymbol(parameter), depth);
        if (checker.isOptionalParameter(parameter.valueDeclaration as ts.ParameterDeclaration)) {
          this.#add(`${path}(${at})`, "absent");
        }
      });
      const result = signature.getReturnType();
      this.member(`${path}()`, checker.getAwaitedType(result) ?? result, depth);
    }
    for (const property of type.getProperties()) {
      const file = property.declarations?.[0]?.getSourceFile().fileName ?? "";
      // Leave out what the language defines, and private members. A member that a mapped type has
      // renamed has no declaration.
      if (!/node_modules.(typescript|@types)/.test(file) && /^[a-z]\w*$/i.test(property.name)) {
        if (property.name !== "prototype") {
          this.member(`${path}.${property.name}`, checker.getTypeOfSymbol(property), depth);
        }
      }
    }
  }

  #kindOf(type: ts.Type): string {
    if (type.isStringLiteral()) {
      return JSON.stringify(type.value);
    }
    const { StringLike, NumberLike, BigIntLike, BooleanLike, Null, VoidLike } = ts.TypeFlags;
    const kinds = {
      string: StringLike,
      number: NumberLike,
      bigint: BigIntLike,
      boolean: BooleanLike,
      null: Null,
      absent: VoidLike,
      any: ts.TypeFlags.Any | ts.TypeFlags.Unknown | ts.TypeFlags.TypeParameter,
    };
    const [kind] = Object.entries(kinds).find(([, flags]) => (type.flags & flags) !== 0) ?? [];
    const isFunction = type.getCallSignatures().length > 0;
    return kind ?? (isFunction ? "function" : this.#checker.isArrayType(type) ? "array" : "object");
  }
}
