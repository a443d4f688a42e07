import { use } from "react";
import { useCluster } from "../../api/cluster";
import { DatabaseContext } from "../../api/databases";
import type { ClusterView, VolumeView } from "../../api/types";
import { hasAllData, type Member } from "../../model/cluster";
import { bytes, duration, label, logAmount, NONE } from "../../model/format";
import { memberState } from "../../model/health";
import { Badge, Empty } from "../../ui/feedback";
import { Card } from "../../ui/layout";

export function Topology() {
  const { view, members, primary } = useCluster();
  const others = members.filter((member) => member !== primary);
  const streams = (member: Member) =>
    member.role === "replica" &&
    hasAllData(member) &&
    !member.unreachable &&
    primary?.server === "running" &&
    !primary.unreachable;
  const curve = (y: number) => `M0 .5 C.25 .5 .1 ${y} .35 ${y} H1`;
  return (
    <Card title="Topology">
      <div className="topology">
        {primary ? <MemberCard member={primary} /> : <Empty>No primary</Empty>}
        <div className="replicas">
          <svg viewBox="0 0 1 1" preserveAspectRatio="none" aria-hidden>
            {others.map((member, index) => (
              <path key={member.id} className={streams(member) ? "streaming" : ""} d={curve((index + 0.5) / others.length)} />
            ))}
          </svg>
          {others.map((member) => (
            <div key={member.id} className="branch">
              <p className="edge">
                {streams(member) ? (
                  <Lag view={view} member={member} />
                ) : (
                  <small>{member.role === "witness" ? "Votes only" : "No replication seen"}</small>
                )}
              </p>
              <MemberCard member={member} />
            </div>
          ))}
        </div>
      </div>
    </Card>
  );
}

function Lag({ view, member }: { view: ClusterView; member: Member }) {
  return (
    <>
      {member.in_sync_set && view.sync.mode === "sync" ? "Sync" : "Async"} · lag {duration(member.lag_ms)}
      {member.lag !== null && <small>{logAmount(view.engine, member.lag)} behind</small>}
    </>
  );
}

function MemberCard({ member }: { member: Member }) {
  const [tone, state] = memberState(member);
  const place = use(DatabaseContext)?.status?.placement?.find(({ pod }) => pod === member.name);
  return (
    <article className={`member ${tone}`} aria-label={member.name}>
      <div className="row spread">
        <h3>{member.name}</h3>
        <Badge tone={tone}>{label(state)}</Badge>
      </div>
      <small title={member.version}>
        {[member.database_address, member.version?.split(/[- ]/)[0]].filter(Boolean).join(" · ")}
      </small>
      {place && <small>{[`Node ${place.node}`, place.zone].filter(Boolean).join(" · ")}</small>}
      <small className="one-line" title={member.position ?? undefined}>
        {member.unreachable ? "Last position" : "Position"} <code>{member.position ?? NONE}</code>
      </small>
      {member.volume && <Volume {...member.volume} />}
    </article>
  );
}

function Volume({ size_bytes, free_bytes }: VolumeView) {
  const used = Math.round(100 * (1 - free_bytes / size_bytes));
  return (
    <>
      <small>
        Volume {used}% used · {bytes(free_bytes)} free
      </small>
      <div className={`meter ${used >= 90 ? "bad" : "info"}`}>
        <span style={{ width: `${used}%` }} />
      </div>
    </>
  );
}
