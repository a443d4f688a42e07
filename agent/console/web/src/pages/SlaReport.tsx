import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { downloadCsv } from "../api/client";
import { refresh, useReading } from "../api/queries";
import type { Report as Totals } from "../api/types";
import { bytes, count, duration, label, monthQuery, NONE, percent, recentMonths, utc } from "../model/format";
import { Field, Form, Select } from "../ui/controls";
import { Badge, Empty, ErrorNotice, MissingJournals, Pending } from "../ui/feedback";
import { Card, Page, Stat, Time } from "../ui/layout";
import { Table } from "../ui/Table";

interface Disposal {
  at_ms: number;
  history: string;
  after_days: number;
  bases: string[];
  log_objects: number;
  bytes: number;
  overdue_ms: number | null;
  finished: boolean;
}

type Report = Totals & { disposals: Disposal[] };

export function SlaReport() {
  const [months] = useState(recentMonths);
  const [month, setMonth] = useState(months[0]!);
  const [minutes, setMinutes] = useState("10");
  const [share, setShare] = useState("99");
  const entered = `restore_ms=${Math.round(Number(minutes) * 60_000)}&backup_percent=${Number(share)}`;
  const [targets, setTargets] = useState(entered);
  const path = `report?${monthQuery(month)}&${targets}`;
  const { data, error } = useReading<Report>(path);
  const csv = useMutation({ mutationFn: () => downloadCsv(path, `sla-report-${month}.csv`) });
  const number = { type: "number", min: 0, step: "any", required: true };
  const actions = (
    <>
      <button onClick={() => print()}>Print</button>
      <button disabled={csv.isPending} onClick={() => csv.mutate()}>
        Download CSV
      </button>
    </>
  );
  return (
    <Page title="SLA report" aside={actions}>
      <Form className="row fields no-print" onSubmit={() => (entered === targets ? refresh() : setTargets(entered))}>
        <Select label="Month (UTC)" options={months} value={month} onChange={setMonth} />
        <Field label="Restore time target (min)" {...number} max={100_000} value={minutes} onChange={setMinutes} />
        <Field label="Backup compliance target (%)" {...number} max={100} value={share} onChange={setShare} />
        <button>Update</button>
      </Form>
      <ErrorNotice error={csv.error} />
      {data && !error ? <Month report={data} /> : <Pending error={error} />}
    </Page>
  );
}

function Month({ report }: { report: Report }) {
  if (report.from_ms === report.to_ms) return <Empty>The cluster did not exist in this month.</Empty>;
  return (
    <>
      <MissingJournals missing={report.missing} />
      <Figures report={report} />
      <Outages report={report} />
      <Recovery report={report} />
      {report.disposals.length > 0 && <Disposals report={report} />}
    </>
  );
}

function Verdict({ met }: { met: boolean | null }) {
  return met === null ? (
    <Badge tone="neutral">No data</Badge>
  ) : (
    <Badge tone={met ? "good" : "bad"}>{met ? "Met" : "Missed"}</Badge>
  );
}

function Figures({ report }: { report: Report }) {
  const durations = report.restores.map((restore) => restore.duration_ms);
  return (
    <div className="stats">
      <Stat title="Availability" value={percent(report.availability_percent)}>
        {count(report.outages.length, "outage")} in {duration(report.to_ms - report.from_ms)}
      </Stat>
      <Stat title="Downtime" value={duration(report.downtime_ms)}>
        {duration(report.planned_downtime_ms)} of it planned
      </Stat>
      <Stat title="Longest restore" value={durations.length ? duration(Math.max(...durations)) : NONE}>
        Target {duration(report.targets.restore_ms)} <Verdict met={report.restore_target_met} />
      </Stat>
      <Stat title="Backup compliance" value={percent(report.backup_percent)}>
        Target {report.targets.backup_percent}% of {report.backups_due} due <Verdict met={report.backup_target_met} />
      </Stat>
    </div>
  );
}

function Outages({ report: { from_ms, to_ms, outages } }: { report: Report }) {
  const share = (ms: number) => `${(100 * ms) / (to_ms - from_ms)}%`;
  const rows = outages.map((each) => [
    <Time ms={each.from_ms} />,
    duration(each.duration_ms),
    label(each.cause),
    each.detail || NONE,
  ]);
  return (
    <Card title="Outages" aside={<small>Time without evidence of writes counts as downtime</small>}>
      <div className="axis">
        <div className="track uptime">
          {outages.map((each) => (
            <span
              key={each.from_ms}
              className="bad"
              style={{ left: share(each.from_ms - from_ms), width: share(each.duration_ms) }}
            />
          ))}
        </div>
        <div className="row spread">
          <small>{utc(from_ms)} UTC</small>
          <small>{utc(to_ms)} UTC</small>
        </div>
      </div>
      <Table columns={["Start (UTC)", "Duration", "Cause", "Detail"]} rows={rows} empty="No outages in this period." />
    </Card>
  );
}

function DisposalResult({ finished, overdue_ms }: Disposal) {
  if (!finished) return <Badge tone="bad">Unfinished</Badge>;
  if (overdue_ms === null) return <Badge tone="good">Deleted</Badge>;
  return <Badge tone="bad">Overdue log from {utc(overdue_ms)}</Badge>;
}

function Disposals({ report }: { report: Report }) {
  const rows = report.disposals.map((each) => [
    <Time ms={each.at_ms} />,
    count(each.after_days, "day"),
    <DisposalResult {...each} />,
    [...each.bases, count(each.log_objects, "log object")].join(", "),
    bytes(each.bytes),
    each.history,
  ]);
  return (
    <Card title="Backup disposals">
      <Table columns={["Time (UTC)", "Deadline", "Result", "Backups", "Size", "Backup history"]} rows={rows} />
    </Card>
  );
}

function Recovery({ report }: { report: Report }) {
  const missed = report.backups_missed_ms.map((ms) => [<Time ms={ms} />]);
  const rows = report.restores.map((each) => [
    <Time ms={each.at_ms} />,
    each.drill ? "Drill" : "Restore",
    duration(each.duration_ms),
    <Verdict met={each.target_met} />,
    each.error || each.target,
  ]);
  return (
    <>
      <Card title="Restores and drills">
        <Table columns={["End (UTC)", "Kind", "Duration", "Target", "Detail"]} rows={rows} empty="None in this period." />
      </Card>
      {missed.length > 0 && (
        <Card title="Missed base backups">
          <Table columns={["Due (UTC)"]} rows={missed} />
        </Card>
      )}
    </>
  );
}
