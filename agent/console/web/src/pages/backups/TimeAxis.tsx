import type { BackupStatus } from "../../api/types";
import { restorableSpans } from "../../model/backups";
import { DAY_MS, utc } from "../../model/format";
import { Empty } from "../../ui/feedback";

type Props = { status: BackupStatus; rangeMs: number; value?: number; onChange: (ms: number) => void };

export function TimeAxis({ status, rangeMs, value, onChange }: Props) {
  const spans = restorableSpans(status);
  if (!spans[0]) return <Empty>There is no restorable time range yet.</Empty>;
  const end = Math.max(...spans.map(({ to }) => to));
  const start = Math.max(spans[0].from - 1000, end - rangeMs);
  const x = (ms: number) => Math.max(0, (100 * (ms - start)) / (end - start));
  const bases = status.bases.filter((base) => base.at_ms >= start && base.at_ms <= end);
  const ticks = [0, 1, 2, 3, 4].map((index) => utc(start + ((end - start) * index) / 4));
  return (
    <div className="axis">
      <div className="track">
        {spans.map(
          ({ from, to }) =>
            to >= start && (
              <span key={from} className="restorable" style={{ left: `${x(from)}%`, width: `${x(to) - x(from)}%` }} />
            ),
        )}
        {bases.map(({ id, at_ms }) => (
          <i key={id} title={`${utc(at_ms)} UTC`} style={{ left: `${x(at_ms)}%` }} />
        ))}
        <input
          type="range"
          aria-label="Point in time"
          aria-valuetext={`${utc(value ?? end)} UTC`}
          min={start}
          max={end}
          step={1000}
          value={value ?? end}
          onChange={(event) => onChange(event.target.valueAsNumber)}
        />
      </div>
      <div className="row spread">
        {ticks.map((tick, index) => (
          <small key={index}>{end - start < DAY_MS ? tick.slice(11) : tick.slice(5, 16)}</small>
        ))}
      </div>
      <div className="row legend">
        <span className="restorable">Restorable</span>
        <span className="base">Base backup</span>
        <small>Times are UTC. Click or drag to pick one. Arrow keys move by one second.</small>
      </div>
    </div>
  );
}
