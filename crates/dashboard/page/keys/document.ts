// A folder as one JSON document with types, as in `mmapctl export` and `import`. Objects nest at `/`. Values stay JSON
// text, which keeps their digits. Names are kept in Maps, so `__proto__` and numeric names are like any other.

import stripJsonComments from "strip-json-comments";
import { type Bytes, fromText, showKey, toText, visible } from "../bytes";
import {
  compactJson,
  formatJson,
  isBinary,
  isJsonType,
  JSON_TYPE,
  jsonError,
  readsAsJson,
  STRING,
  TEXT_TYPE,
  type Value,
} from "../values";

const KEY_MAX = 4096;
const DEPTH_MAX = 32;
const UNTYPED = /^\s*(application\/(octet-stream|x-www-form-urlencoded))?\s*(;|$)/i;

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

/** Replaces comments and trailing commas with spaces, so that errors keep their position. */
function strictJson(text: string): string {
  // The library's `trailingCommas` would also accept `[,]`. Unterminated strings match too, because retrying them at
  // each position would take quadratic time.
  const tokens = new RegExp(`${STRING}?|[{[]\\s*,|,(?=\\s*[}\\]])`, "g");
  return stripJsonComments(text).replace(tokens, (token) => (token === "," ? " " : token));
}

/** `at` is the position of the name, and `start` that of the value. */
type Member = { name: string; json: string; at: number; start: number };

/** Yields the members of a valid JSON object as written. `JSON.parse` would round numbers and drop repeated names. */
function* membersOf(object: string): Generator<Member> {
  const tokens = object.matchAll(new RegExp(`${STRING}|[{}[\\]]|[^\\s,:{}[\\]]+`, "g"));
  tokens.next();
  for (const { 0: name, index: at } of tokens) {
    if (name === "}") return;
    let [depth, start, end] = [0, 0, 0];
    do {
      const { 0: token, index } = tokens.next().value as RegExpExecArray;
      if (token === "{" || token === "[") depth += 1;
      else if (token === "}" || token === "]") depth -= 1;
      start ||= index;
      end = index + token.length;
    } while (depth > 0);
    yield { name: JSON.parse(name), json: object.slice(start, end), at, start };
  }
}

/** An object is one value if it is empty, or if keys could not preserve its names. */
function isFolder(json: string): boolean {
  const names = json.startsWith("{") ? Array.from(membersOf(json), ({ name }) => name) : [];
  return names.length > 0 && names.every((name) => name && !name.includes("/"));
}

/** `at` is the position in the file. */
type Setting = { path: string[]; at: number; value: string; content_type: string };
export type Settings = Map<Bytes, Setting>;

function* settingsIn(object: string, folder: string[] = [], offset = 0): Generator<Setting> {
  for (const { name, json, start, at } of membersOf(object)) {
    const path = [...folder, name];
    if (path.join("/").split("/").length > DEPTH_MAX)
      throw new Error(`The file is nested more than ${DEPTH_MAX} levels deep.`);
    if (isFolder(json)) yield* settingsIn(json, path, offset + start);
    else if (json.startsWith('"')) yield { path, at: offset + at, value: JSON.parse(json), content_type: TEXT_TYPE };
    else yield { path, at: offset + at, value: compactJson(json), content_type: JSON_TYPE };
  }
}

/** The settings by key. Throws what is wrong with the document, or what `checkLimits` throws. */
export function fromDocument(
  text: string,
  prefix: Bytes,
  checkLimits?: (keys: number, bytes: number) => void,
): Settings {
  const json = strictJson(text);
  if (!json.trim()) throw new Error("The file is empty.");
  const invalid = jsonError(json);
  if (invalid) throw new Error(`The file is not valid JSON: ${visible(invalid.replace(/\s+/g, " "))}`);
  if (!/^\s*{/.test(json)) throw new Error('The file must be a JSON object, such as {"workers": 4}.');
  const place = ({ path, at }: Setting): string => {
    const names = path.map((name) => visible(JSON.stringify(name.slice(0, 100))));
    return `${names.join(".")} on line ${json.slice(0, at).split("\n").length}`;
  };
  const found: Settings = new Map();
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
  const both = parentsOf(found, prefix).find((key) => excludesFolder(found.get(key)));
  if (both) throw new Error(`The file uses ${showKey(both)} both as a value and as a folder.`);
  return found;
}

/** The names of the settings' folders below the prefix, without their last slash. */
export function parentsOf(settings: Settings, prefix: Bytes): Bytes[] {
  const parents = new Set<Bytes>();
  for (const key of settings.keys()) {
    for (const { index } of key.slice(prefix.length).matchAll(/\//g)) parents.add(key.slice(0, prefix.length + index));
  }
  return [...parents].filter(Boolean);
}

/** In an import, only an empty object or null may have the name of a folder. */
export const excludesFolder = (item?: Value): boolean => Boolean(item && !/^(null|{\s*})$/.test(jsonOf(item) ?? ""));

/** The folders that the settings replace with a value. */
export function replacedFolders(settings: Settings): Bytes[] {
  return [...settings]
    .filter(([key, setting]) => key.length < KEY_MAX && excludesFolder(setting))
    .map(([key]) => `${key}/`);
}

/** Consul marks a folder with an empty value. */
export const isMarker = (key: Bytes, size?: number): boolean => !size && (!key || key.endsWith("/"));

/** A value as JSON, by the rules of tests/fixtures/typed-values.json. null: it is binary, or invalid for its type. */
function jsonOf(item: Value): string | null {
  if (isBinary(item)) return null;
  const [text, type] = [item.value ?? "", item.content_type ?? ""];
  const json = text.replace(/^\ufeff/, "");
  if (isJsonType(type)) return jsonError(json) ? null : json.trim();
  return UNTYPED.test(type) && readsAsJson(json) ? json.trim() : JSON.stringify(text);
}

/** The strings are JSON. */
type Folder = Map<string, Folder | string>;

/** Returns the folder at a path, and turns objects and nulls on the way into folders. null: another value is there. */
function descend(root: Folder, path: string[]): Folder | null {
  let folder = root;
  for (const name of path) {
    let inner = folder.get(name) ?? "null";
    if (inner === "null") inner = new Map();
    if (typeof inner === "string") {
      if (!inner.startsWith("{")) return null;
      inner = new Map(Array.from(membersOf(inner), ({ name, json }) => [name, json]));
    }
    folder.set(name, inner);
    folder = inner;
  }
  return folder;
}

function render(folder: Folder, indent: string): string {
  const inner = `${indent}  `;
  const lines = Array.from(folder, ([name, entry]) => {
    const text = typeof entry === "string" ? formatJson(entry).replaceAll("\n", `\n${inner}`) : render(entry, inner);
    return `${inner}${JSON.stringify(name)}: ${text}`;
  });
  return lines.length ? `{\n${lines.join(",\n")}\n${indent}}` : "{}";
}

/** `entries` are in key order. Throws with the first key that the format cannot hold. */
export function toDocument(entries: Iterable<[Bytes, Value]>, prefix: Bytes): string {
  const root: Folder = new Map();
  for (const [key, item] of entries) {
    const relative = key.slice(prefix.length);
    if (isMarker(relative, item.value?.length)) continue;
    const path = toText(relative)?.split("/");
    if (!path) throw new Error(`The key ${showKey(key)} is not UTF-8 text.`);
    if (path.length > DEPTH_MAX) throw new Error(`The key ${showKey(key)} has more than ${DEPTH_MAX} levels.`);
    const json = jsonOf(item);
    if (!json) throw new Error(`The value of ${showKey(key)} is not ${isBinary(item) ? "UTF-8 text" : "valid JSON"}.`);
    const folder = descend(root, path.slice(0, -1));
    if (!folder) throw new Error(`The key ${showKey(key)} is below a value that is not an object.`);
    folder.set(path.at(-1) ?? "", json);
  }
  return `${render(root, "")}\n`;
}
