import { useCluster } from "../api/cluster";
import type { ClusterView, HistoryEntry } from "../api/types";
import { duration, logAmount, utc } from "../model/format";
import { describe, entryKey, OUTCOMES, PHASES, totalMs } from "../model/history";
import { Badge, Empty, Notice } from "../ui/feedback";
import { Page } from "../ui/layout";
import { Paged } from "../ui/Table";

export function Timeline() {
  const { view } = useCluster();
  return (
    <Page title="Timeline">
      <p className="muted">
        Each change of primary, with its phases. The SLA report has the full downtime, including time without quorum.
      </p>
      {view.history.length === 0 && <Empty>No member has been promoted yet.</Empty>}
      <Paged items={view.history} size={10}>
        {(page) =>
          page.map((entry) => (
            <Promotion key={entryKey(entry)} view={view} entry={entry} scaleMs={Math.max(...page.map(totalMs))} />
          ))
        }
      </Paged>
    </Page>
  );
}

type Props = { view: ClusterView; entry: HistoryEntry; prefix?: string; scaleMs?: number };

export function Promotion({ view, entry, prefix = "", scaleMs = totalMs(entry) }: Props) {
  const [tone, outcome] = OUTCOMES[entry.outcome];
  return (
    <article className="card">
      <div className="row spread">
        <div className="row">
          <h2>{prefix + describe(view, entry)}</h2>
          <Badge tone={tone}>{outcome}</Badge>
        </div>
        <small>
          {utc(entry.at_ms)} UTC · epoch {entry.epoch}
        </small>
      </div>
      {entry.why && <p className="muted">{entry.why}</p>}
      {entry.lost > 0 && <Notice tone="bad">Estimated data loss: {logAmount(view.engine, entry.lost)}</Notice>}
      {totalMs(entry) > 0 && <Phases entry={entry} scaleMs={scaleMs} />}
    </article>
  );
}

function Phases({ entry, scaleMs }: { entry: HistoryEntry; scaleMs: number }) {
  const phases = Object.entries(PHASES).filter(([name]) => name in entry.phases_ms);
  return (
    <>
      <div className="phases" style={{ width: `max(20px, ${(100 * totalMs(entry)) / scaleMs}%)` }}>
        {phases.map(([name]) => (
          <span key={name} className={name} title={name} style={{ flexGrow: entry.phases_ms[name] }} />
        ))}
      </div>
      <div className="row legend">
        <b>Total {duration(totalMs(entry))}</b>
        {phases.map(([name, end]) => (
          <span key={name} className={name} title={`Ends when ${end}`}>
            {name} {duration(entry.phases_ms[name])}
          </span>
        ))}
      </div>
    </>
  );
}
