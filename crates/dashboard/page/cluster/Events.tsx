// The cluster's incidents and administrative changes.

import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { type Api, post, url } from "../api/http";
import { useQuery } from "../api/query";
import { may } from "../api/session";
import { clock } from "../format";
import { confirm } from "../parts/Confirm";
import { Button, CopyCurl, Pending } from "../parts/controls";

const PATH = "/v1/cluster/events";
const RECENT = 10;

function EventLine({ of: { time, kind, by, detail, open } }: { of: Api["ClusterEvent"] }): VNode {
  return (
    <li class="line">
      <time class="muted small" dateTime={time} title={time}>
        {clock(time)}
      </time>
      <span class={open ? "tag warn" : "tag"}>{open ? `${kind}, open` : kind}</span>
      <span class="grow">{detail}</span>
      {by && <span class="muted small">by {by}</span>}
    </li>
  );
}

function acknowledge(through: number): void {
  confirm({
    title: "Acknowledge the open incidents?",
    action: "Acknowledge",
    text: "This ends their health advice and their alert. The events stay in the list.",
    calls: [post(`${PATH}/acknowledge`, { through })],
    done: "Incidents acknowledged.",
  });
}

export function Events(): VNode {
  const [showsAll, setShowsAll] = useState(false);
  const answer = useQuery<Api["ClusterEvents"]>(url(PATH, { consistency: "stale", limit: !showsAll && RECENT }), 5000);
  const events = [...(answer.data?.events ?? [])].reverse();
  const incident = events.find((event) => event.open);
  return (
    <section class="card stack tight cluster-events" aria-label="Cluster events">
      <div class="row">
        <h2 class="grow">Events</h2>
        {incident && may("operate") && <Button onClick={() => acknowledge(incident.id)}>Acknowledge</Button>}
        {(events[0]?.id ?? 0) > RECENT && (
          <Button onClick={() => setShowsAll(!showsAll)}>{showsAll ? "Show recent" : "Show all"}</Button>
        )}
        <CopyCurl of={PATH} />
      </div>
      {(!answer.data || Boolean(answer.error)) && <Pending of={answer} />}
      {answer.data?.events.length === 0 && <p class="muted">No events have been recorded.</p>}
      <ul class="lines">
        {events.map((event) => (
          <EventLine key={event.id} of={event} />
        ))}
      </ul>
    </section>
  );
}
