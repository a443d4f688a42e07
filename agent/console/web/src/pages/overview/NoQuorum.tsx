import { use } from "react";
import { useCluster } from "../../api/cluster";
import { DatabaseContext } from "../../api/databases";
import { nameOf } from "../../model/cluster";
import { label, NONE } from "../../model/format";
import { memberState } from "../../model/health";
import { Badge } from "../../ui/feedback";
import { Card } from "../../ui/layout";
import { Table } from "../../ui/Table";

export function NoQuorum() {
  const { members } = useCluster();
  const database = use(DatabaseContext);
  const kubectl = database && `kubectl -n ${database.namespace}`;
  const regentctl = kubectl ? `${kubectl} exec SURVIVOR -c regent-agent -- /regentctl` : "regentctl --address SURVIVOR:PORT";
  const missing = members.filter((member) => member.unreachable).map(({ name }) => name);
  const rows = members.map((member) => {
    const { name, own, position } = member;
    const [tone, state] = memberState(member);
    const known = own
      ? [own.epoch, nameOf(own, own.primary), <code>{position ?? NONE}</code>, own.status]
      : [NONE, NONE, NONE, NONE];
    return [name, <Badge tone={tone === "bad" ? tone : "warn"}>{label(state)}</Badge>, ...known];
  });
  return (
    <>
      <Card title="Safe next step">
        <p>
          <strong>
            {missing.length
              ? `${kubectl ? "Repair the pods" : "Start"} ${missing.join(" and ")}, or repair the network.`
              : "Repair the network between the members."}
          </strong>{" "}
          The cluster recovers automatically once a majority is connected.
        </p>
        {database && <pre>{`${kubectl} describe pods -l regent.dev/cluster=${database.name}`}</pre>}
        <details>
          <summary>If the members and their volumes are permanently lost</summary>
          <ol>
            <li>Make sure that they never start again. They could form their own quorum and promote a second primary.</li>
            <li>Keep the survivor with the most advanced position, and stop the others permanently.</li>
            <li>
              Run <code>{regentctl} recover SURVIVOR --dry-run</code>.
            </li>
            <li>Continue with “Recover from quorum loss” in the manual’s Disaster recovery page. Writes may be lost.</li>
          </ol>
        </details>
      </Card>
      <Card title="What each member knows">
        <Table columns={["Member", "State", "Epoch", "Last primary", "Position", "Status"]} rows={rows} />
      </Card>
    </>
  );
}
