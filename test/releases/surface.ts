/**
 * Everything that programs can rely on. A place, such as one answer of a route, has members, and
 * each member has a list of alternatives as its type: `string`, `integer`, `"word"`, `1..64`,
 * `absent` for a member that may be left out, and so on.
 */
export type Surface = Map<string, Members>;
export type Members = Map<string, Set<string>>;

/** Adds alternatives to the type of a member. */
export function add(surface: Surface, place: string, member: string, ...type: string[]): void {
  const members = surface.get(place) ?? new Map<string, Set<string>>();
  surface.set(place, members);
  members.set(member, new Set([...(members.get(member) ?? []), ...type]));
}

/** Writes a surface as text. Places with the same members share one paragraph. */
export function formatSurface(surface: Surface): string {
  const linesOf = (members: Members): string =>
    [...members].map(([name, type]) => `  ${name}: ${[...type].join(" | ")}\n`).join("");
  const paragraphs = Map.groupBy(surface, ([, members]) => linesOf(members));
  return [...paragraphs]
    .map(([lines, places]) => `${places.map(([place]) => place).join("\n")}\n${lines}`)
    .join("\n");
}

/** Reads the text of `formatSurface`. */
export function parseSurface(text: string): Surface {
  const surface: Surface = new Map();
  for (const paragraph of text.trimEnd().split("\n\n")) {
    const lines = paragraph.split("\n");
    for (const place of lines.filter((line) => !line.startsWith(" "))) {
      for (const line of lines.filter((each) => each.startsWith(" "))) {
        const [member = "", type = ""] = line.trim().split(": ");
        add(surface, place, member, ...type.split(" | "));
      }
    }
  }
  return surface;
}

/** Returns a line for each change from `released` to `current` that can break a program. */
export function breaks(released: Surface, current: Surface): string[] {
  return [...released].flatMap(([place, before]) => {
    const now = current.get(place);
    if (now === undefined) {
      return [`${place} is gone`];
    }
    const changed = [...before].flatMap(([member, type]) => {
      const change = changeOf(place, type, now.get(member));
      const parent = member.replace(/(\.[^.[\]]+|\[\])$/, "");
      const isGoneWithParent = parent !== member && !now.has(parent);
      return change === null || isGoneWithParent ? [] : [`${place}: ${member} ${change}`];
    });
    const demanded = place.endsWith(" request") ? newlyRequired(before, now) : [];
    return [...changed, ...demanded.map((member) => `${place}: ${member} is new and required`)];
  });
}

function changeOf(place: string, before: Set<string>, now?: Set<string>): string | null {
  if (now === undefined) {
    return "is gone";
  }
  // A request may allow more than before. An answer must not surprise with another type, but it
  // may have new words.
  const isKept = / answer \w+$/.test(place)
    ? [...now].every((each) => [...before].some((old) => covers(kindOf(old), each))) &&
      [...before].every((old) => !old.startsWith('"') || [...now].some((each) => covers(each, old)))
    : [...before].every((old) => [...now].some((each) => covers(each, old)));
  return isKept ? null : `was ${[...before].join(" | ")}, is ${[...now].join(" | ")}`;
}

/** Returns the required members that were added to objects of the release. */
function newlyRequired(before: Members, now: Members): string[] {
  const isInOldObject = (member: string): boolean =>
    !member.includes(".") || before.has(member.slice(0, member.lastIndexOf(".")));
  return [...now]
    .filter(([member, type]) => !before.has(member) && !type.has("absent"))
    .map(([member]) => member)
    .filter((member) => isInOldObject(member) && !/[\])]$/.test(member));
}

/** Returns whether every value of the alternative `narrow` is also one of `wide`. */
function covers(wide: string, narrow: string): boolean {
  const [outer, inner] = [rangeOf(wide), rangeOf(narrow)];
  if (outer !== null && inner !== null) {
    return outer[0] <= inner[0] && inner[1] <= outer[1];
  }
  const kind = kindOf(narrow);
  return [narrow, kind, "any"].includes(wide) || (wide === "number" && kind === "integer");
}

function kindOf(alternative: string): string {
  if (alternative.startsWith('"')) {
    return "string";
  }
  return rangeOf(alternative) === null ? alternative : "integer";
}

function rangeOf(alternative: string): readonly [number, number] | null {
  const match = /^(-?\d+)\.\.(\d+)$/.exec(alternative);
  return match === null ? null : [Number(match[1]), Number(match[2])];
}
