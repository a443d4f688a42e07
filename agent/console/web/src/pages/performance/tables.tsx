import { useState, type ComponentProps } from "react";
import { bytes, duration, NONE, utc } from "../../model/format";
import { Badge, Empty, Notice } from "../../ui/feedback";
import { Card, Time } from "../../ui/layout";
import { Table } from "../../ui/Table";
import { figure, stack, total, WAITS, type Load, type Report, type Session } from "./model";

const FIRST_ROWS = 8;
const FIRST_CHARACTERS = 160;

export function TopStatements({ history: { top_statements: all, mean } }: Report) {
  const rows = all.map(({ statement, database, sessions }) => [
    <LoadBar load={sessions} most={total(all[0]!.sessions)} />,
    figure(total(sessions)),
    `${Math.round((100 * total(sessions)) / total(mean.sessions))}%`,
    database || NONE,
    <Sql key={statement} text={statement} />,
  ]);
  return (
    <Card title="Top statements" aside={<small>By average active sessions, without literals</small>}>
      <Rows
        columns={["Load by wait", "Sessions", "Share", "Database", "Statement"]}
        rows={rows}
        empty="No statement was sampled in this period."
      />
    </Card>
  );
}

export function SlowStatements({ history }: Report) {
  const rows = history.slow_statements.map((slow) => [
    <b>≥&nbsp;{duration(slow.elapsed_ms)}</b>,
    <Time ms={slow.at_ms} />,
    <Client {...slow} />,
  ]);
  return (
    <Card title="Slow statements" aside={<small>Seen running for 1 s or longer</small>}>
      <Rows
        columns={["Duration", "Last seen (UTC)", "Statement"]}
        rows={rows}
        empty="No slow statement was seen in this period."
      />
    </Card>
  );
}

export function Locks({ locks, error }: Report) {
  const rows = locks.map(({ waiting, blockers }) => [
    <Badge tone="bad">{duration(waiting.elapsed_ms)}</Badge>,
    <Client {...waiting} />,
    blockers.length ? (
      blockers.map((each, index) => <Client key={index} {...each} />)
    ) : (
      <small>The server does not name the holder.</small>
    ),
  ]);
  const empty = error ? "Unknown while sampling fails." : "No session is blocked.";
  return (
    <Card title="Blocking locks" aside={<small>Now</small>}>
      <Rows columns={["Duration", "Waiting", "Blocked by"]} rows={rows} empty={empty} />
    </Card>
  );
}

export function UnusedIndexes({ unused_indexes: found, indexes_at_ms, error }: Report) {
  const rows = (found?.indexes ?? []).map((index) => [
    index.bytes === null ? NONE : bytes(index.bytes),
    index.database,
    <code>{index.table}</code>,
    <code>{index.name}</code>,
  ]);
  return (
    <Card title="Unused indexes" aside={found && <small>As of {utc(indexes_at_ms)} UTC</small>}>
      {!found && <Empty>{error ? "Unknown while sampling fails." : "Searching…"}</Empty>}
      {found?.incomplete && <Notice tone="neutral">{found.incomplete}</Notice>}
      {found && (rows.length > 0 || !found.incomplete) && (
        <Rows columns={["Size", "Database", "Table", "Index"]} rows={rows} empty="No unused index was found." />
      )}
      {rows.length > 0 && (
        <small>
          Not read on this member since its statistics began, which may be its last restart. Another member, a rare job or a
          foreign key may still need them.
        </small>
      )}
    </Card>
  );
}

function Rows({ rows, ...table }: ComponentProps<typeof Table>) {
  const [all, setAll] = useState(false);
  return (
    <>
      <Table {...table} rows={all ? rows : rows.slice(0, FIRST_ROWS)} />
      {rows.length > FIRST_ROWS && (
        <div className="row end">
          <button onClick={() => setAll(!all)}>{all ? "Show fewer" : `Show all ${rows.length}`}</button>
        </div>
      )}
    </>
  );
}

function Client({ id, user, database, state, statement }: Session) {
  return (
    <div className="session">
      <Sql text={statement} />
      <small>{[`Session ${id}`, database ? `${user} on ${database}` : user, state].filter(Boolean).join(" · ")}</small>
    </div>
  );
}

function Sql({ text }: { text: string }) {
  if (!text) return <i>No statement text</i>;
  if (text.length <= FIRST_CHARACTERS) return <code>{text}</code>;
  return (
    <details>
      <summary>
        <code>{text.slice(0, FIRST_CHARACTERS)}…</code>
      </summary>
      <pre>{text}</pre>
    </details>
  );
}

function LoadBar({ load, most }: { load: Load; most: number }) {
  const parts = stack(load).filter(({ value }) => value > 0);
  const text = parts.map(({ wait, value }) => `${WAITS[wait]} ${figure(value)}`).join(", ");
  return (
    <div className="meter load" role="img" title={text}>
      {parts.map(({ wait, value }) => (
        <span key={wait} className={`wait-${wait}`} style={{ width: `${(100 * value) / most}%` }} />
      ))}
    </div>
  );
}
