import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { post } from "../../api/client";
import { useCluster } from "../../api/cluster";
import { Action, Select } from "../../ui/controls";
import { ConfirmDialog } from "../../ui/dialogs";
import { ErrorNotice, Notice } from "../../ui/feedback";

const BEST = "Best candidate";

export function Switchover({ onClose }: { onClose: () => void }) {
  const { members, primary, source } = useCluster();
  // With `leader`, the agent refuses if the primary has changed since the dialog opened.
  const [leader] = useState(primary?.name);
  const [targets] = useState(members.filter(({ role, standing }) => role === "replica" && !standing).map(({ name }) => name));
  const [target, setTarget] = useState(BEST);
  const send = (to: string, dry_run?: true) => post(source, "switchover", { leader, to: to === BEST ? undefined : to, dry_run });
  const check = useMutation({ mutationFn: (to: string) => send(to, true) });
  const result = check.variables === target ? check : undefined;
  return (
    <ConfirmDialog title="Switch over" needs="operate" run={() => send(target)} onClose={onClose}>
      <p>A replica replaces {leader} as the primary. Client sessions are closed. No acknowledged write is lost.</p>
      <div className="row fields">
        <Select label="New primary" options={[BEST, ...targets]} value={target} onChange={setTarget} />
        <Action needs="operate" disabled={check.isPending} onClick={() => check.mutate(target)}>
          Dry run
        </Action>
      </div>
      {result?.data && <Notice tone="good">Dry run passed: {result.data.message}</Notice>}
      <ErrorNotice error={result?.error} />
    </ConfirmDialog>
  );
}
