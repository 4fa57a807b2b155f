// Reads the keys of a prefix as one nested document. All clients share the cases of tests/fixtures/typed-values.json.

import { InvalidConfigError } from "./errors.js";
import { quote } from "./log.js";
import { type Entry, isUtf8, JSON_TYPE, type Snapshot } from "./values.js";

export type ConfigDocument = Record<string, unknown>;
type Problem = [path: string, reason: string];

const MAX_DEPTH = 32;
const MAX_NAMED = 10;
const UNTYPED = ["", "application/octet-stream", "application/x-www-form-urlencoded"];

function typed(entry: Entry): unknown {
  const type = entry.contentType.replace(/;.*/s, "").trim().toLowerCase();
  if (type === JSON_TYPE || type.endsWith("+json")) return entry.json();
  const text = entry.text();
  if (!UNTYPED.includes(type)) return text;
  try {
    const value = entry.json();
    return typeof value !== "number" || String(value) === text.trim() ? value : text;
  } catch {
    return text;
  }
}

/** Unlike an assignment, this treats `__proto__` like any other name. */
function set(folder: ConfigDocument, name: string, value: unknown): void {
  Object.defineProperty(folder, name, { value, enumerable: true, writable: true, configurable: true });
}

/** Returns the problem, if there is one. */
function insert(document: ConfigDocument, path: string, entry: Entry): string | undefined {
  const parents = path.split("/");
  const name = parents.pop() ?? "";
  // Consul's marker of a folder.
  if (!name && !entry.value.length) return undefined;
  if (parents.length >= MAX_DEPTH) return `more than ${MAX_DEPTH} levels`;
  if (!isUtf8(path)) return "not UTF-8";
  let value: unknown;
  try {
    value = typed(entry);
  } catch (error) {
    return error instanceof SyntaxError ? "invalid JSON" : "not UTF-8";
  }
  let folder = document;
  for (const parent of parents) {
    if (!Object.hasOwn(folder, parent) || folder[parent] === null) set(folder, parent, {});
    const inner = folder[parent];
    if (typeof inner !== "object" || Array.isArray(inner)) return "below a value that is not an object";
    folder = inner as ConfigDocument;
  }
  set(folder, name, value);
  return undefined;
}

export function toDocument(snapshot: Snapshot, prefix: string): ConfigDocument {
  const document = {};
  const problems: Problem[] = [];
  // A key sorts before the keys below it, which therefore win.
  for (const key of [...snapshot.keys()].sort()) {
    const problem = insert(document, key.slice(prefix.length), snapshot.get(key) as Entry);
    if (problem) problems.push([key, problem]);
  }
  if (problems.length) throw invalidConfig(snapshot.revision, problems);
  return document;
}

/** Takes only paths and codes from a schema's issues, because messages may contain values. */
export function schemaProblems(failure: unknown, prefix: string): Problem[] {
  const { issues, name = "an error" } = Object(failure);
  if (!Array.isArray(issues)) return [[prefix, `the schema threw ${name}`]];
  return Array.from(issues, (issue) => {
    const names = Array.from(issue?.path ?? [], (part) => String(Object(part).key ?? part));
    return [prefix + names.join("/"), issue?.code ?? "rejected by the schema"];
  });
}

export function invalidConfig(revision: number, problems: Problem[], details?: unknown): InvalidConfigError {
  const named = problems.slice(0, MAX_NAMED).map(([path, reason]) => `${quote(path)} (${reason})`);
  const rest = problems.length > MAX_NAMED ? ` and ${problems.length - MAX_NAMED} more` : "";
  const error = new InvalidConfigError(`invalid configuration at revision ${revision}: ${named.join(", ")}${rest}`);
  error.revision = revision;
  error.paths = [...new Set(problems.map(([path]) => path))];
  // Not `cause`, which loggers print.
  return Object.defineProperty(error, "details", { value: details });
}
