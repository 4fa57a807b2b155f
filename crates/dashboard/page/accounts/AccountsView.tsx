// The replicated tokens, users and roles.

import type { VNode } from "preact";
import type { Api } from "../api/http";
import { useQuery } from "../api/query";
import { may } from "../api/session";
import { CopyCurl, Pending, Tabs } from "../parts/controls";
import { href, param } from "../route";
import { Credentials } from "./Credentials";
import { REFRESH_MS } from "./forms";
import { Roles } from "./Roles";

const TABS = [
  ["token", "Tokens"],
  ["user", "Users"],
  ["role", "Roles"],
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
      {kind === "role" ? <Roles roles={roles} /> : <Credentials key={kind} kind={kind} roles={names} />}
      {status?.tokens_file && <p class="muted">This node also has a tokens file. Its entries are not listed here.</p>}
    </div>
  );
}
