import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { navigate } from "wouter/use-hash-location";
import { planChange, planDeletion, useDatabase } from "../../api/databases";
import { useRole } from "../../api/session";
import type { Spec } from "../../api/types";
import { deletionEffects, differences, fullName } from "../../model/databases";
import { Action, Checkbox, Form } from "../../ui/controls";
import { ChangeDialog } from "../../ui/dialogs";
import { ErrorNotice } from "../../ui/feedback";
import { Card, Page } from "../../ui/layout";
import { Clone } from "./Create";
import { OptionFields, SizeFields } from "./fields";
import { Effects, Preview } from "./Preview";
import { Conditions } from "./Status";

export function Settings() {
  const database = useDatabase();
  const [cloning, setCloning] = useState(false);
  const deletion = useMutation({ mutationFn: () => planDeletion(database) });
  // A clone refers to the same Secrets, and admission requires the right to read them.
  const cloner = database.backup?.secret || database.backup?.keySecret ? "admin" : "operate";
  const actions = (
    <>
      <Action needs={cloner} blocker={!database.status?.backup && "Needs backups"} onClick={() => setCloning(true)}>
        Clone…
      </Action>
      <Action
        needs="operate"
        className="danger"
        blocker={database.protected && "Deletion protection is on"}
        onClick={() => deletion.mutate()}
      >
        Delete…
      </Action>
    </>
  );
  return (
    <Page title="Settings" aside={actions}>
      <ErrorNotice error={deletion.error} />
      <Resize />
      <Conditions />
      {cloning && <Clone onClose={() => setCloning(false)} />}
      {deletion.data && (
        <ChangeDialog
          title="Delete"
          needs="operate"
          name={database.name}
          run={deletion.data.run}
          onDone={() => navigate("/")}
          onClose={deletion.reset}
        >
          <Effects name={fullName(database)} effects={deletionEffects(database)} />
        </ChangeDialog>
      )}
    </Page>
  );
}

function Resize() {
  const database = useDatabase();
  const role = useRole();
  // Only edited fields are sent, so that a colleague's change to another field stays.
  const [edits, setEdits] = useState<Partial<Spec>>({});
  const preview = useMutation({ mutationFn: () => planChange(database, () => edits) });
  const spec = { ...database, ...edits };
  const edit = (fields: Partial<Spec>) => setEdits({ ...edits, ...fields });
  return (
    <Card title="Size and options" aside={<small>CPU, memory and storage are per member</small>}>
      <Form onSubmit={preview.mutate}>
        <fieldset className="stack" disabled={role === "view"}>
          <SizeFields spec={spec} onChange={edit} />
          <Checkbox label="Running" checked={spec.running} onChange={(running) => edit({ running })} />
          <OptionFields spec={spec} onChange={edit} />
        </fieldset>
        <ErrorNotice error={preview.error} />
        <Action type="submit" needs="operate" className="primary" disabled={differences(database, spec).length === 0}>
          {preview.isPending ? "Checking…" : "Preview changes…"}
        </Action>
      </Form>
      {preview.data && <Preview title="Apply changes" plan={preview.data} onDone={() => setEdits({})} onClose={preview.reset} />}
    </Card>
  );
}
