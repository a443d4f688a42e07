import { useState } from "react";
import { memberPath, post } from "../../api/client";
import { useCluster } from "../../api/cluster";
import { useReading } from "../../api/queries";
import { label, NONE } from "../../model/format";
import { Action } from "../../ui/controls";
import { ChangeDialog } from "../../ui/dialogs";
import { withCode } from "../../ui/feedback";
import { Card, Time } from "../../ui/layout";
import { Table } from "../../ui/Table";

type Operation = {
  id: number;
  kind: string;
  subject: string;
  actor: string;
  member: string | null;
  status: string;
  step: string;
  cancellable: boolean;
  started_ms: number;
};

const KINDS: Record<string, string> = { restart: "Rolling restart", enable_cdc: "Restart for CDC", ca_rotation: "CA rotation" };
const title = ({ kind, subject }: Operation) => `${KINDS[kind] ?? label(kind)} ${subject}`.trim();

/** The running operations. Older agents have none to show. */
export function Operations() {
  const { source } = useCluster();
  const { data, error } = useReading<{ operations: Operation[] }>(memberPath(source, "operations"), 1000);
  const [cancelling, setCancelling] = useState<Operation>();
  const running = data?.operations.filter(({ status }) => status === "running") ?? [];
  const row = (operation: Operation) => [
    title(operation),
    operation.member ?? NONE,
    operation.actor,
    <Time key="started" ms={operation.started_ms} />,
    withCode(operation.step),
    operation.cancellable && (
      <Action key="cancel" needs="admin" onClick={() => setCancelling(operation)}>
        Cancel…
      </Action>
    ),
  ];
  return (
    <>
      {running.length > 0 && (
        <Card title={error ? "Operations (last known)" : "Operations"}>
          <Table
            columns={["Operation", "Member", "Asked by", "Started", "Step", "Action"]}
            rows={running.map(row)}
            keys={running.map(({ id }) => `${id}`)}
          />
        </Card>
      )}
      {cancelling && (
        <ChangeDialog
          title="Cancel operation"
          needs="admin"
          run={() => post(source, "operations", { cancel: cancelling.id })}
          onClose={() => setCancelling(undefined)}
        >
          <p>{title(cancelling)} ends for good, even if its member is down now.</p>
        </ChangeDialog>
      )}
    </>
  );
}
