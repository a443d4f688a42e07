import { hasStatus } from "../../api/client";
import { useCluster } from "../../api/cluster";
import { useMemberReadings } from "../../api/queries";
import { EXTERNAL } from "../../model/cluster";
import { bytes, count, NONE } from "../../model/format";
import "../../styles/performance.css";
import { Card } from "../../ui/layout";
import { Table } from "../../ui/Table";

type Amount = { used: number | null; limit: number | null; host: number };
type Usage = { cpu_cores: Amount; memory_bytes: Amount };

const cores = (n: number) => count(Number(n.toFixed(2)), "core");

export function Resources() {
  const { members, reachable } = useCluster();
  const names = members.filter(({ id, role }) => id !== EXTERNAL && role !== "witness").map(({ name }) => name);
  const readings = useMemberReadings<Usage>(
    names.filter((name) => reachable.includes(name)),
    "resources",
    5000,
  );
  const rows = names.map((name) => {
    const reading = readings.find((each) => each.name === name);
    const problem = !reading ? "No reply" : hasStatus(reading.error, 404) ? "Needs a newer agent" : reading.error?.message;
    const usage = problem ? undefined : reading?.data;
    return [
      <b>{name}</b>,
      usage ? <Gauge {...usage.cpu_cores} format={cores} /> : <small>{problem ?? "Measuring…"}</small>,
      usage ? <Gauge {...usage.memory_bytes} format={bytes} /> : NONE,
    ];
  });
  return (
    <Card title="Resources" aside={<small>Used by each database server</small>}>
      <div className="resources">
        <Table columns={["Member", "CPU", "Memory"]} rows={rows} keys={names} />
      </div>
    </Card>
  );
}

function Gauge({ used, limit, host, format }: Amount & { format: (n: number) => string }) {
  if (used === null) return NONE;
  const most = Math.min(limit ?? host, host);
  return (
    <>
      <div className="row spread">
        {format(used)}
        <small>
          {most === limit ? "Limit" : "Host"}: {format(most)}
        </small>
      </div>
      <div className={`meter ${used > 0.9 * most ? "warn" : "info"}`}>
        <span style={{ width: `${(100 * used) / most}%` }} />
      </div>
    </>
  );
}
