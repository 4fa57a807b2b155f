// Shows a new secret once. It is never in the URL, in storage or in a command.

import { signal } from "@preact/signals";
import type { VNode } from "preact";
import { useLayoutEffect } from "preact/hooks";
import { Button } from "../parts/controls";

/** Outlasts the session, which ends when administrators rotate their own token without an overlap. */
export const issued = signal<string | undefined>(undefined);

function forget(): void {
  issued.value = undefined;
}

export function IssuedToken(): VNode {
  useLayoutEffect(() => {
    window.addEventListener("hashchange", forget);
    return () => window.removeEventListener("hashchange", forget);
  }, []);
  return (
    <div class="card stack narrow" role="alert">
      <p>Copy the token now. It is not shown again.</p>
      <pre class="command">{issued.value}</pre>
      <Button onClick={forget}>Done</Button>
    </div>
  );
}
