// The tokens or the users. Passwords stay in the state of these components: never in the URL, in storage or in a command.

import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { type Api, post } from "../api/http";
import { useQuery } from "../api/query";
import { write } from "../api/session";
import { visible } from "../bytes";
import { clock } from "../format";
import { Button, Empty, Field, Pending } from "../parts/controls";
import { Add, Choices, change, EditOrRemove, Form, isAdministrator, lastUse, REFRESH_MS } from "./forms";
import { issued } from "./IssuedToken";
import { Renewal, type Renewed } from "./Renewal";

type Account = Api["AccountInfo"];
type Props = { kind: "token" | "user"; roles: string[] };
type EditorProps = Props & { old: Account; close: () => void };

const NEW: Account = { name: "", roles: [], owner: "" };

const without = (all: string[], some: string[]): string[] => all.filter((it) => !some.includes(it));

function Editor({ kind, roles, old, close }: EditorProps): VNode {
  const [draft, setDraft] = useState({ ...old, password: "", ttl: "" });
  const set = (field: keyof typeof draft) => (value: string | string[]) =>
    setDraft((it) => ({ ...it, [field]: value }));
  const isNew = old === NEW;
  const save = async (): Promise<void> => {
    const shared = {
      owner: draft.owner === old.owner ? undefined : draft.owner,
      password: draft.password || undefined,
    };
    if (isNew) {
      const body = { ...shared, name: draft.name.trim(), roles: draft.roles, ttl: draft.ttl.trim() || undefined };
      issued.value = (await write<{ token?: string }>(post(`/v1/auth/${kind}s`, body))).token;
    } else {
      const [grant, revoke] = [without(draft.roles, old.roles), without(old.roles, draft.roles)];
      await write(change("PATCH", kind, old.name, { ...shared, grant, revoke }));
    }
  };
  return (
    <Form title={isNew ? `New ${kind}` : `Edit ${kind} ${visible(old.name)}`} save={save} close={close}>
      {isNew && <Field label="Name" value={draft.name} onInput={set("name")} />}
      {kind === "user" && (
        <label class="field">
          Password
          <input
            type="password"
            autocomplete="new-password"
            required={isNew}
            placeholder={isNew ? "" : "unchanged"}
            onInput={(event) => set("password")(event.currentTarget.value)}
          />
        </label>
      )}
      <Choices label="Roles" all={roles} chosen={draft.roles} onChange={set("roles")} />
      <Field label="Owner" value={draft.owner} onInput={set("owner")} placeholder={isNew ? "the name" : "none"} />
      {isNew && kind === "token" && (
        <Field
          label="Expires after"
          value={draft.ttl}
          onInput={set("ttl")}
          placeholder="never, or a time such as 720h"
        />
      )}
    </Form>
  );
}

function describe({ certificate, expires_at, last_used_at, overlap_ends_at }: Api["TokenInfo"]): string {
  const facts = [
    certificate && "client certificate",
    lastUse(last_used_at),
    expires_at && `${Date.parse(expires_at) > Date.now() ? "expires" : "expired"} ${clock(expires_at)}`,
    overlap_ends_at && `previous secret valid until ${clock(overlap_ends_at)}`,
  ];
  return facts.filter(Boolean).join(" · ");
}

function renewals(token: Account): Renewed["action"][] {
  if (!isAdministrator() || token.certificate) return [];
  return token.expires_at ? ["Extend", "Rotate"] : ["Rotate"];
}

export function Credentials({ kind, roles }: Props): VNode {
  const answer = useQuery<Partial<Api["TokenList"] & Api["UserList"]>>(`/v1/auth/${kind}s`, REFRESH_MS);
  const [edited, setEdited] = useState<Account | null>(null);
  const [renewed, setRenewed] = useState<Renewed | null>(null);
  const accounts = answer.data?.[`${kind}s`];
  if (edited) return <Editor kind={kind} roles={roles} old={edited} close={() => setEdited(null)} />;
  if (renewed) return <Renewal {...renewed} close={() => setRenewed(null)} />;
  if (!accounts) return <Pending of={answer} />;
  return (
    <>
      <Add kind={kind} onClick={() => setEdited(NEW)} />
      <div class="card lines">
        {!accounts.length && <Empty icon="user">There are no {kind}s.</Empty>}
        {accounts.map((account) => (
          <div key={account.name} class="line">
            <div class="grow account">
              <strong>{visible(account.name)}</strong>{" "}
              <span class="muted">{visible(account.roles.join(", ")) || "no roles"}</span>
              {kind === "token" && <p class="muted">{describe(account)}</p>}
            </div>
            {kind === "token" &&
              renewals(account).map((action) => (
                <Button
                  key={action}
                  label={`${action} token ${visible(account.name)}`}
                  onClick={() => setRenewed({ action, name: account.name })}
                >
                  {action}
                </Button>
              ))}
            <EditOrRemove kind={kind} name={account.name} edit={() => setEdited(account)} />
          </div>
        ))}
      </div>
    </>
  );
}
