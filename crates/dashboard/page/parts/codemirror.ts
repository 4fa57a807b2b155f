// The editor library. It is most of the dashboard's bytes, so `Code` loads it only when a value is opened.

import { defaultKeymap, history, historyKeymap } from "@codemirror/commands";
import { json, jsonParseLinter } from "@codemirror/lang-json";
import {
  bracketMatching,
  HighlightStyle,
  indentOnInput,
  StreamLanguage,
  syntaxHighlighting,
} from "@codemirror/language";
import { properties } from "@codemirror/legacy-modes/mode/properties";
import { toml } from "@codemirror/legacy-modes/mode/toml";
import { xml } from "@codemirror/legacy-modes/mode/xml";
import { yaml } from "@codemirror/legacy-modes/mode/yaml";
import { linter } from "@codemirror/lint";
import { Compartment, EditorState, type Extension, Transaction } from "@codemirror/state";
import { EditorView, highlightSpecialChars, keymap, lineNumbers } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import type { Language } from "../values";

export type CodeView = { show(text: string, language: Language): void; focus(at: number): void; destroy(): void };

const LANGUAGES: Record<Language, Extension> = {
  json: [json(), linter(jsonParseLinter())],
  yaml: StreamLanguage.define(yaml),
  toml: StreamLanguage.define(toml),
  xml: StreamLanguage.define(xml),
  properties: StreamLanguage.define(properties),
  text: [],
};

const colors = HighlightStyle.define([
  { tag: [tags.propertyName, tags.tagName, tags.atom, tags.definition(tags.variableName)], color: "var(--accent)" },
  { tag: [tags.string, tags.quote], color: "var(--good)" },
  { tag: tags.number, color: "var(--warn)" },
  { tag: [tags.bool, tags.null, tags.keyword, tags.heading], color: "var(--past)" },
  { tag: [tags.comment, tags.meta], color: "var(--muted)" },
]);

const theme = EditorView.theme({
  "&": { maxHeight: "56vh" },
  "&.cm-focused": { outline: "none" },
  ".cm-scroller": { font: "inherit" },
  ".cm-content": { padding: "10px 0", caretColor: "var(--text)" },
  ".cm-content:not([aria-readonly])": { minHeight: "var(--editor-height, 10em)" },
  ".cm-gutters": { background: "none", border: "none", color: "var(--muted)", padding: "0 6px" },
  ".cm-specialChar": { color: "var(--bad)" },
  ".cm-tooltip": { background: "var(--surface)" },
});

export function mount(host: HTMLElement, label: string, onInput?: (text: string) => void): CodeView {
  const syntax = new Compartment();
  let shown = "";
  const view = new EditorView({
    // In a document the library would add a style element, which the content security policy forbids.
    parent: host.shadowRoot ?? host.attachShadow({ mode: "open" }),
    extensions: [
      [
        theme,
        syntaxHighlighting(colors),
        syntax.of([]),
        lineNumbers(),
        highlightSpecialChars(),
        EditorView.lineWrapping,
      ],
      EditorView.contentAttributes.of({ "aria-label": label, tabindex: "0" }),
      keymap.of([...defaultKeymap, ...historyKeymap]),
      onInput ? [history(), bracketMatching(), indentOnInput()] : EditorState.readOnly.of(true),
      EditorView.updateListener.of(({ docChanged, transactions, state }) => {
        if (!docChanged || transactions.some((one) => one.annotation(Transaction.remote))) return;
        shown = state.doc.toString();
        onInput?.(shown);
      }),
    ],
  });
  return {
    show(text, language) {
      const changes = text === shown ? [] : { from: 0, to: view.state.doc.length, insert: text };
      const effects = syntax.get(view.state) === LANGUAGES[language] ? [] : syntax.reconfigure(LANGUAGES[language]);
      shown = text;
      view.dispatch({
        changes,
        effects,
        annotations: [Transaction.remote.of(true), Transaction.addToHistory.of(false)],
      });
    },
    focus(at) {
      view.dispatch({ selection: { anchor: Math.min(at, view.state.doc.length) } });
      view.focus();
    },
    destroy: () => view.destroy(),
  };
}
