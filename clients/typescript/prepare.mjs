// Fetches what the package takes from the repository: its licenses, and the types of the OpenAPI document.

import { copyFileSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import openapiTS, { astToString } from "openapi-typescript";

const { openapi, info, components } = JSON.parse(readFileSync("../../openapi/mmapd.json", "utf8"));
const schemas = {};
function include(name) {
  if (name in schemas) return;
  schemas[name] = components.schemas[name];
  for (const [, other] of JSON.stringify(schemas[name]).matchAll(/#\/components\/schemas\/(\w+)/g)) include(other);
}
"Deleted IncrementRequest LeaseMade LockHeld LockRequest Page Past Problem Touched TxnAnswer TxnRequest WatchChange"
  .split(" ")
  .forEach(include);

const types = await openapiTS({ openapi, info, components: { schemas } }, { defaultNonNullable: false });
writeFileSync("src/schema.ts", `${astToString(types)}export type Schema = components["schemas"];\n`);
for (const name of ["LICENSE-MIT", "LICENSE-APACHE"]) copyFileSync(`../../${name}`, name);
rmSync("dist", { recursive: true, force: true });
// Marks the second build, and its declarations, as CommonJS.
mkdirSync("dist/cjs", { recursive: true });
writeFileSync("dist/cjs/package.json", JSON.stringify({ type: "commonjs", sideEffects: false }));
