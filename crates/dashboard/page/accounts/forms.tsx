// What the forms of the accounts page share.

import type { ComponentChildren, VNode } from "preact";
import { useState } from "preact/hooks";
import { type Call, explain, isUnknown, post } from "../api/http";
import { mayAll } from "../api/session";
import { visible } from "../bytes";
import { age } from "../format";
import { confirm } from "../parts/Confirm";
import { Button, Check, type FieldProps } from "../parts/controls";

export type Kind = "role" | "token" | "user" | "issuer" | "binding";

export const REFRESH_MS = 5000;
export const VERBS = ["read", "write", "lock", "lease", "observe", "operate"] as const;

export const isAdministrator = (): boolean => VERBS.every((verb) => mayAll(verb, ""));

export const lastUse = (time?: string | null): string => (time ? `last used ${age(time)}` : "no use seen");

export const pathOf = (kind: Kind, name: string): string => `/v1/auth/${kind}s/${encodeURIComponent(name)}`;

/** The name for a new record. Throws if its PUT would replace a record, or go to another path. */
export function unusedName(kind: Kind, input: string, taken: { name: string }[]): string {
  const name = input.trim();
  if (["", ".", "..", ...taken.map((it) => it.name)].includes(name))
    throw new Error(`Enter a name that no ${kind} has yet.`);
  return name;
}

export function change(method: string, kind: Kind, name: string, json?: unknown): Call {
  const path = pathOf(kind, name);
  return json ? { ...post(path, json), method } : { method, path };
}

export function Remove({ kind, name }: { kind: Kind; name: string }): VNode {
  const action = kind === "token" ? "Revoke" : "Delete";
  const label = `${action} ${kind} ${visible(name)}`;
  const ask = (): void =>
    confirm({
      title: `${label}?`,
      text:
        kind === "issuer"
          ? "Its stored keys are deleted too. This fails while a binding uses the issuer."
          : "Clients that rely on it lose access at once, on all nodes.",
      action,
      calls: [change("DELETE", kind, name)],
      done: `${action}d ${kind} ${visible(name)}.`,
    });
  return (
    <Button kind="danger" label={label} onClick={ask}>
      {action}
    </Button>
  );
}

export function Add({ kind, onClick }: { kind: Kind; onClick: () => void }): VNode | null {
  if (!isAdministrator()) return null;
  return (
    <div>
      <Button icon="plus" onClick={onClick}>
        New {kind}
      </Button>
    </div>
  );
}

export function EditOrRemove({ kind, name, edit }: { kind: Kind; name: string; edit: () => void }): VNode | null {
  if (!isAdministrator()) return null;
  return (
    <>
      <Button label={`Edit ${kind} ${visible(name)}`} onClick={edit}>
        Edit
      </Button>
      <Remove kind={kind} name={name} />
    </>
  );
}

export function TextArea({ label, onInput, ...rest }: FieldProps): VNode {
  return (
    <label class="field">
      {label}
      <textarea rows={5} spellcheck={false} onInput={(event) => onInput(event.currentTarget.value)} {...rest} />
    </label>
  );
}

type ChoicesProps = { label: string; all: string[]; chosen: string[]; onChange: (chosen: string[]) => void };

export function Choices({ label, all, chosen, onChange }: ChoicesProps): VNode {
  return (
    <fieldset class="row">
      <legend>{label}</legend>
      {all.map((name) => (
        <Check
          key={name}
          checked={chosen.includes(name)}
          onChange={(isOn) => onChange(isOn ? [...chosen, name] : chosen.filter((it) => it !== name))}
        >
          {visible(name)}
        </Check>
      ))}
    </fieldset>
  );
}

type FormProps = { title: string; save: () => Promise<unknown>; close: () => void; children: ComponentChildren };

/** Closes after a successful `save`, and keeps its input after a failed one. */
export function Form({ title, save, close, children }: FormProps): VNode {
  const [state, setState] = useState({ isBusy: false, error: "" });
  const submit = (event: Event): void => {
    event.preventDefault();
    if (state.isBusy) return;
    setState({ isBusy: true, error: "" });
    save().then(close, (error) =>
      setState({
        isBusy: false,
        error: explain(error) + (isUnknown(error) ? " The change may have been applied." : ""),
      }),
    );
  };
  return (
    <form class="card stack" aria-label={title} onSubmit={submit}>
      <h2>{title}</h2>
      {children}
      {state.error && (
        <p class="notice bad" role="alert">
          {state.error}
        </p>
      )}
      <div class="row">
        <button type="submit" class="primary" aria-disabled={state.isBusy}>
          Save
        </button>
        <Button disabled={state.isBusy} onClick={close}>
          Cancel
        </Button>
      </div>
    </form>
  );
}
