import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { downloadCsv } from "../api/client";
import { refresh, useReading } from "../api/queries";
import type { Entry, Journals } from "../api/types";
import { DAY_MS, label, NONE, utc } from "../model/format";
import { Field, Select } from "../ui/controls";
import { Badge, ErrorNotice, MissingJournals, Pending } from "../ui/feedback";
import { Card, Page, Time } from "../ui/layout";
import { Paged, Table } from "../ui/Table";

const DAYS: Record<string, number> = { "Last 24 hours": 1, "Last 7 days": 7, "Last 30 days": 30, All: Infinity };
const KINDS = ["All", "Request", "Promotion", "Alert", "Backup", "Restore", "Dropped"];
const COLUMNS = ["Time (UTC)", "Kind", "Actor and address", "Member", "Event"];

const actor = (entry: Entry) => entry.actor ?? (entry.kind === "request" ? "not authenticated" : NONE);
const searchable = (entry: Entry) =>
  [utc(entry.at_ms), actor(entry), entry.address, entry.member, entry.summary].join(" ").toLowerCase();
const cells = (entry: Entry) => [
  <Time ms={entry.at_ms} />,
  <Badge tone={(entry.status ?? 0) >= 400 || entry.firing || entry.error ? "warn" : "neutral"}>{label(entry.kind)}</Badge>,
  <div className="actor">
    <b>{actor(entry)}</b> <small>{entry.address}</small>
  </div>,
  entry.member,
  entry.summary,
];

export function Audit() {
  const [opened] = useState(Date.now);
  const [period, setPeriod] = useState("Last 24 hours");
  const [kind, setKind] = useState("All");
  const [search, setSearch] = useState("");
  const path = `audit?from_ms=${Math.max(0, opened - DAYS[period]! * DAY_MS)}`;
  // Not polled: each request reads the whole period from every member.
  const { data, at, error } = useReading<Journals>(path);
  const csv = useMutation({ mutationFn: () => downloadCsv(path, "audit-log.csv") });
  const words = search.toLowerCase().split(" ");
  const matches = (entry: Entry) =>
    (kind === "All" || label(entry.kind) === kind) && words.every((word) => searchable(entry).includes(word));
  const actions = (
    <>
      <button onClick={refresh}>Refresh</button>
      <button disabled={csv.isPending} onClick={() => csv.mutate()}>
        Download period as CSV
      </button>
    </>
  );
  return (
    <Page title="Audit log" aside={actions}>
      <div className="row fields">
        <Field label="Filter" type="search" placeholder="Actor, member or text" value={search} onChange={setSearch} />
        <Select label="Kind" options={KINDS} value={kind} onChange={setKind} />
        <Select label="Period" options={Object.keys(DAYS)} value={period} onChange={setPeriod} />
      </div>
      <ErrorNotice error={csv.error} />
      {data ? (
        <>
          <ErrorNotice error={error} />
          <MissingJournals missing={data.missing} />
          <Card title="Events" aside={at && <small>As of {utc(at)} UTC</small>}>
            <Paged key={kind + search} items={data.entries.filter(matches)} size={25}>
              {(page) => <Table columns={COLUMNS} rows={page.map(cells)} empty="No events match." />}
            </Paged>
          </Card>
        </>
      ) : (
        <Pending error={error} />
      )}
    </Page>
  );
}
