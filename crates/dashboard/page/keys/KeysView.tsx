import type { VNode } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { may } from "../api/session";
import { fromText, keyField, type Notation, parse, toLossyText } from "../bytes";
import { announce, Check, Empty, Field, Select } from "../parts/controls";
import { Icon } from "../parts/Icon";
import { TimeMachine } from "../past/TimeMachine";
import { go, href, param, replace } from "../route";
import { NewKey } from "./Editor";
import { FolderPane } from "./FolderPane";
import { KeyPane } from "./KeyPane";
import { delimiter, folder, linkTo, revision } from "./place";
import { Tree } from "./Tree";

const TYPING_MS = 150;

function Search(): VNode {
  const wanted = param("search") ?? "";
  const [typed, setTyped] = useState<string | null>(null);
  useEffect(() => {
    if (typed === null) return;
    const timer = setTimeout(() => {
      replace(href({ search: fromText(typed) || null }));
      setTyped((now) => (now === typed ? null : now));
    }, TYPING_MS);
    return () => clearTimeout(timer);
  }, [typed]);
  return (
    <search class="stack tight">
      <div class="row nowrap">
        <input
          type="search"
          class="grow"
          aria-label="Search keys"
          placeholder="Search keys"
          autocapitalize="none"
          spellcheck={false}
          value={typed ?? toLossyText(wanted)}
          onInput={(event) => setTyped(event.currentTarget.value)}
        />
        {may("write") && (
          <a class="button primary" href={linkTo({ folder: folder(), tab: "new", revision: null })}>
            <Icon name="plus" />
            New key
          </a>
        )}
      </div>
      {wanted && (
        <Check checked={Boolean(param("values"))} onChange={(values) => replace(href({ values }))}>
          Search values too
        </Check>
      )}
    </search>
  );
}

function TreeOptions(): VNode {
  const [form, setForm] = useState({ ...keyField(param("root") ?? ""), end: toLossyText(delimiter()) });
  const submit = (event: Event): void => {
    event.preventDefault();
    const root = parse(form.text, form.as);
    if (root === null) announce("The prefix is not valid hex.");
    else go(linkTo({ root: root || null, delimiter: form.end === "/" ? null : fromText(form.end) }));
  };
  return (
    <details class="options">
      <summary>Prefix and delimiter</summary>
      <form class="stack tight" onSubmit={submit}>
        <div class="row bottom">
          <Field label="Key prefix" value={form.text} onInput={(text) => setForm({ ...form, text })} />
          <Select<Notation>
            label="Prefix as"
            value={form.as}
            options={["text", "hex"]}
            onChange={(as) => setForm({ ...form, as })}
          />
        </div>
        <div class="row bottom">
          <Field label="Folder delimiter" value={form.end} onInput={(end) => setForm({ ...form, end })} />
          <button type="submit">Apply</button>
        </div>
      </form>
    </details>
  );
}

function Pane(): VNode {
  const [key, prefix] = [param("key"), folder()];
  if (key) return <KeyPane key={key} name={key} />;
  if (param("tab") === "new") return <NewKey prefix={prefix ?? ""} />;
  return prefix === undefined ? <Empty icon="key">Select a key.</Empty> : <FolderPane key={prefix} prefix={prefix} />;
}

export function KeysView(): VNode {
  const [key, prefix] = [param("key"), folder()];
  const pane = useRef<HTMLElement>(null);
  useEffect(() => {
    // On a phone the pane is below the tree.
    if (key && matchMedia("(width < 860px)").matches) pane.current?.scrollIntoView();
  }, [key]);
  return (
    <div class={revision() === undefined ? "stack" : "stack in-past"}>
      {prefix !== undefined && <TimeMachine prefix={prefix} />}
      <div class="browser">
        <section class="card side" aria-label="Key tree">
          <Search />
          <Tree />
          <TreeOptions />
        </section>
        <section ref={pane} class="card stack pane" aria-label="Details" tabIndex={-1}>
          <Pane />
        </section>
      </div>
    </div>
  );
}
