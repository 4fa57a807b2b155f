// Exports a folder to a JSON file, and imports one after a preview.

import type { VNode } from "preact";
import { useRef, useState } from "preact/hooks";
import { type Api, explain, url } from "../api/http";
import { currentOf } from "../api/keys";
import { readLatest } from "../api/session";
import { type Bytes, keyOf, showKey, toLossyText, visible } from "../bytes";
import { Preview } from "../changes/Preview";
import { checkSize, lifetimeOf, planOf, summary, type Write } from "../changes/writes";
import { plural } from "../format";
import { confirm, inform } from "../parts/Confirm";
import { announce, Button, SlowButton } from "../parts/controls";
import { isBinary } from "../values";
import { decode, fromDocument, toDocument } from "./document";

/** Browsers read a download's URL after the click has returned. */
const DOWNLOAD_MS = 60_000;

/** All keys of a folder, at one revision. */
async function listAll(prefix: Bytes): Promise<Api["Envelope"][]> {
  const { count } = await readLatest<Api["Page"]>(url("/v1/keys", { prefix, count_only: true }));
  const items: Api["Envelope"][] = [];
  let bytes = 0;
  let cursor: string | null | undefined;
  do {
    checkSize(count, bytes, "mmapctl ls --format json");
    const page: Api["Page"] = await readLatest(url("/v1/keys", { prefix, cursor }));
    items.push(...page.items);
    for (const item of page.items) bytes += item.size;
    cursor = page.next;
  } while (cursor);
  return items;
}

async function exportFolder(prefix: Bytes): Promise<void> {
  try {
    const items = await listAll(prefix);
    const text = toDocument(
      items.map((item) => [keyOf(item), item]),
      prefix,
    );
    const words = toLossyText(prefix).match(/[\p{L}\p{N}_]+/gu) ?? ["keys"];
    const link = document.createElement("a");
    link.download = `${words.join("-").slice(-100)}.json`;
    link.href = URL.createObjectURL(new Blob([text], { type: "application/json" }));
    link.click();
    setTimeout(() => URL.revokeObjectURL(link.href), DOWNLOAD_MS);
    announce(`${plural(items.length, "key")} exported.`);
  } catch (error) {
    inform(`Cannot export ${showKey(prefix) || "all keys"} as JSON`, explain(error));
  }
}

export function Export({ prefix }: { prefix: Bytes }): VNode {
  return (
    <SlowButton icon="download" busy="Exporting…" onClick={() => exportFolder(prefix)}>
      Export
    </SlowButton>
  );
}

async function importFile(prefix: Bytes, file: File): Promise<void> {
  try {
    const check = (keys: number, bytes: number): void => checkSize(keys, bytes, "mmapctl load");
    check(0, file.size);
    const settings = fromDocument(decode(new Uint8Array(await file.arrayBuffer())), prefix, check);
    const stored = await currentOf([...settings.keys()]);
    const writes: Write[] = [];
    for (const [key, { value, isJson }] of settings) {
      const now = stored.get(key);
      if (now && !isBinary(now) && now.value === value) continue;
      // The file has only values, so an existing key keeps everything else.
      const content_type = now?.content_type ?? (isJson ? "application/json" : "text/plain; charset=utf-8");
      writes.push({ key, now, next: { value, content_type, ...lifetimeOf(now) } });
    }
    const same = settings.size - writes.length;
    const plan = planOf(writes, "import");
    const sentences = [
      writes.length ? summary(writes) : "There is nothing to import.",
      same > 0 && `Leaves ${plural(same, "key")} unchanged.`,
      "Keys that are not in the file are kept.",
      plan.text,
    ];
    confirm({
      ...plan,
      title: `Import ${visible(file.name)}${prefix && ` into ${showKey(prefix)}`}?`,
      action: "Import",
      text: sentences.filter(Boolean).join(" "),
      preview: <Preview writes={writes} />,
    });
  } catch (error) {
    inform(`Cannot import ${visible(file.name)}`, explain(error));
  }
}

export function Import({ prefix }: { prefix: Bytes }): VNode {
  const input = useRef<HTMLInputElement>(null);
  const [isBusy, setBusy] = useState(false);
  const onChange = async ({ currentTarget }: { currentTarget: HTMLInputElement }): Promise<void> => {
    const file = currentTarget.files?.[0];
    if (!file) return;
    setBusy(true);
    await importFile(prefix, file);
    setBusy(false);
    // Otherwise the same file could not be chosen again after a correction.
    currentTarget.value = "";
  };
  return (
    <>
      <input ref={input} type="file" accept=".json,application/json" hidden onChange={onChange} />
      <Button icon="upload" disabled={isBusy} onClick={() => input.current?.click()}>
        {isBusy ? "Comparing…" : "Import"}
      </Button>
    </>
  );
}
