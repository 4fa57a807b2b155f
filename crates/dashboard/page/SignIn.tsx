import type { VNode } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { signIn, signingIn } from "./api/session";
import { hasUnsaved } from "./keys/drafts";
import { Button } from "./parts/controls";

export function SignIn(): VNode {
  const field = useRef<HTMLInputElement>(null);
  const [error, setError] = useState(signingIn.value === "refused" ? "The token is invalid or has expired." : "");
  useLayoutEffect(() => field.current?.focus(), []);
  const submit = (event: Event): void => {
    event.preventDefault();
    const given = (field.current?.value ?? "")
      .trim()
      .replace(/^(["'])(.*)\1$/, "$2")
      .replace(/^bearer\s+/i, "");
    if (/^[ -~]+$/.test(given)) signIn(given);
    else setError("A token contains only printable ASCII characters.");
  };
  return (
    <form class="card stack sign-in" onSubmit={submit}>
      <h2>Sign in</h2>
      <p class="muted">The dashboard uses your token's permissions and keeps the token until you close the tab.</p>
      {error && (
        <p class="notice bad" role="alert">
          {error}
        </p>
      )}
      {hasUnsaved() && <p class="notice">Your unsaved changes are kept.</p>}
      <label class="field">
        Token
        <input ref={field} type="password" autocomplete="off" required />
      </label>
      <button type="submit" class="primary">
        Sign in
      </button>
      {signingIn.value === "wanted" && (
        <Button
          onClick={() => {
            signingIn.value = null;
          }}
        >
          Cancel
        </Button>
      )}
    </form>
  );
}
