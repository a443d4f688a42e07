import { useMutation } from "@tanstack/react-query";
import { useId, useState, type ReactNode } from "react";
import { navigate } from "wouter/use-hash-location";
import { databasePath, DATABASES, planCreation, useDatabase } from "../../api/databases";
import { RoleContext } from "../../api/session";
import type { Engine, Spec } from "../../api/types";
import { pageOf } from "../../model/databases";
import { ENGINES, parseUtc, utc } from "../../model/format";
import { Field, Form, Select } from "../../ui/controls";
import { Dialog } from "../../ui/dialogs";
import { ErrorNotice } from "../../ui/feedback";
import { NAME, NAMESPACE, OptionFields, SizeFields } from "./fields";
import { Preview } from "./Preview";

const DEFAULTS: Spec = {
  engine: "postgres",
  members: 3,
  cpu: "1",
  memory: "2Gi",
  storage: "10Gi",
  running: true,
  protected: true,
};

export function Create(props: Pick<Props, "namespaces" | "onClose">) {
  const [spec, setSpec] = useState(DEFAULTS);
  const [storageClass, setStorageClass] = useState("");
  const [store, setStore] = useState("");
  const [secret, setSecret] = useState("");
  const edit = (fields: Partial<Spec>) => setSpec({ ...spec, ...fields });
  const backup = store || secret ? { store, secret: secret || undefined } : undefined;
  const body = () => ({ ...spec, version: spec.version || undefined, storageClass: storageClass || undefined, backup });
  return (
    <NewDatabase {...props} title="New database" action="Create" path={DATABASES} body={body}>
      <div className="columns">
        <Select
          label="Engine"
          options={Object.keys(ENGINES)}
          names={ENGINES}
          value={spec.engine}
          onChange={(engine) => edit({ engine: engine as Engine })}
        />
        <Field label="Version" placeholder="Newest tested" value={spec.version ?? ""} onChange={(version) => edit({ version })} />
        <Field label="StorageClass" placeholder="Default" value={storageClass} onChange={setStorageClass} />
      </div>
      <SizeFields spec={spec} onChange={edit} />
      <div className="columns">
        <Field
          label="Backup repository"
          placeholder="Default, or s3://bucket/path"
          pattern="none|(s3|gs|az)://.+"
          title="s3://bucket/path, gs://bucket/path, az://container/path or none"
          value={store}
          onChange={setStore}
        />
        <Field label="Secret with its credentials" placeholder="Optional" value={secret} onChange={setSecret} />
      </div>
      <OptionFields spec={spec} onChange={edit} />
    </NewDatabase>
  );
}

export function Clone({ onClose }: Pick<Props, "onClose">) {
  const source = useDatabase();
  const [edits, setEdits] = useState<Partial<Spec>>({});
  const [time, setTime] = useState("");
  const recovery = source.status?.recovery;
  function body() {
    if (!time) return edits;
    const ms = parseUtc(time);
    if (ms === undefined) throw new Error("Enter a valid UTC time as YYYY-MM-DD HH:MM:SS, or leave it empty.");
    // The dry run does not look into the repository.
    if (!recovery) throw new Error("The database has not reported its restorable times yet. Try again in a minute.");
    if (ms > Date.now() || ms < Date.parse(recovery.earliest)) throw new Error("No backup covers this time.");
    return { ...edits, at: new Date(ms).toISOString() };
  }
  return (
    <NewDatabase
      title={`Copy of ${source.name}`}
      action="Clone"
      path={`${databasePath(source)}/restore`}
      namespaces={[source.namespace]}
      body={body}
      onClose={onClose}
    >
      <Field label="Recovery target (UTC)" placeholder="Latest, or YYYY-MM-DD HH:MM:SS" value={time} onChange={setTime} />
      {recovery && (
        <small>
          Restorable from {utc(Date.parse(recovery.earliest))} to {utc(Date.parse(recovery.latest))} UTC.
        </small>
      )}
      <SizeFields spec={{ ...source, ...edits }} onChange={(edit) => setEdits({ ...edits, ...edit })} />
    </NewDatabase>
  );
}

type Props = {
  title: string;
  action: string;
  path: string;
  namespaces: string[];
  body: () => object;
  onClose: () => void;
  children: ReactNode;
};

function NewDatabase({ title, action, path, namespaces, body, onClose, children }: Props) {
  const list = useId();
  const [name, setName] = useState("");
  const [namespace, setNamespace] = useState(namespaces[0] ?? "");
  const preview = useMutation({ mutationFn: async () => planCreation(path, { ...body(), namespace, name }) });
  const plan = preview.data;
  return (
    <>
      <Dialog title={title} onClose={onClose}>
        <Form onSubmit={preview.mutate}>
          <div className="columns">
            <Field {...NAME} value={name} onChange={setName} />
            <Field {...NAMESPACE} list={list} value={namespace} onChange={setNamespace} />
          </div>
          <datalist id={list}>
            {namespaces.map((each) => (
              <option key={each} value={each} />
            ))}
          </datalist>
          {children}
          <ErrorNotice error={preview.error} />
          <div className="row end">
            <button type="button" onClick={onClose}>
              Close
            </button>
            <button className="primary">{preview.isPending ? "Checking…" : "Preview…"}</button>
          </div>
        </Form>
      </Dialog>
      {/* The dry run has proved the role in the chosen namespace. */}
      <RoleContext value="operate">
        {plan && <Preview title={action} plan={plan} onDone={() => navigate(pageOf(plan.after))} onClose={preview.reset} />}
      </RoleContext>
    </>
  );
}
