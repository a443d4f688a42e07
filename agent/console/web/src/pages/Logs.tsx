import { memo, useLayoutEffect, useRef, useState } from "react";
import { memberPath } from "../api/client";
import { useCluster } from "../api/cluster";
import { useReading } from "../api/queries";
import { useRole } from "../api/session";
import { count, utc } from "../model/format";
import "../styles/performance.css";
import { Field, Select } from "../ui/controls";
import { Empty, ErrorNotice, Pending } from "../ui/feedback";
import { Card, Page } from "../ui/layout";
import { useMemberChoice } from "./performance/useMemberChoice";

const SOURCES: Record<string, string> = { server: "Database server", agent: "Agent" };
const LEVELS = { all: "All", problems: "Warnings and errors" };

/** The first level in a line counts, because the message may quote another. */
function tone(line: string) {
  const [, bad, warn] =
    /\b(?:(ERROR|FATAL|PANIC)|(WARN|WARNING|Warning)|INFO|DEBUG|LOG|STATEMENT|Note|System)\b/.exec(line) ?? [];
  return bad ? "bad" : warn ? "warn" : undefined;
}

export function Logs() {
  const role = useRole();
  return (
    <Page title="Logs">
      {role === "admin" ? (
        <Viewer />
      ) : (
        <Empty>Logs need the admin role, because they can quote statements with their data.</Empty>
      )}
    </Page>
  );
}

function Viewer() {
  const [member, memberSelect] = useMemberChoice(useCluster().members);
  const [source, setSource] = useState("server");
  const [level, setLevel] = useState("all");
  const [search, setSearch] = useState("");
  const [paused, setPaused] = useState(false);
  const path = memberPath(member, `logs?source=${source}`);
  const { data, at, error } = useReading<{ lines: string[] }>(path, paused ? undefined : 2000);
  return (
    <>
      <div className="row fields">
        {memberSelect}
        <Select label="Source" options={Object.keys(SOURCES)} names={SOURCES} value={source} onChange={setSource} />
        <Select label="Level" options={Object.keys(LEVELS)} names={LEVELS} value={level} onChange={setLevel} />
        <Field label="Filter" type="search" placeholder="Text" value={search} onChange={setSearch} />
        <button onClick={() => setPaused(!paused)}>{paused ? "Resume" : "Pause"}</button>
      </div>
      {data ? <ErrorNotice error={error} /> : <Pending error={error} />}
      {data && at && (
        <Card
          title={`${SOURCES[source]} log`}
          aside={
            <small>
              Last {count(data.lines.length, "line")}, as of {utc(at)} UTC
            </small>
          }
        >
          <Lines key={path} lines={data.lines} level={level} search={search.toLowerCase()} />
        </Card>
      )}
    </>
  );
}

/** Follows the end, unless the reader has scrolled up. */
const Lines = memo(function Lines({ lines, level, search }: { lines: string[]; level: string; search: string }) {
  const box = useRef<HTMLDivElement>(null);
  const follows = useRef(true);
  useLayoutEffect(() => {
    if (follows.current) box.current?.scrollTo(0, box.current.scrollHeight);
  });
  const shown = lines.filter((line) => (level === "all" || tone(line)) && line.toLowerCase().includes(search));
  if (!shown.length) return <Empty>{lines.length ? "No lines match." : "The log is empty."}</Empty>;
  return (
    <div
      ref={box}
      className="log"
      role="log"
      aria-label="Lines"
      aria-live="off"
      tabIndex={0}
      onScroll={({ currentTarget: log }) => (follows.current = log.scrollHeight - log.scrollTop - log.clientHeight < 8)}
    >
      {shown.map((line, index) => (
        <code key={index} className={tone(line)}>
          {line}
        </code>
      ))}
    </div>
  );
});
