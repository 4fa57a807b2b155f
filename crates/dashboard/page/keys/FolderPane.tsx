import type { VNode } from "preact";
import { url } from "../api/http";
import { mayAll } from "../api/session";
import type { Bytes } from "../bytes";
import { count } from "../format";
import { FolderQuotas } from "../load/Quotas";
import { CopyCurl, Tabs } from "../parts/controls";
import { Comparison, RestoreFolder } from "../past/Comparison";
import { Timeline } from "../past/Timeline";
import { numberParam, param } from "../route";
import { Watch } from "../watch/Watch";
import { linkTo, revision } from "./place";
import { Title } from "./Title";

function Present({ prefix }: { prefix: Bytes }): VNode {
  const isWatching = param("tab") === "watch";
  return (
    <>
      <div class="row">
        <Title name={prefix} />
        <CopyCurl of={url(isWatching ? "/v1/watch" : "/v1/history", { prefix })} />
      </div>
      <FolderQuotas prefix={prefix} />
      <Tabs
        label="Folder"
        tabs={[
          ["Changes", linkTo({ folder: prefix }), !isWatching],
          ["Watch", linkTo({ folder: prefix, tab: "watch" }), isWatching],
        ]}
      />
      {isWatching ? <Watch prefix={prefix} /> : <Timeline prefix={prefix} />}
    </>
  );
}

export function FolderPane({ prefix }: { prefix: Bytes }): VNode {
  const then = revision();
  if (then === undefined) return <Present prefix={prefix} />;
  const isStep = param("tab") === "step";
  const path = url("/v1/diff", isStep ? { prefix, to: then } : { prefix, from: then, to: numberParam("to") });
  return (
    <>
      <div class="row">
        <Title name={prefix} />
        <CopyCurl of={path} />
        {mayAll("write", prefix) && <RestoreFolder prefix={prefix} revision={then} />}
      </div>
      <Tabs
        label="Folder"
        tabs={[
          ["Changed since", linkTo({ folder: prefix }), !isStep],
          [`Changed by revision ${count(then)}`, linkTo({ folder: prefix, tab: "step" }), isStep],
        ]}
      />
      <Comparison key={isStep} prefix={prefix} path={path} from={isStep ? undefined : then} />
    </>
  );
}
