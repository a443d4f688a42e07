import { createContext, use, useEffect, useState, type ReactNode } from "react";
import { mergeViews, type Cluster } from "../model/cluster";
import { Pending } from "../ui/feedback";
import { useMemberReadings, useReading } from "./queries";
import type { ClusterView, Members } from "./types";

const Context = createContext<Cluster | undefined>(undefined);
export const useCluster = () => use(Context)!;

function useNow() {
  const [now, setNow] = useState(Date.now);
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now()), 500);
    return () => clearInterval(timer);
  }, []);
  return now;
}

export function ClusterProvider({ children }: { children: ReactNode }) {
  const list = useReading<Members>("members", 3000);
  const agents = list.data?.members ?? [];
  const names = agents.map((agent) => agent.name);
  const readings = useMemberReadings<ClusterView>(names, "cluster", 300);
  const cluster = mergeViews(agents, readings, useNow());
  if (cluster) return <Context value={cluster}>{children}</Context>;
  const allFail = readings.length > 0 && readings.every((reading) => reading.error);
  const details = readings.map(({ name, error }) => `${name}: ${error?.message}`).join("\n");
  return (
    <main className="centered">
      <h1>{allFail ? "No member answers" : "Connecting"}</h1>
      <Pending error={allFail ? new Error(details) : list.error} />
    </main>
  );
}
