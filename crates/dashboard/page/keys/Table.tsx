// The keys below a folder, one page at a time, so that the folder's size does not matter. A value is not even read
// until the user asks for it.

import type { VNode } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { type Api, explain, named, url } from "../api/http";
import { current } from "../api/keys";
import { useQuery } from "../api/query";
import { may } from "../api/session";
import { type Bytes, fromText, keyOf, showKey } from "../bytes";
import { clock, count, historyEnd, size } from "../format";
import { announce, Button, Check, Empty, Pending, SlowButton } from "../parts/controls";
import { Icon } from "../parts/Icon";
import { preview } from "../values";
import { useAuthors } from "./authors";
import { draftOf, drafts, setDraft } from "./drafts";
import { Editor } from "./Editor";
import { remove } from "./KeyPane";
import { linkTo } from "./place";

type Item = Api["Envelope"];

const PAGE = 50;
/** "Show values" leaves out larger values, because a page of them could have 100 MiB. */
const BULK_MAX = 64 << 10;

/** The first key after all keys with this prefix. null: there is none. */
function endOf(prefix: Bytes): Bytes | null {
  const last = [...prefix].findLastIndex((byte) => byte !== "\xff");
  return last < 0 ? null : prefix.slice(0, last) + String.fromCharCode(prefix.charCodeAt(last) + 1);
}

/** The request for the page that begins at `start`, or for the first page. */
export function tablePath(prefix: Bytes, start?: Bytes): string {
  const range = start === undefined ? { prefix } : { start, end: endOf(prefix) };
  return url("/v1/keys", { ...range, keys_only: true, limit: PAGE });
}

function ShownValue({ name, revision }: { name: Bytes; revision: number }): VNode {
  const { data, error } = useQuery<Item>(named("keys", name), "still", revision);
  if (!data) return <span class="muted">{error ? explain(error) : "Loading…"}</span>;
  return data.size ? <code>{preview(data)}</code> : <span class="muted">empty</span>;
}

type RowProps = { prefix: Bytes; item: Item; author?: string | null; showsAll: boolean };

function KeyRow({ prefix, item, author, showsAll }: RowProps): VNode {
  const name = keyOf(item);
  const shownName = showKey(name.slice(prefix.length) || name);
  const draft = drafts.value.get(name);
  const row = useRef<HTMLTableRowElement>(null);
  const [choice, setChoice] = useState<boolean>();
  useLayoutEffect(() => setChoice(undefined), [showsAll]);
  const isShown = choice ?? (showsAll && item.size <= BULK_MAX);
  const edit = async (): Promise<void> => {
    try {
      const stored = await current(name);
      if (stored) setDraft(name, draftOf(name, stored));
      else announce(`${showKey(name)} has been deleted.`);
    } catch (error) {
      announce(explain(error));
    }
  };
  return (
    <tr ref={row} class={draft && "editing"}>
      <th scope="row">
        <a href={linkTo({ key: name })}>
          <code>{shownName}</code>
        </a>
      </th>
      {draft ? (
        <td colSpan={4}>
          <Editor id={name} draft={draft} onLeave={() => row.current?.querySelector("a")?.focus()} />
        </td>
      ) : (
        <>
          <td class="value">
            <div class="row nowrap">
              <Button
                kind="quiet square"
                label={`${isShown ? "Hide" : "Show"} the value of ${shownName}`}
                onClick={() => setChoice(!isShown)}
              >
                <Icon name={isShown ? "hide" : "show"} />
              </Button>
              {isShown ? (
                <ShownValue name={name} revision={item.mod_revision} />
              ) : (
                <span class="muted small">•••••• {size(item.size)}</span>
              )}
            </div>
          </td>
          <td>
            <time title={`Revision ${item.mod_revision}`}>{clock(item.changed_at)}</time>
          </td>
          <td class="author muted small">{author ?? "–"}</td>
          <td class="actions">
            {may("write", name) && (
              <>
                <SlowButton kind="quiet square" label={`Edit ${shownName}`} onClick={edit}>
                  <Icon name="edit" />
                </SlowButton>
                <Button kind="quiet square" label={`Delete ${shownName}`} onClick={() => remove(name, item)}>
                  <Icon name="delete" />
                </Button>
              </>
            )}
          </td>
        </>
      )}
    </tr>
  );
}

/** Adds the keys that are being edited, so that neither paging nor a concurrent deletion hides a draft. */
function withDrafts(prefix: Bytes, items: Item[]): Item[] {
  const rows = new Map(items.map((item) => [keyOf(item), item]));
  for (const [key, { base }] of drafts.value) {
    if (key && base && key.startsWith(prefix) && !rows.has(key)) rows.set(key, base);
  }
  return [...rows].sort(([a], [b]) => (a < b ? -1 : 1)).map(([, item]) => item);
}

export function Table({ prefix }: { prefix: Bytes }): VNode {
  const [filter, setFilter] = useState("");
  // The first key of each page after the first, up to the current one.
  const [starts, setStarts] = useState<Bytes[]>([]);
  const [showsAll, setShowsAll] = useState(false);
  const within = prefix + fromText(filter);
  const answer = useQuery<Api["Page"]>(tablePath(within, starts.at(-1)));
  const items = answer.data?.items ?? [];
  const rows = withDrafts(prefix, items);
  const isPaged = starts.length > 0 || Boolean(answer.data?.more);
  const total = useQuery<Api["Page"]>(isPaged ? url("/v1/keys", { prefix: within, count_only: true }) : null).data;
  const { names, end } = useAuthors(
    prefix,
    rows.map((item) => item.mod_revision),
  );
  const first = starts.length * PAGE;

  if (answer.data && !answer.isLoading && !rows.length && !filter && !isPaged)
    return <Empty icon="folder">There are no keys here. Create one, or import a JSON file.</Empty>;
  return (
    <>
      <div class="row">
        <input
          type="text"
          class="filter"
          aria-label="Keys that start with"
          placeholder="Keys that start with…"
          autocapitalize="none"
          spellcheck={false}
          value={filter}
          onInput={(event) => {
            setFilter(event.currentTarget.value);
            setStarts([]);
          }}
        />
        <Check checked={showsAll} onChange={setShowsAll}>
          Show values
        </Check>
        <span class="grow" />
        {isPaged && (
          <nav class="row" aria-label="Pages">
            <span class="muted small" role="status">
              {items.length > 0 && `${count(first + 1)}–${count(first + items.length)} of ${count(total?.count)}`}
            </span>
            <Button label="Previous page" disabled={!starts.length} onClick={() => setStarts(starts.slice(0, -1))}>
              <Icon name="left" />
            </Button>
            <Button
              label="Next page"
              disabled={!answer.data?.more || answer.isLoading}
              onClick={() => setStarts([...starts, `${keyOf(items.at(-1) ?? {})}\0`])}
            >
              <Icon name="right" />
            </Button>
          </nav>
        )}
      </div>
      {!answer.data && <Pending of={answer} />}
      {answer.data && !rows.length && <Empty icon="key">No keys match.</Empty>}
      {rows.length > 0 && (
        <table class="keys" aria-label="Keys" aria-busy={answer.isLoading}>
          <thead>
            <tr>
              <th scope="col">Key</th>
              <th scope="col">Value</th>
              <th scope="col">Changed</th>
              <th scope="col">Author</th>
              <th scope="col">
                <span class="unseen">Actions</span>
              </th>
            </tr>
          </thead>
          <tbody>
            {rows.map((item) => (
              <KeyRow
                key={keyOf(item)}
                prefix={prefix}
                item={item}
                author={names.get(item.mod_revision)}
                showsAll={showsAll}
              />
            ))}
          </tbody>
        </table>
      )}
      {end && <p class="muted small">{historyEnd(end)} The authors of older changes are unknown.</p>}
    </>
  );
}
