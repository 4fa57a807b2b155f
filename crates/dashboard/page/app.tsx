// The frame of the page: its navigation, its banners, and the view that the URL names.

import { render, type VNode } from "preact";
import { useEffect } from "preact/hooks";
import { AccountsView } from "./accounts/AccountsView";
import { IssuedToken, issued } from "./accounts/IssuedToken";
import { caller, may, signingIn, signOut, token } from "./api/session";
import { ClusterView } from "./cluster/ClusterView";
import { HealthBadge } from "./cluster/Health";
import { follow, isCutOff, silentSince, waitsFor } from "./cluster/pulse";
import { clock } from "./format";
import { KeysView } from "./keys/KeysView";
import { LoadView } from "./load/LoadView";
import { LeasesView } from "./locks/LeasesView";
import { LocksView } from "./locks/LocksView";
import { Confirm, question } from "./parts/Confirm";
import { Button, Empty, message } from "./parts/controls";
import { Icon } from "./parts/Icon";
import { route } from "./route";
import { SignIn } from "./SignIn";

const VIEWS = [
  { name: "keys", title: "Keys", icon: "key", right: "read", View: KeysView },
  { name: "cluster", title: "Cluster", icon: "cluster", right: "observe", View: ClusterView },
  { name: "load", title: "Load", icon: "load", right: "observe", View: LoadView },
  { name: "locks", title: "Locks", icon: "lock", right: "lock", View: LocksView },
  { name: "leases", title: "Leases", icon: "lease", right: "lease", View: LeasesView },
  { name: "accounts", title: "Accounts", icon: "user", right: "operate", View: AccountsView },
] as const;

function Banner(): VNode | null {
  if (silentSince.value && waitsFor.value) {
    return (
      <p class="banner" role="alert">
        <strong>Not serving clients:</strong> {waitsFor.value}
      </p>
    );
  }
  if (silentSince.value) {
    return (
      <p class="banner" role="alert">
        <strong>The node is unreachable.</strong> Showing data from before {clock(silentSince.value)}. Reconnecting…
      </p>
    );
  }
  if (!isCutOff.value) return null;
  return (
    <p class="banner" role="alert">
      <strong>This node has no leader or is lagging.</strong> Its data may be stale.
    </p>
  );
}

function Account(): VNode | null {
  const { name, expires_at } = caller.value ?? {};
  if (token.value) {
    return (
      <>
        <span class="muted" title={expires_at ? `The token expires: ${clock(expires_at)}` : undefined}>
          {name}
        </span>
        <Button kind="quiet" onClick={signOut}>
          Sign out
        </Button>
      </>
    );
  }
  return may("operate") ? null : (
    <Button
      kind="quiet"
      onClick={() => {
        signingIn.value = "wanted";
      }}
    >
      Sign in
    </Button>
  );
}

function Content({ view }: { view: (typeof VIEWS)[number] }): VNode {
  if (!caller.value) return <p class="loading">Loading…</p>;
  return (
    <>
      {may(view.right) ? (
        <view.View />
      ) : (
        <Empty icon="lock">
          This view requires the <code>{view.right}</code> permission.
        </Empty>
      )}
      {question.value && <Confirm asked={question.value} />}
    </>
  );
}

function App(): VNode {
  const view = VIEWS.find(({ name }) => name === route.value.view) ?? VIEWS[0];
  const isInside = !signingIn.value && caller.value;
  const isSigningIn = signingIn.value !== null;
  const content = isSigningIn ? <SignIn /> : <Content view={view} />;
  useEffect(() => (isSigningIn ? undefined : follow()), [isSigningIn]);
  useEffect(() => {
    document.title = `${view.title} · mmapd`;
  }, [view]);
  return (
    <>
      <header class="top">
        <Button kind="skip" onClick={() => document.querySelector("main")?.focus()}>
          Skip to content
        </Button>
        <span class="brand">
          <img src="/ui/icon.svg" alt="" width="26" height="26" /> mmapd
        </span>
        <nav aria-label="Views">
          {VIEWS.map(({ name, title, icon }) => (
            <a key={name} href={`#/${name}`} aria-current={name === view.name && "page"}>
              <Icon name={icon} />
              {title}
            </a>
          ))}
        </nav>
        <span class="grow" />
        {isInside && <HealthBadge />}
        {isInside && <Account />}
      </header>
      <Banner />
      <main tabIndex={-1} class={silentSince.value ? "old" : undefined}>
        <h1 class="unseen">{view.title}</h1>
        {issued.value ? <IssuedToken /> : content}
      </main>
      <footer>
        <a href="/docs/">API</a>
        <a href="/ui/licences.txt">Licences</a>
      </footer>
      <div class="toast" role="status">
        {message.value && <p>{message.value}</p>}
      </div>
    </>
  );
}

render(<App />, document.getElementById("app") as HTMLElement);
