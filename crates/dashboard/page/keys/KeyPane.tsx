// The open key: its value, what is known of it, and what can be done with it.

import type { VNode } from "preact";
import { useMemo, useState } from "preact/hooks";
import { type Api, named, onlyAt, statusOf, url } from "../api/http";
import { leaseOf } from "../api/keys";
import { type Answer, useQuery } from "../api/query";
import { may } from "../api/session";
import { type Bytes, hexDump, showKey, toLossyText } from "../bytes";
import { clock, count, duration, millis, size } from "../format";
import { Code } from "../parts/Code";
import { confirm } from "../parts/Confirm";
import { Button, CopyCurl, Empty, Facts, Pending, Revision, Select, Tabs } from "../parts/controls";
import { restoreKey } from "../past/restore";
import { Versions } from "../past/Versions";
import { param } from "../route";
import { bytesOf, DUMP_MAX, isBinary, languageOf, readable, typeOf } from "../values";
import { draftOf, drafts, setDraft } from "./drafts";
import { Editor } from "./Editor";
import { linkTo, revision } from "./place";
import { Title } from "./Title";

type Item = Api["Envelope"];
type Form = "formatted" | "text" | "hex" | "base64";

function shown(item: Item, as: Form): string {
  if (as === "formatted") return readable(item);
  if (as === "text" && !isBinary(item)) return item.value ?? "";
  const convert = { text: toLossyText, hex: hexDump, base64: btoa }[as];
  return convert(bytesOf(item).slice(0, DUMP_MAX));
}

function Value({ name, item }: { name: Bytes; item: Item }): VNode {
  const [as, setAs] = useState<Form>("formatted");
  const isText = !isBinary(item) && (as === "formatted" || as === "text");
  const text = useMemo(() => shown(item, as), [item, as]);
  const language = useMemo(() => (isText ? languageOf(name, typeOf(item), text) : "text"), [isText, name, item, text]);
  return (
    <>
      <Code label="Value" text={text} language={language} />
      <div class="row">
        <p class="muted small grow">
          {item.size === 0 && "The value is empty. "}
          {isBinary(item) && "The value is not UTF-8. "}
          {!isText && item.size > DUMP_MAX && `Showing the first ${size(DUMP_MAX)} of ${size(item.size)}.`}
        </p>
        <Select<Form> label="Show as" value={as} options={["formatted", "text", "hex", "base64"]} onChange={setAs} />
      </div>
    </>
  );
}

export function remove(name: Bytes, item: Item): void {
  confirm({
    title: "Delete this key?",
    text: `${showKey(name)} will be deleted, unless it has changed since revision ${item.mod_revision}.`,
    action: "Delete",
    calls: [{ method: "DELETE", path: named("keys", name), headers: onlyAt(item.mod_revision) }],
    done: `${showKey(name)} is deleted.`,
  });
}

/** Follows a key without its value, and reads the value only when it has changed. A value may have megabytes. */
function useKey(name: Bytes, revision: number | undefined): Answer<Item> & { about?: Item } {
  const listed = useQuery<Api["Page"]>(
    url("/v1/keys", { start: name, end: `${name}\0`, keys_only: true, revision }),
    revision === undefined ? 1000 : "still",
  );
  const about = listed.data?.items[0];
  const path = listed.data || listed.error ? named("keys", name, { revision }) : null;
  const whole = useQuery<Item>(path, "still", about?.mod_revision);
  return { ...whole, about };
}

export function KeyPane({ name }: { name: Bytes }): VNode {
  const then = revision();
  const answer = useKey(name, then);
  const { data: item, about = item } = answer;
  const type = useMemo(() => item && typeOf(item), [item]);
  const draft = drafts.value.get(name);
  if (draft && then === undefined)
    return (
      <>
        <Title name={name} />
        <Editor id={name} draft={draft} />
      </>
    );
  const isHistory = param("tab") === "history";
  const absent =
    statusOf(answer.error) === 404 ? (
      <Empty icon="key">{then === undefined ? "Key not found." : `The key did not exist at revision ${then}.`}</Empty>
    ) : (
      <Pending of={answer} />
    );
  return (
    <>
      <div class="row">
        <Title name={name} />
        <CopyCurl of={isHistory ? named("history", name) : named("keys", name, { revision: then })} />
        {item &&
          may("write", name) &&
          (then === undefined ? (
            <>
              <Button kind="danger" disabled={answer.isLoading} onClick={() => remove(name, item)}>
                Delete
              </Button>
              <Button
                kind="primary"
                disabled={answer.isLoading}
                onClick={() => setDraft(name, draftOf(name, { ...item, ttl: about?.ttl }))}
              >
                Edit
              </Button>
            </>
          ) : (
            <Button
              kind="primary"
              icon="past"
              disabled={answer.isLoading}
              onClick={() => restoreKey(name, item, item.mod_revision)}
            >
              Restore this
            </Button>
          ))}
      </div>
      {item && (
        <Facts
          of={{
            Type: type,
            Size: size(item.size),
            Version: count(item.version),
            Revision: <Revision of={item.mod_revision} />,
            "Created at revision": <Revision of={item.create_revision} />,
            Changed: item.changed_at && clock(item.changed_at),
            "Expires in": then === undefined && about?.ttl && duration(millis(about.ttl)),
            Lease: about?.lease && <a href={url("#/leases", { lease: leaseOf(about) })}>{leaseOf(about)}</a>,
          }}
        />
      )}
      <Tabs
        label="Key"
        tabs={[
          ["Value", linkTo({ key: name }), !isHistory],
          ["History", linkTo({ key: name, tab: "history" }), isHistory],
        ]}
      />
      {isHistory ? (
        <Versions name={name} latest={about?.mod_revision} />
      ) : item ? (
        <Value name={name} item={item} />
      ) : (
        absent
      )}
    </>
  );
}
