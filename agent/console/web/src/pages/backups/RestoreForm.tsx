import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { post } from "../../api/client";
import { useCluster } from "../../api/cluster";
import type { BackupStatus } from "../../api/types";
import { backupMember } from "../../model/backups";
import { DAY_MS, HOUR_MS, parseUtc, utc } from "../../model/format";
import { Action, Field, Form, Select } from "../../ui/controls";
import { ConfirmDialog } from "../../ui/dialogs";
import { ErrorNotice, Notice } from "../../ui/feedback";
import { Card } from "../../ui/layout";
import { TimeAxis } from "./TimeAxis";

const RANGES: Record<string, number> = { All: Infinity, "Last day": DAY_MS, "Last hour": HOUR_MS, "Last 5 minutes": 300_000 };

/** The archiver reports an idle server as current at once, but writes that to the repository only once a minute. */
const IDLE_LAG_MS = 70_000;
const RETRY_MS = 10_000;

function isAboutToBeArchived(status: BackupStatus | undefined, ms: number | undefined) {
  const [from, to] = status?.window.at(-1) ?? [0, 0];
  return ms !== undefined && ms >= Math.max(from, to - IDLE_LAG_MS) && ms <= to;
}

/** `run` repeats exactly the request that was previewed. */
async function planRestore(member: string | undefined, ms: number | undefined) {
  if (ms === undefined) throw new Error("Pick a time on the axis, or enter a valid UTC time as YYYY-MM-DD HH:MM:SS.");
  const to = { at: new Date(ms).toISOString().replace(".000", "") };
  const { message } = await post(member, "restore", { to, dry_run: true });
  return { member, ms, message, run: () => post(member, "restore", { to }) };
}

export function RestoreForm({ status, blocker }: { status?: BackupStatus; blocker: string | false }) {
  const cluster = useCluster();
  const [text, setText] = useState("");
  const [range, setRange] = useState("All");
  const target = parseUtc(text);
  const preview = useMutation({
    mutationFn: (ms: number | undefined) => planRestore(backupMember(cluster), ms),
    retry: (failures, error) =>
      failures < IDLE_LAG_MS / RETRY_MS && error.message.includes("[TargetOutOfRange]") && isAboutToBeArchived(status, target),
    retryDelay: RETRY_MS,
  });
  const plan = preview.data;
  return (
    <Card
      title="Point-in-time recovery"
      aside={<Select label="Range" options={Object.keys(RANGES)} value={range} onChange={setRange} />}
    >
      {status && <TimeAxis status={status} rangeMs={RANGES[range]!} value={target} onChange={(ms) => setText(utc(ms))} />}
      <Form className="row fields" onSubmit={() => preview.mutate(target)}>
        <Field label="Recovery target (UTC)" placeholder="YYYY-MM-DD HH:MM:SS" value={text} onChange={setText} />
        <Action type="submit" className="primary" needs="admin" blocker={blocker} disabled={preview.isPending}>
          {preview.isPending ? "Checking…" : "Preview restore…"}
        </Action>
      </Form>
      {preview.isPending && preview.failureCount > 0 && (
        <Notice tone="info">The database is idle, so the archive needs up to a minute to reach this time.</Notice>
      )}
      <ErrorNotice error={preview.error} />
      {plan && (
        <ConfirmDialog title="Restore" needs="admin" run={plan.run} onClose={preview.reset}>
          <pre>{plan.message}</pre>
          <Notice tone="warn">
            This takes all writes after {utc(plan.ms)} UTC out of the whole cluster. {plan.member} becomes the primary, and keeps
            the current data until you confirm the restore. Stop applications and scheduled jobs first.
          </Notice>
        </ConfirmDialog>
      )}
    </Card>
  );
}
