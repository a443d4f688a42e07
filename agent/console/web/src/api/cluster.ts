import { createContext, use, useEffect, useState } from "react";
import { mergeViews, type Cluster } from "../model/cluster";
import { hasStatus } from "./client";
import { useMemberReadings, useReading } from "./queries";
import type { ClusterView, Members } from "./types";

export const ClusterContext = createContext<Cluster | undefined>(undefined);
export const useCluster = () => use(ClusterContext)!;

function useNow() {
  const [now, setNow] = useState(Date.now);
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now()), 500);
    return () => clearInterval(timer);
  }, []);
  return now;
}

/** `error` says why there is no cluster, once that is known. */
export function useLiveCluster(): { cluster?: Cluster; error?: Error } {
  const list = useReading<Members>("members", 3000);
  // 409: the database has no pods.
  const agents = hasStatus(list.error, 409) ? [] : (list.data?.members ?? []);
  const names = agents.map((agent) => agent.name);
  const readings = useMemberReadings<ClusterView>(names, "cluster", 300);
  const cluster = mergeViews(agents, readings, useNow());
  if (cluster) return { cluster };
  const allFail = readings.length > 0 && readings.every((reading) => reading.error);
  const details = readings.map(({ name, error }) => `${name}: ${error?.message}`).join("\n");
  return { error: allFail ? new Error(details) : list.error };
}
