// What the Database controller reports. It is available while no member answers.
import { hasStatus } from "../../api/client";
import { databasePath, useDatabase } from "../../api/databases";
import { useReading } from "../../api/queries";
import type { Database } from "../../api/types";
import { reasonOf, stateOf, STATES } from "../../model/databases";
import { NONE } from "../../model/format";
import { Badge, Empty, Notice, Pending, withCode } from "../../ui/feedback";
import { Card, Page, Time } from "../../ui/layout";
import { Paged, Table } from "../../ui/Table";

export const StateBadge = ({ database }: { database: Database }) => (
  <Badge tone={STATES[stateOf(database)]}>{stateOf(database)}</Badge>
);

export function StatusMessage() {
  const database = useDatabase();
  const reason = reasonOf(database);
  // The overview shows these from live data, which the controller's status may lag behind.
  const live = database.status?.conditions.filter((each) => ["NoPrimary", "MemberMissing", "Starting"].includes(each.reason));
  if (!reason || live?.some(({ message }) => message === reason)) return null;
  return <Notice tone={STATES[stateOf(database)]}>{withCode(`The Database controller reports: ${reason}`)}</Notice>;
}

export function Conditions() {
  const { status, running } = useDatabase();
  // These only summarize the others, for GitOps tools.
  const shown = status?.conditions.filter(({ type }) => !["Ready", "Reconciling", "Stalled"].includes(type));
  const rows = shown?.map(({ type, status, message, lastTransitionTime }) => [
    <b>{type}</b>,
    status === "True" ? <Badge tone="good">Yes</Badge> : <Badge tone={running ? "warn" : "neutral"}>No</Badge>,
    <Time ms={Date.parse(lastTransitionTime)} />,
    withCode(message || NONE),
  ]);
  return (
    <Card title="Conditions">
      <Table columns={["Condition", "Met", "Since (UTC)", "Detail"]} rows={rows ?? []} empty="None reported yet." />
    </Card>
  );
}

/** Takes the place of a page that needs the members. */
export function Offline({ title, error }: { title: string; error?: Error }) {
  const database = useDatabase();
  const state = stateOf(database);
  const expected = state === "Starting" || state === "Stopped";
  if (!error && !expected) return <Pending />;
  return (
    <Page title={title}>
      <div className={`notice row ${expected ? STATES[state] : "bad"}`}>
        <h2>{expected || state === "Unavailable" ? state : "No member answers"}</h2>
        <p>
          {state === "Stopped"
            ? "The data are retained. To start it, turn on Running in Settings."
            : withCode(reasonOf(database))}
        </p>
      </div>
      {title === "Backups" ? <BackupCatalog /> : <Conditions />}
      {!expected && !hasStatus(error, 409) && (
        <Card title="Members">
          <pre>{error?.message}</pre>
        </Card>
      )}
      <Empty>The rest of this page appears once a member answers.</Empty>
    </Page>
  );
}

type Backup = { name: string; status: { at?: string; state?: string } | null };

export function BackupCatalog() {
  const { data, error } = useReading<{ items: Backup[] }>(`${databasePath(useDatabase())}/backups`, 10_000);
  if (!data) return <Pending error={error} />;
  const backups = data.items.flatMap(({ name, status }) =>
    status?.at ? { name, ms: Date.parse(status.at), state: status.state } : [],
  );
  const cells = ({ name, ms, state }: (typeof backups)[number]) => [<Time ms={ms} />, <code>{name}</code>, state];
  return (
    <Card title="Last known backups" aside={<small>From the Backup objects</small>}>
      <Paged items={backups.sort((a, b) => a.ms - b.ms)} size={10}>
        {(page) => <Table columns={["Time (UTC)", "Name", "Status"]} rows={page.map(cells)} empty="None recorded." />}
      </Paged>
    </Card>
  );
}
