// The issuers of JWTs, with the state of their keys.

import type { VNode } from "preact";
import { useState } from "preact/hooks";
import type { Api } from "../api/http";
import { useQuery } from "../api/query";
import { write } from "../api/session";
import { visible } from "../bytes";
import { age, plural } from "../format";
import { Empty, Facts, Field, Pending, Select } from "../parts/controls";
import { Add, change, EditOrRemove, Form, REFRESH_MS, TextArea, unusedName } from "./forms";

type Issuer = Api["IssuerInfo"];

const NEW: Issuer = { name: "", iss: "", audience: "", fixed_keys: false, key_ids: [] };
const [DISCOVERY, FROM_URL, FIXED] = ["OpenID Connect discovery", "keys from a URL", "fixed keys"];
/** In PEM, or in a JWK. */
const PRIVATE_KEY = /PRIVATE KEY-----|"d"\s*:/;

function sourceOf(issuer: Issuer): string {
  if (issuer.fixed_keys) return FIXED;
  return issuer.keys_url ? FROM_URL : DISCOVERY;
}

function Editor({ old, all, close }: { old: Issuer; all: Issuer[]; close: () => void }): VNode {
  const [source, setSource] = useState(sourceOf(old));
  const [draft, setDraft] = useState({ ...old, keys_url: old.keys_url ?? "", ca: old.ca ?? "", keys: "" });
  const set = (field: keyof typeof draft) => (value: string) => setDraft((it) => ({ ...it, [field]: value }));
  const save = async (): Promise<unknown> => {
    const spec: Api["IssuerSpec"] = { iss: draft.iss.trim(), audience: draft.audience.trim() };
    if (source === FIXED) spec.keys = draft.keys.trim();
    else spec.ca = draft.ca.trim() || undefined;
    if (source === FROM_URL) spec.keys_url = draft.keys_url.trim();
    if (spec.keys === "") throw new Error("Enter all of the issuer's public keys.");
    if (PRIVATE_KEY.test(spec.keys ?? spec.ca ?? "")) throw new Error("Remove the private key. Nothing was sent.");
    return write(change("PUT", "issuer", old.name || unusedName("issuer", draft.name, all), spec));
  };
  return (
    <Form title={old === NEW ? "New issuer" : `Edit issuer ${visible(old.name)}`} save={save} close={close}>
      {old === NEW && <Field label="Name" value={draft.name} onInput={set("name")} />}
      <Field label="Issuer (iss)" value={draft.iss} onInput={set("iss")} placeholder="https://issuer.example" />
      <Field label="Audience (aud)" value={draft.audience} onInput={set("audience")} />
      <div class="row bottom">
        <Select label="Key source" value={source} options={[DISCOVERY, FROM_URL, FIXED]} onChange={setSource} />
        {source === FROM_URL && <Field label="JWK set URL" value={draft.keys_url} onInput={set("keys_url")} />}
      </div>
      {source === FIXED ? (
        <TextArea
          label="Public keys"
          value={draft.keys}
          onInput={set("keys")}
          placeholder="a JWK set or PEM, which replaces any stored keys"
        />
      ) : (
        <TextArea label="CA certificates" value={draft.ca} onInput={set("ca")} placeholder="the system's, or PEM" />
      )}
    </Form>
  );
}

function Card({ issuer, edit }: { issuer: Issuer; edit: () => void }): VNode {
  const keys = issuer.key_ids.length;
  return (
    <article class="card stack">
      <div class="row">
        <h2 class="grow">{visible(issuer.name)}</h2>
        <EditOrRemove kind="issuer" name={issuer.name} edit={edit} />
      </div>
      <Facts
        of={{
          Issuer: visible(issuer.iss),
          Audience: visible(issuer.audience),
          "Key source": visible(issuer.keys_url ?? sourceOf(issuer)),
          Stored: plural(keys, "key"),
          "Key IDs": visible(issuer.key_ids.filter(Boolean).join(", ")),
          "Last fetch": !issuer.fixed_keys && (issuer.checked_at ? age(issuer.checked_at) : "pending"),
        }}
      />
      {issuer.error && (
        <p class={keys ? "notice" : "notice bad"}>
          Fetching the keys failed: {visible(issuer.error)}.{" "}
          {keys ? "Tokens with a stored key still work." : "None of this issuer's tokens works yet."}
        </p>
      )}
    </article>
  );
}

export function Issuers(): VNode {
  const answer = useQuery<Api["IssuerList"]>("/v1/auth/issuers", REFRESH_MS);
  const [edited, setEdited] = useState<Issuer | null>(null);
  if (!answer.data) return <Pending of={answer} />;
  const { issuers } = answer.data;
  if (edited) return <Editor old={edited} all={issuers} close={() => setEdited(null)} />;
  return (
    <>
      <Add kind="issuer" onClick={() => setEdited(NEW)} />
      {!issuers.length && (
        <Empty icon="user">There are no issuers. Add one to let applications log in with JWTs.</Empty>
      )}
      {issuers.map((issuer) => (
        <Card key={issuer.name} issuer={issuer} edit={() => setEdited(issuer)} />
      ))}
    </>
  );
}
