import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { post } from "../../api/client";
import { Action, Field } from "../../ui/controls";
import { ChangeDialog } from "../../ui/dialogs";
import { ErrorNotice, Notice } from "../../ui/feedback";
import { describe, type Change } from "./model";

type Preview = { changes: Change[]; needs_restart?: string[] };

/** `member` must have a database, because the value may be a secret. */
export function SetParameter({ member, onClose }: { member?: string; onClose: () => void }) {
  const [name, setName] = useState("");
  const [value, setValue] = useState("");
  const key = `parameters.${name.trim()}`;
  const body = value ? { set: { [key]: value } } : { unset: [key] };
  const check = useMutation({
    mutationFn: (change: object) => post<Preview>(member, "configuration", { ...change, dry_run: true }),
  });
  const result = JSON.stringify(check.variables) === JSON.stringify(body) ? check : undefined;
  return (
    <ChangeDialog title="Set parameter" needs="admin" run={() => post(member, "configuration", body)} onClose={onClose}>
      <p>Every server validates the value first. An empty value removes the parameter from the cluster configuration.</p>
      <div className="row fields">
        <Field label="Name" value={name} onChange={setName} required />
        <Field label="Value" value={value} onChange={setValue} />
        <Action needs="admin" disabled={!name || check.isPending} onClick={() => check.mutate(body)}>
          Dry run
        </Action>
      </div>
      {result?.data && (
        <Notice tone="good">
          Dry run passed: {result.data.changes.map(describe).join(", ") || "nothing would change"}
          {result.data.needs_restart?.length ? ". It takes effect only at a restart." : ""}
        </Notice>
      )}
      <ErrorNotice error={result?.error} />
    </ChangeDialog>
  );
}
