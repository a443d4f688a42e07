import { useMutation } from "@tanstack/react-query";
import { post } from "../api/client";
import { useCluster } from "../api/cluster";
import { mode } from "../api/mode";
import { refresh, useMemberReadings, type MemberReading } from "../api/queries";
import type { Delivery } from "../api/types";
import { NONE } from "../model/format";
import { Action } from "../ui/controls";
import { Badge, withCode } from "../ui/feedback";
import { Card, Page, Time } from "../ui/layout";
import { Table } from "../ui/Table";

type Deliveries = MemberReading<Delivery[]>;

const COLUMNS = ["Member", "Target", "Status", "Last delivery (UTC)", "Detail"];

function sendTest(name: string): Promise<Deliveries> {
  return post<Delivery[]>(name, "notifications/test").then(
    (data) => ({ name, data }),
    (error: Error) => ({ name, error }),
  );
}

function rows({ name, data, error }: Deliveries) {
  const advice = mode.kubernetes ? "Set `spec.notifications` of the Database." : "Add one with `regentctl config set`.";
  if (error) return [[name, NONE, <Badge tone="warn">Unknown</Badge>, NONE, withCode(error.message)]];
  if (data?.length === 0) return [[name, NONE, <Badge tone="warn">No target</Badge>, NONE, withCode(advice)]];
  return (data ?? []).map(({ target, delivered_ms, error }) => [
    name,
    target,
    error ? (
      <Badge tone="bad">Failing</Badge>
    ) : (
      <Badge tone={delivered_ms ? "good" : "neutral"}>{delivered_ms ? "Delivered" : "Nothing sent yet"}</Badge>
    ),
    delivered_ms ? <Time ms={delivered_ms} /> : NONE,
    error || NONE,
  ]);
}

export function Notifications() {
  const { agents, reachable } = useCluster();
  const readings = useMemberReadings<Delivery[]>(reachable, "notifications", 2000);
  const all = agents.map(
    ({ name }) => readings.find((each) => each.name === name) ?? { name, error: new Error("The member does not answer.") },
  );
  const test = useMutation({ mutationFn: () => Promise.all(agents.map(({ name }) => sendTest(name))), onSettled: refresh });
  const blocker = !readings.some(({ data }) => data?.length) && "Needs a target";
  const action = (
    <Action needs="operate" className="primary" blocker={blocker} disabled={test.isPending} onClick={() => test.mutate()}>
      {test.isPending ? "Sending…" : "Send test message"}
    </Action>
  );
  return (
    <Page title="Notifications" aside={action}>
      <p className="muted">The member that observes an event sends its notification, so every member must reach every target.</p>
      {test.data && (
        <Card title="Test result">
          <Table columns={COLUMNS} rows={test.data.flatMap(rows)} />
        </Card>
      )}
      <Card title="Delivery status">
        <Table columns={COLUMNS} rows={all.flatMap(rows)} empty="Loading…" />
      </Card>
    </Page>
  );
}
