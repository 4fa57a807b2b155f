// Asks before the page changes something, and shows the request that it will send.

import { signal } from "@preact/signals";
import type { VNode } from "preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { curl } from "../api/curl";
import { type Call, explain, isUnknown, statusOf } from "../api/http";
import { write } from "../api/session";
import { announce, Button, CopyCurl } from "./controls";

export type Plan = {
  text: string;
  calls: Call[];
  /** Shown in place of the first request. */
  preview?: VNode;
  /** There is nothing to do. */
  isDisabled?: boolean;
  /** The message after success. */
  done: string | (() => string);
  /** Does the work, if it is more than sending the calls. It may report the fraction that is done. */
  run?: (onProgress: (done: number) => void) => Promise<void> | void;
};

export type Choice = Plan & { label: string; summary: string };

/** With `choices`, the user selects one of several plans. The first is the default. */
type Question = { title: string; action: string } & (Plan | { choices: [Choice, ...Choice[]] });

const SHOWN = 420;
const CERTIFICATES = /(?<=-BEGIN CERTIFICATE-----)\n[^-]*/g;

export const question = signal<Question | null>(null);

export function confirm(asked: Question): void {
  question.value = asked;
}

/** Shows a message that is too important to fade, such as why a file was rejected. */
export function inform(title: string, text: string): void {
  confirm({ title, text, action: "", calls: [], done: "", isDisabled: true });
}

function failure(error: unknown): string {
  if (statusOf(error) === 412) return "Not applied: another client has modified the key.";
  return `${isUnknown(error) ? "The outcome is unknown. " : ""}${explain(error)}`;
}

export function Confirm({ asked }: { asked: Question }): VNode {
  const dialog = useRef<HTMLDialogElement>(null);
  const [state, setState] = useState<{ isBusy: boolean; error: string; done?: number }>({ isBusy: false, error: "" });
  const [choice, setChoice] = useState<Choice>();
  const plan = "choices" in asked ? (choice ?? asked.choices[0]) : asked;
  const command = useMemo(
    () => plan.calls[0] && !plan.preview && curl(plan.calls[0]).replace(CERTIFICATES, "…"),
    [plan],
  );
  useLayoutEffect(() => {
    dialog.current?.showModal();
    // The question must not come back after the next sign-in.
    return () => {
      question.value = null;
    };
  }, []);
  // One question may lead to another.
  useLayoutEffect(() => {
    setState({ isBusy: false, error: "" });
    setChoice(undefined);
    if (!dialog.current?.contains(document.activeElement)) dialog.current?.focus();
  }, [asked]);

  const proceed = async (): Promise<void> => {
    setState({ isBusy: true, error: "" });
    try {
      await (plan.run
        ? plan.run((done) => setState({ isBusy: true, error: "", done }))
        : Promise.all(plan.calls.map(write)));
      dialog.current?.close();
      announce(typeof plan.done === "string" ? plan.done : plan.done());
    } catch (error) {
      setState({ isBusy: false, error: failure(error) });
      if (!dialog.current?.open) announce(failure(error));
    }
  };
  return (
    <dialog
      ref={dialog}
      aria-labelledby="question"
      aria-describedby="consequence"
      onCancel={(event) => state.isBusy && event.preventDefault()}
      onClose={() => {
        question.value = null;
      }}
    >
      <h2 id="question">{asked.title}</h2>
      {"choices" in asked && (
        <div class="stack tight" role="radiogroup" aria-labelledby="question">
          {asked.choices.map((one) => (
            <label key={one.label} class="choice">
              <input
                type="radio"
                name="choice"
                checked={one === plan}
                disabled={state.isBusy || one.isDisabled}
                onChange={() => {
                  setChoice(one);
                  setState({ isBusy: false, error: "" });
                }}
              />
              <strong>{one.label}</strong> <span>{one.summary}</span>
            </label>
          ))}
        </div>
      )}
      <p id="consequence">{plan.text}</p>
      {plan.preview}
      {command && <pre class="command">{command.length > SHOWN ? `${command.slice(0, SHOWN)}…` : command}</pre>}
      <div class="stack decision">
        {state.done !== undefined && <progress aria-label="Progress" value={state.done} />}
        {state.error && (
          <p class="notice bad" role="alert">
            {state.error}
          </p>
        )}
        <div class="row">
          <Button disabled={state.isBusy} onClick={() => dialog.current?.close()}>
            {plan.isDisabled ? "Close" : "Cancel"}
          </Button>
          <span class="grow" />
          {plan.calls.length > 0 && <CopyCurl of={() => plan.calls} />}
          {!plan.isDisabled && (
            <Button kind="primary" disabled={state.isBusy} onClick={proceed}>
              {state.isBusy ? "Working…" : asked.action}
            </Button>
          )}
        </div>
      </div>
    </dialog>
  );
}
