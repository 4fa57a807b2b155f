// Folder sizes for the tree.

import { useMemo } from "preact/hooks";
import { type Api, url } from "../api/http";
import { useQuery } from "../api/query";
import { type Bytes, nameOf } from "../bytes";
import { delimiter, revision } from "./place";

/** Measuring scans the keys, so larger folders are measured less often: a million keys every 105 s. */
const pauseMs = (keys: number): number => 5000 + keys / 10;

/** The bytes of a folder and of its 1,000 largest subfolders. Empty for past revisions. */
export function useSizes(prefix: Bytes, isWanted: boolean, keys = 0): Map<Bytes, number> {
  const path = url("/v1/usage", { prefix, delimiter: delimiter(), limit: 1000 });
  const { data } = useQuery<Api["UsageReport"]>(isWanted && revision() === undefined ? path : null, pauseMs(keys));
  return useMemo(() => {
    const sizes = new Map(data?.folders.map((one) => [nameOf(one.prefix, one.prefix_b64), one.bytes]));
    return data ? sizes.set(prefix, data.bytes) : sizes;
  }, [data, prefix]);
}
