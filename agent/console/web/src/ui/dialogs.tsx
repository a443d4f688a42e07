import { useMutation } from "@tanstack/react-query";
import { useLayoutEffect, useRef, useState, type ReactNode } from "react";
import { useCluster } from "../api/cluster";
import { refresh } from "../api/queries";
import type { Role } from "../api/types";
import { Action, Field, Form } from "./controls";
import { ErrorNotice } from "./feedback";

/** Without `onClose`, it cannot be dismissed. */
export function Dialog({ title, onClose, children }: { title: string; onClose?: () => void; children: ReactNode }) {
  const ref = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const dialog = ref.current;
    dialog?.showModal();
    // Closing it before its removal returns the focus to the button that opened it.
    return () => dialog?.close();
  }, []);
  return (
    <dialog ref={ref} className="card" aria-label={title} onClose={onClose ?? (() => ref.current?.showModal())}>
      <h2>{title}</h2>
      {children}
    </dialog>
  );
}

type Props = { title: string; needs: Role; run: () => Promise<unknown>; onClose: () => void; children: ReactNode };

export const ConfirmDialog = (props: Props) => <ChangeDialog {...props} name={useCluster().view.name} />;

/** With `name`, the change is destructive, and the user must type it. */
export function ChangeDialog({
  title,
  needs,
  name = "",
  run,
  onDone,
  onClose,
  children,
}: Props & { name?: string; onDone?: () => void }) {
  const [typed, setTyped] = useState("");
  const change = useMutation({ mutationFn: run, onSettled: refresh });
  function onSuccess() {
    onDone?.();
    onClose();
  }
  return (
    <Dialog title={title} onClose={change.isPending ? undefined : onClose}>
      <Form onSubmit={() => change.mutate(undefined, { onSuccess })}>
        {children}
        {name && <Field label={`To confirm, type the cluster's name: ${name}`} value={typed} onChange={setTyped} />}
        <ErrorNotice error={change.error} />
        <div className="row end">
          <button type="button" disabled={change.isPending} onClick={onClose}>
            Close
          </button>
          <Action
            type="submit"
            className={name ? "danger" : "primary"}
            needs={needs}
            disabled={typed !== name || change.isPending}
          >
            {change.isPending ? "Sending…" : title}
          </Action>
        </div>
      </Form>
    </Dialog>
  );
}
