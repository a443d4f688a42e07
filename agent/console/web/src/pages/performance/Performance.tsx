import { memo, useState } from "react";
import { memberPath } from "../../api/client";
import { useCluster } from "../../api/cluster";
import { mode } from "../../api/mode";
import { useReading } from "../../api/queries";
import type { Engine } from "../../api/types";
import { utc } from "../../model/format";
import "../../styles/performance.css";
import { Select } from "../../ui/controls";
import { ErrorNotice, Notice, Pending } from "../../ui/feedback";
import { Card, Page } from "../../ui/layout";
import { Charts } from "./Charts";
import type { Report } from "./model";
import { Locks, SlowStatements, TopStatements, UnusedIndexes } from "./tables";
import { useMemberChoice } from "./useMemberChoice";

const PERIODS = { 300: "Last 5 minutes", 3600: "Last hour", 86400: "Last 24 hours" };

export function Performance() {
  const { view, members } = useCluster();
  const [member, memberSelect] = useMemberChoice(members.filter(({ role }) => role !== "witness"));
  const [period, setPeriod] = useState("300");
  const { data, at, error } = useReading<Report | { enabled: false }>(memberPath(member, `performance?window_s=${period}`), 2000);
  return (
    <Page title="Performance" aside={at && <small>As of {utc(at)} UTC</small>}>
      <div className="row fields">
        {memberSelect}
        <Select label="Period" options={Object.keys(PERIODS)} names={PERIODS} value={period} onChange={setPeriod} />
      </div>
      {data ? <ErrorNotice error={error} /> : <Pending error={error} />}
      {data && (data.enabled ? <Dashboard report={data} engine={view.engine} /> : <Off />)}
    </Page>
  );
}

// The cluster's status changes several times a second, and the report does not.
const Dashboard = memo(function Dashboard({ report, engine }: { report: Report; engine: Engine }) {
  return (
    <div className="stack performance">
      {report.error && <Notice tone="warn">Sampling is interrupted: {report.error}</Notice>}
      <Charts history={report.history} engine={engine} />
      <TopStatements {...report} />
      <Locks {...report} />
      <SlowStatements {...report} />
      <UnusedIndexes {...report} />
    </div>
  );
});

function Off() {
  return (
    <Card title="Performance statistics are off">
      <p>
        The agent can sample the active sessions each second, to show waits, top and slow statements, blocking locks and unused
        indexes. It removes all literals and keeps 24 hours in memory.
      </p>
      <p>
        {mode.kubernetes
          ? "Switch them on under Settings, or add this to the spec of the Database:"
          : "Add this to the member's configuration file, and restart its agent:"}
      </p>
      <pre>performance: true</pre>
    </Card>
  );
}
