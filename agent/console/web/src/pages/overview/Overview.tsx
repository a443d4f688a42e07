import { useMutation } from "@tanstack/react-query";
import { use, useState } from "react";
import { post } from "../../api/client";
import { useCluster } from "../../api/cluster";
import { DatabaseContext } from "../../api/databases";
import { mode } from "../../api/mode";
import { EXTERNAL, fastestCandidate, isHealthy, isHealthyReplica, nameOf, quorumBlocker } from "../../model/cluster";
import { count, duration, NONE } from "../../model/format";
import { health, warnings } from "../../model/health";
import { Action } from "../../ui/controls";
import { ErrorNotice, withCode } from "../../ui/feedback";
import { Card, Page, Stat } from "../../ui/layout";
import { Table } from "../../ui/Table";
import { StatusMessage } from "../databases/Status";
import { Promotion } from "../Timeline";
import { NoQuorum } from "./NoQuorum";
import { Operations } from "./Operations";
import { Resources } from "./Resources";
import { Switchover } from "./Switchover";
import { Topology } from "./Topology";

const MODES = { sync: "Synchronous", async: "Asynchronous", degraded: "Degraded", outside: "External primary" };

export function Overview() {
  const cluster = useCluster();
  const { view, source, stale } = cluster;
  const [switching, setSwitching] = useState(false);
  const pause = useMutation({ mutationFn: (path: string) => post(source, path) });
  const [tone, title, detail] = health(cluster, use(DatabaseContext));
  const problems = warnings(cluster).map(([member, text]) => [member, withCode(text)]);
  const last = view.history.at(-1);
  const noQuorum = quorumBlocker(cluster);
  const noTarget =
    view.primary === EXTERNAL ? "The primary is external" : !cluster.members.some(isHealthyReplica) && "Needs a healthy replica";
  const actions = (
    <>
      <Action
        needs="operate"
        blocker={noQuorum}
        disabled={pause.isPending}
        onClick={() => pause.mutate(view.paused ? "resume" : "pause")}
      >
        {view.paused ? "Resume failover" : "Pause failover"}
      </Action>
      <Action needs="operate" blocker={noQuorum || noTarget} className="primary" onClick={() => setSwitching(true)}>
        Switch over…
      </Action>
    </>
  );
  return (
    <Page title="Overview" aside={actions}>
      <ErrorNotice error={pause.error} />
      <div className={`notice row ${tone}`}>
        <h2>{title}</h2>
        <p>{withCode(detail)}</p>
      </div>
      {mode.kubernetes && <StatusMessage />}
      {noQuorum ? (
        !stale && <NoQuorum />
      ) : (
        <>
          <Figures />
          <Operations />
          <Topology />
          <Resources />
        </>
      )}
      {problems.length > 0 && (
        <Card title="Warnings">
          <Table columns={["Member", "Message"]} rows={problems} />
        </Card>
      )}
      {last && <Promotion view={view} entry={last} prefix="Last change: " />}
      {switching && <Switchover onClose={() => setSwitching(false)} />}
    </Page>
  );
}

function Figures() {
  const cluster = useCluster();
  const { view, members, primary } = cluster;
  const { sync, paused } = view;
  const candidate = fastestCandidate(cluster);
  // The agents' verdict counts here. A busy member may answer them, but be too slow for the console.
  const healthy = view.members.filter((member) => (member.id === view.primary ? view.serving.ok : isHealthy(member)));
  return (
    <div className="stats">
      <Stat title="Primary" value={primary?.name ?? NONE}>
        Epoch {view.epoch}
      </Stat>
      <Stat title="Healthy members" value={`${healthy.length} of ${members.length}`}>
        Raft leader {nameOf(view, view.leader)}
      </Stat>
      <Stat title="Replication" value={MODES[sync.mode]}>
        Commits wait for{" "}
        {sync.mode === "sync" ? `${sync.required_acks} of ${count(sync.members.length, "replica")}` : "no replica"}
      </Stat>
      <Stat title="Estimated failover time" value={paused ? "Paused" : duration(candidate?.estimated_failover_ms)}>
        {paused ? "No automatic failover" : candidate ? "If the database server crashes" : "No current estimate"}
      </Stat>
    </div>
  );
}
