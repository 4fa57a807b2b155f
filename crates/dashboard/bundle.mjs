// Bundles page/ with its libraries into a folder: node bundle.mjs FOLDER [RUNBOOK]

import { copyFileSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";

const [outdir, runbook = "../../docs/runbook.md"] = process.argv.slice(2);
if (!outdir) throw new Error("usage: node bundle.mjs FOLDER [RUNBOOK]");

/** @type {import("esbuild").BuildOptions} */
const options = { outdir, bundle: true, minify: true, format: "esm", target: "es2022", legalComments: "none" };
const define = { RUNBOOK: JSON.stringify(readFileSync(runbook, "utf8")) };
// The editor, the charts and the runbook become files of their own, which only their views load.
const entryPoints = { app: "page/app.tsx", style: "page/styles/all.css" };
const { metafile } = await build({ ...options, entryPoints, define, splitting: true, metafile: true });
await build({ ...options, entryPoints: { feed: "page/watch/feed.ts" } });
for (const name of ["index.html", "icon.svg"]) copyFileSync(join("page", name), join(outdir, name));

const folders = Object.keys(metafile.inputs).flatMap((path) => path.match(/.*node_modules\/(?:@[^/]+\/)?[^/]+/) ?? []);
const notices = [...new Set(folders)].sort().map((folder) => {
  const { name, version, license } = JSON.parse(readFileSync(join(folder, "package.json"), "utf8"));
  const file = readdirSync(folder).find((file) => /^licen[cs]e/i.test(file));
  if (!file) throw new Error(`${name} has no licence file`);
  return `=== ${name} ${version} (${license})\n\n${readFileSync(join(folder, file), "utf8").trim()}\n`;
});
writeFileSync(join(outdir, "licences.txt"), notices.join("\n"));

for (const name of readdirSync(outdir).filter((name) => !name.endsWith(".gz"))) {
  const plain = readFileSync(join(outdir, name));
  if (plain.length > 1024) writeFileSync(join(outdir, `${name}.gz`), gzipSync(plain, { level: 9 }));
}
