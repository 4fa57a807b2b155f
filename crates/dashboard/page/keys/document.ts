// A folder as one JSON document, as `mmapctl ls --format json` writes it and `mmapctl load --prefix` reads it. Objects
// nest at `/`. Names are kept in Maps, never in objects, so `__proto__` and numeric names are like any other.

import { type Bytes, fromText, showKey, toText, visible } from "../bytes";
import { compactJson, isBinary, jsonError, STRING, type Value } from "../values";

const KEY_MAX = 4096;
const DEPTH_MAX = 32;

/** Reads UTF-8 or UTF-16, with or without a byte order mark. JSON begins with ASCII, so a zero byte means UTF-16. */
export function decode(file: Uint8Array): string {
  const [first, second] = file;
  const encoding = first === 0xfe || first === 0 ? "UTF-16BE" : first === 0xff || second === 0 ? "UTF-16LE" : "UTF-8";
  try {
    return new TextDecoder(encoding, { fatal: true }).decode(file);
  } catch {
    throw new Error(`The file is not valid ${encoding}. Save it as UTF-8.`);
  }
}

/** `at` is the position in the file. `isJson`: the value is a list or an empty object. */
type Setting = { path: string[]; at: number; value: string; isJson: boolean };

/** The position after the list whose `[` was the last token. */
function endOfList(tokens: Iterator<RegExpExecArray>): number {
  for (let depth = 1; ; ) {
    const { 0: token, index } = tokens.next().value;
    if (token === "[") depth += 1;
    else if (token === "]" && --depth === 0) return index + 1;
  }
}

/** Yields the settings of valid JSON as they are written. `JSON.parse` would round numbers and drop repeated names. */
function* settingsIn(json: string): Generator<Setting> {
  const tokens = json.matchAll(new RegExp(`${STRING}|{\\s*}|[{}[\\]]|[^\\s,:{}[\\]]+`, "g"));
  const folder: string[] = [];
  if (!tokens.next().value?.[0].startsWith("{"))
    throw new Error('The file must be a JSON object, such as {"workers": 4}.');
  for (const { 0: name, index: at } of tokens) {
    if (name === "}") {
      folder.pop();
      continue;
    }
    const path = [...folder, JSON.parse(name)];
    if (path.length > DEPTH_MAX) throw new Error(`The file is nested more than ${DEPTH_MAX} levels deep.`);
    const { 0: token, index } = tokens.next().value as RegExpExecArray;
    if (token === "{") folder.push(JSON.parse(name));
    else if (token.startsWith("{")) yield { path, at, value: "{}", isJson: true };
    else if (token === "[") yield { path, at, value: compactJson(json.slice(index, endOfList(tokens))), isJson: true };
    else yield { path, at, value: token.startsWith('"') ? JSON.parse(token) : token, isJson: false };
  }
}

/** The settings by key. Throws what is wrong with the document, or what `checkLimits` throws. */
export function fromDocument(
  json: string,
  prefix: Bytes,
  checkLimits?: (keys: number, bytes: number) => void,
): Map<Bytes, Setting> {
  if (!json.trim()) throw new Error("The file is empty.");
  const invalid = jsonError(json);
  if (invalid) throw new Error(`The file is not valid JSON: ${visible(invalid.replace(/\s+/g, " "))}`);
  const place = ({ path, at }: Setting): string => {
    const names = path.map((name) => visible(JSON.stringify(name.slice(0, 100))));
    return `${names.join(".")} on line ${json.slice(0, at).split("\n").length}`;
  };
  const found = new Map<Bytes, Setting>();
  let bytes = 0;
  for (const setting of settingsIn(json)) {
    const name = setting.path.join("/");
    const key = prefix + fromText(name);
    const other = found.get(key);
    if (/\p{Cs}/u.test(`${name} ${setting.value}`))
      throw new Error(`${place(setting)} has a \\u escape that is not a valid character.`);
    if (!key || key.length > KEY_MAX) throw new Error(`The key of ${place(setting)} must have 1 to ${KEY_MAX} bytes.`);
    if (other) throw new Error(`${place(other)} and ${place(setting)} would both become the key ${showKey(key)}.`);
    found.set(key, setting);
    bytes += key.length + setting.value.length;
    checkLimits?.(found.size, bytes);
  }
  return found;
}

type Folder = Map<string, Folder | string>;

/** Keys must come in order. If `a` is a value, `a/b` keeps its slash. So do the keys below the deepest level. */
function insert(folder: Folder, name: string, value: string, depth: number): void {
  const slash = name.indexOf("/");
  const first = name.slice(0, slash);
  const inner = slash < 0 || depth === DEPTH_MAX ? null : (folder.get(first) ?? new Map());
  if (inner instanceof Map) {
    folder.set(first, inner);
    insert(inner, name.slice(slash + 1), value, depth + 1);
  } else folder.set(name, value);
}

function render(folder: Folder, indent: string): string {
  const inner = `${indent}  `;
  const lines = Array.from(folder, ([name, entry]) => {
    const text = typeof entry === "string" ? JSON.stringify(entry) : render(entry, inner);
    return `${inner}${JSON.stringify(name)}: ${text}`;
  });
  return lines.length ? `{\n${lines.join(",\n")}\n${indent}}` : "{}";
}

/** `entries` are in key order. Throws with the first key that the format cannot hold. */
export function toDocument(entries: Iterable<[Bytes, Value]>, prefix: Bytes): string {
  const root: Folder = new Map();
  for (const [key, item] of entries) {
    const name = toText(key.slice(prefix.length));
    if (name === null) throw new Error(`The key ${showKey(key)} is not UTF-8 text.`);
    if (isBinary(item)) throw new Error(`The value of ${showKey(key)} is not UTF-8 text.`);
    insert(root, name, item.value ?? "", 1);
  }
  return `${render(root, "")}\n`;
}
