import type { VNode } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Language } from "../values";
import type { CodeView } from "./codemirror";

type Props = { label: string; text: string; language: Language; onInput?: (text: string) => void; hasFocus?: boolean };

/** A text area takes seconds to lay out megabytes. */
const PLAIN_MAX = 100_000;

let library: typeof import("./codemirror") | undefined;

/** Highlighted text, which can be edited if there is `onInput`. Until the library has come, it is a plain text area. */
export function Code(props: Props): VNode {
  const { label, text, language, onInput } = props;
  const host = useRef<HTMLDivElement>(null);
  const plain = useRef<HTMLTextAreaElement>(null);
  const latest = useRef(props);
  latest.current = props;
  const [view, setView] = useState<CodeView | null>(null);

  useLayoutEffect(() => {
    let mounted: CodeView | undefined;
    const upgrade = (loaded: NonNullable<typeof library>): void => {
      library = loaded;
      if (!host.current) return;
      const now = latest.current;
      mounted = loaded.mount(host.current, now.label, now.onInput && ((text) => latest.current.onInput?.(text)));
      mounted.show(now.text, now.language);
      if (plain.current && plain.current === document.activeElement) mounted.focus(plain.current.selectionStart);
      setView(mounted);
    };
    if (latest.current.hasFocus) plain.current?.focus();
    if (library) upgrade(library);
    else import("./codemirror").then(upgrade, console.warn);
    return () => mounted?.destroy();
  }, []);
  useLayoutEffect(() => view?.show(text, language), [view, text, language]);

  const isLong = text.length > PLAIN_MAX;
  return (
    <div class="code">
      <div ref={host} />
      {!view && (
        <textarea
          ref={plain}
          aria-label={label}
          rows={8}
          spellcheck={false}
          readOnly={!onInput || isLong}
          value={isLong ? "Loading…" : text}
          onInput={(event) => onInput?.(event.currentTarget.value)}
        />
      )}
    </div>
  );
}
