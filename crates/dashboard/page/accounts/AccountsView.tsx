// The replicated tokens, users, roles, JWT issuers and bindings.

import type { VNode } from "preact";
import type { Api } from "../api/http";
import { useQuery } from "../api/query";
import { may } from "../api/session";
import { CopyCurl, Pending, Tabs } from "../parts/controls";
import { href, param } from "../route";
import { Bindings } from "./Bindings";
import { Credentials } from "./Credentials";
import { REFRESH_MS } from "./forms";
import { Issuers } from "./Issuers";
import { Roles } from "./Roles";

const TABS = [
  ["token", "Tokens"],
  ["user", "Users"],
  ["role", "Roles"],
  ["issuer", "Issuers"],
  ["binding", "Bindings"],
] as const;

export function AccountsView(): VNode {
  const [kind] = TABS.find(([it]) => `${it}s` === param("tab")) ?? TABS[0];
  const status = useQuery<Api["AuthStatus"]>(may("observe") ? "/v1/auth" : null, REFRESH_MS).data;
  const answer = useQuery<Api["RoleList"]>("/v1/auth/roles", REFRESH_MS);
  if (!answer.data) return <Pending of={answer} />;
  const { roles } = answer.data;
  const names = [...new Set([...roles.map(({ name }) => name), "root"])];
  return (
    <div class="stack narrow accounts">
      {status?.enabled === false && (
        <p class="notice">
          Authentication is disabled, so every client has full access. Create a token with the role root, then run{" "}
          <code>mmapctl auth enable</code>.
        </p>
      )}
      <div class="row">
        <Tabs label="Accounts" tabs={TABS.map(([it, title]) => [title, href({ tab: `${it}s` }), it === kind])} />
        <span class="grow" />
        <CopyCurl of={`/v1/auth/${kind}s`} />
      </div>
      {(kind === "token" || kind === "user") && <Credentials key={kind} kind={kind} roles={names} />}
      {kind === "role" && <Roles roles={roles} />}
      {kind === "issuer" && <Issuers />}
      {kind === "binding" && <Bindings roles={names} />}
      {status?.tokens_file && <p class="muted">This node also has a tokens file. Its entries are not listed here.</p>}
    </div>
  );
}
