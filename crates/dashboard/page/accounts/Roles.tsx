// The roles with their permissions.

import type { VNode } from "preact";
import { useState } from "preact/hooks";
import type { Api } from "../api/http";
import { write } from "../api/session";
import { keyOf, nameOf, showKey, visible } from "../bytes";
import { confirm } from "../parts/Confirm";
import { Button, Empty, Field, Select } from "../parts/controls";
import { Add, Choices, change, Form, isAdministrator, Remove, unusedName, VERBS } from "./forms";

function describe(right: Api["CallerRight"]): string {
  const bounds = {
    "on key": keyOf(right),
    "on prefix": nameOf(right.prefix, right.prefix_b64),
    from: nameOf(right.start, right.start_b64),
    before: nameOf(right.end, right.end_b64),
  };
  const scope = Object.entries(bounds).flatMap(([word, key]) => (key ? [word, showKey(key)] : []));
  return `${right.verbs.join(", ")} ${scope.join(" ") || "everywhere"}`;
}

/** Adds a permission to `role`, or creates a role if that is empty. */
function Grant({ role, taken, close }: { role: string; taken: Api["RoleInfo"][]; close: () => void }): VNode {
  const [name, setName] = useState("");
  const [verbs, setVerbs] = useState(["read"]);
  const [scope, setScope] = useState("prefix");
  const [key, setKey] = useState("");
  const hasKey = scope !== "everywhere";
  const save = async (): Promise<unknown> => {
    if (hasKey && !key) throw new Error(`Enter a ${scope}, or choose the scope "everywhere".`);
    const rights = [{ verbs, ...(hasKey && { [scope]: key }) }];
    if (role) return write(change("PATCH", "role", role, { grant: rights }));
    return write(change("PUT", "role", unusedName("role", name, taken), { rights }));
  };
  return (
    <Form title={role ? `Grant to ${visible(role)}` : "New role"} save={save} close={close}>
      {!role && <Field label="Name" value={name} onInput={setName} />}
      <Choices label="Verbs" all={[...VERBS, "backup"]} chosen={verbs} onChange={setVerbs} />
      <div class="row bottom">
        <Select label="Scope" value={scope} options={["prefix", "key", "everywhere"]} onChange={setScope} />
        {hasKey && <Field label={scope === "key" ? "Key" : "Prefix"} value={key} onInput={setKey} />}
      </div>
    </Form>
  );
}

function Role({ role: { name, rights }, grant }: { role: Api["RoleInfo"]; grant: () => void }): VNode {
  const isEditable = isAdministrator() && name !== "root";
  const revoke = (right: Api["CallerRight"]): void =>
    confirm({
      title: `Revoke a permission from ${visible(name)}?`,
      text: `The role loses ${describe(right)}.`,
      action: "Revoke",
      calls: [change("PATCH", "role", name, { revoke: [right] })],
      done: "Revoked the permission.",
    });
  return (
    <article class="card lines">
      <div class="line">
        <h2 class="grow">{visible(name)}</h2>
        {isEditable && (
          <Button label={`Grant to ${visible(name)}`} onClick={grant}>
            Grant
          </Button>
        )}
        {isEditable && <Remove kind="role" name={name} />}
      </div>
      {rights.map((right) => (
        <div key={describe(right)} class="line">
          <code class="grow">{describe(right)}</code>
          {isEditable && (
            <Button kind="quiet" label={`Revoke ${describe(right)}`} onClick={() => revoke(right)}>
              Revoke
            </Button>
          )}
        </div>
      ))}
    </article>
  );
}

export function Roles({ roles }: { roles: Api["RoleInfo"][] }): VNode {
  const [edited, setEdited] = useState<string | null>(null);
  if (edited !== null) return <Grant role={edited} taken={roles} close={() => setEdited(null)} />;
  return (
    <>
      <Add kind="role" onClick={() => setEdited("")} />
      {!roles.length && <Empty icon="user">There is only the built-in role root, which has all permissions.</Empty>}
      {roles.map((role) => (
        <Role key={role.name} role={role} grant={() => setEdited(role.name)} />
      ))}
    </>
  );
}
