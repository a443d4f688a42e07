import { useState } from "react";
import { post } from "../../api/client";
import { useCluster } from "../../api/cluster";
import { clusterPrefix } from "../../api/mode";
import type { RestoreStatus } from "../../api/types";
import { utc } from "../../model/format";
import { Action } from "../../ui/controls";
import { ConfirmDialog } from "../../ui/dialogs";
import { Notice } from "../../ui/feedback";
import { Card } from "../../ui/layout";

type Restore = RestoreStatus & { member: string };
type Step = { to: "undo" | "done"; members: string[] };

const STEPS = {
  undo: {
    title: "Undo restore",
    warning:
      "This cancels a running restore. After a finished one, it puts the pre-restore data back and discards all writes made since.",
  },
  done: {
    title: "Delete replaced data",
    warning: "This keeps the live data and deletes the data that they replaced. Afterwards, undo is no longer possible.",
  },
};

async function run({ to, members }: Step) {
  const prefix = clusterPrefix();
  for (const member of members) await post(member, "restore", { to }, prefix);
}

export function RestoreProgress({ restore, keepers }: { restore?: Restore; keepers: string[] }) {
  const { view } = useCluster();
  const [step, setStep] = useState<Step>();
  const running = restore?.over === false;
  const undoBy = running
    ? restore.member
    : view.members.find(({ id, name }) => id === view.kept_by && keepers.includes(name))?.name;
  if (!restore && !keepers.length && !step) return null;
  return (
    <Card title={restore?.upgrade ? "Major upgrade" : "Last restore"}>
      {restore && <Outcome {...restore} />}
      {/* Rolling back an upgrade also needs the old binaries, which the console cannot provide. */}
      {!restore?.upgrade && (running || keepers.length > 0) && (
        <div className="row">
          {undoBy && (
            <Action needs="admin" onClick={() => setStep({ to: "undo", members: [undoBy] })}>
              {running ? "Cancel restore…" : "Undo…"}
            </Action>
          )}
          {!running && (
            <>
              <Action needs="admin" onClick={() => setStep({ to: "done", members: keepers })}>
                Confirm…
              </Action>
              <p className="muted">Check your data. The replaced data stay on {keepers.join(", ")} until you confirm.</p>
            </>
          )}
        </div>
      )}
      {step && (
        <ConfirmDialog title={STEPS[step.to].title} needs="admin" run={() => run(step)} onClose={() => setStep(undefined)}>
          <Notice tone="warn">{STEPS[step.to].warning}</Notice>
        </ConfirmDialog>
      )}
    </Card>
  );
}

function Outcome({ member, wish, doing, over, error, ended_ms, said }: Restore) {
  const ended = `on ${member}${ended_ms ? ` at ${utc(ended_ms)} UTC` : ""}`;
  if (error) return <Notice tone="bad">{`Not completed ${ended}: ${error}`}</Notice>;
  if (over) return <Notice tone="good">{`Completed ${ended}: ${wish}`}</Notice>;
  return (
    <>
      <Notice tone="info">{`Running on ${member}: ${doing}`}</Notice>
      <progress aria-label="Restore progress" />
      {said && <pre>{said}</pre>}
    </>
  );
}
