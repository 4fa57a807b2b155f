// Rotates or extends a token.

import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { post } from "../api/http";
import { write } from "../api/session";
import { visible } from "../bytes";
import { Field } from "../parts/controls";
import { Form, pathOf } from "./forms";
import { issued } from "./IssuedToken";

const EFFECTS = {
  Rotate: "The token gets a new secret. Earlier secrets work until the overlap ends or they expire.",
  Extend: "The token keeps its secret, and its lifetime starts again now, even if it has expired.",
};

export type Renewed = { action: keyof typeof EFFECTS; name: string };
type Props = Renewed & { close: () => void };

export function Renewal({ action, name, close }: Props): VNode {
  const [ttl, setTtl] = useState("");
  const [overlap, setOverlap] = useState("");
  const save = async (): Promise<void> => {
    const body = { ttl: ttl.trim() || undefined, overlap: overlap.trim() || undefined };
    issued.value = (
      await write<{ token?: string }>(post(`${pathOf("token", name)}/${action.toLowerCase()}`, body))
    ).token;
  };
  return (
    <Form title={`${action} token ${visible(name)}`} save={save} close={close}>
      <p>{EFFECTS[action]}</p>
      <Field label="Expires after" value={ttl} onInput={setTtl} placeholder="as before, or a time such as 720h" />
      {action === "Rotate" && (
        <Field label="Overlap" value={overlap} onInput={setOverlap} placeholder="24h; 0 revokes earlier secrets" />
      )}
    </Form>
  );
}
