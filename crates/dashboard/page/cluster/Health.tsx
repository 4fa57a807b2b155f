// The verdict and the findings of the server's health checks.

import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { type Api, explain } from "../api/http";
import { clock, plural } from "../format";
import { Command, CopyCurl, Prose } from "../parts/controls";
import { Icon } from "../parts/Icon";
import { stateOf } from "./members";
import { cluster, HEALTH_PATH, health, isHealthOutdated, silentSince } from "./pulse";

type Finding = Api["HealthFinding"];

const VERDICTS = {
  healthy: { title: "Healthy", tone: "good", icon: "check" },
  unhealthy: { title: "Unhealthy", tone: "bad", icon: "alert" },
  unknown: { title: "Health unknown", tone: "unknown", icon: "question" },
  checking: { title: "Checking…", tone: "unknown", icon: "question" },
} as const;

export const SEVERITIES = {
  failure: { tone: "bad", icon: "alert" },
  unknown: { tone: "unknown", icon: "question" },
  advice: { tone: "warn", icon: "info" },
} as const;

/** The last report, unless the node has been unreachable since. */
export const report = (): Api["Health"] | undefined => (silentSince.value ? undefined : health.value?.report);

function verdict(): keyof typeof VERDICTS {
  if (silentSince.value) return "unknown";
  if (!health.value) return "checking";
  const last = health.value.report?.verdict ?? "unknown";
  // The checks wait for a member that hangs. Meanwhile, "healthy" must not stand beside an unreachable member.
  return last === "healthy" && isHealthOutdated.value ? "checking" : last;
}

function summary(): string {
  if (silentSince.value) return "The node is unreachable.";
  if (verdict() === "checking") return "Waiting for the members to respond.";
  const now = report();
  if (!now) return `The checks did not run. ${explain(health.value?.error)}`;
  // A leader can outlast its quorum, for example if it has lost its partner and its witness.
  if (now.leader != null && now.findings.some(({ name }) => name === "no-quorum")) return "The cluster has no quorum.";
  if (now.tolerates == null) return now.leader == null ? "No leader responds." : "The failure tolerance is unknown.";
  return `The cluster tolerates ${now.tolerates ? plural(now.tolerates, "voter failure") : "no voter failure"}.`;
}

/** The cluster in a few words, above every view. */
export function HealthBadge(): VNode | null {
  const now = cluster.value;
  if (!now) return null;
  const { title, tone } = VERDICTS[verdict()];
  const worst = verdict() === "unhealthy" && report()?.findings[0];
  return (
    <a class={`health ${tone}`} href="#/cluster">
      {now.members.map((member) => (
        <span key={member.id} class={`dot ${silentSince.value ? "unknown" : stateOf(member, now)}`} />
      ))}
      <span role="status">
        {title}
        {worst && <span class="wide">: {worst.name}</span>}
        {verdict() === "healthy" && now.leader != null && <span class="wide">, leader: node {now.leader}</span>}
      </span>
    </a>
  );
}

/** Loads the runbook when it is first opened. */
function Runbook({ reference }: { reference: string }): VNode {
  const [section, setSection] = useState<VNode>();
  const load = (): unknown =>
    import("./RunbookSection").then(
      ({ RunbookSection }) => setSection(<RunbookSection reference={reference} />),
      () => setSection(<p>The runbook could not be loaded from this node. See {reference}.</p>),
    );
  return (
    <details class="runbook" onToggle={load}>
      <summary>Runbook</summary>
      {section}
    </details>
  );
}

function FindingItem({ name, severity, member, observed, command, runbook }: Finding): VNode {
  const { tone, icon } = SEVERITIES[severity];
  return (
    <li class={`finding ${tone}`}>
      <Icon name={icon} />
      <div class="row">
        <h3>{name}</h3>
        <span class={`tag ${tone}`}>{severity}</span>
        {member != null && <span class="tag">node {member}</span>}
      </div>
      <Prose text={observed} />
      {command && <Command text={command} />}
      {runbook && <Runbook reference={runbook} />}
    </li>
  );
}

/** Keeps a finding's runbook open while other findings come and go. */
function keyOf({ name, member }: Finding, earlier: Finding[]): string {
  return [name, member, earlier.filter((it) => it.name === name && it.member === member).length].join();
}

export function HealthCard(): VNode {
  const { title, tone, icon } = VERDICTS[verdict()];
  const now = report();
  return (
    <section class="card stack tight checks" aria-label="Health">
      <div class={`notice verdict ${tone}`}>
        <Icon name={icon} />
        <h2>{title}</h2>
        <p>{summary()}</p>
      </div>
      {now?.findings.length ? (
        <ul>
          {now.findings.map((finding, at, all) => (
            <FindingItem key={keyOf(finding, all.slice(0, at))} {...finding} />
          ))}
        </ul>
      ) : (
        verdict() === "healthy" && <p class="empty">All checks passed.</p>
      )}
      <div class="row">
        <p class="muted small grow">{now && `Checked by node ${now.node} at ${clock(health.value?.time)}.`}</p>
        <CopyCurl of={HEALTH_PATH} />
      </div>
    </section>
  );
}
