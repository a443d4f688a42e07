import type { Plan } from "../../api/databases";
import { changeEffects, creationEffects, differences, fullName, isDisruptive } from "../../model/databases";
import { NONE } from "../../model/format";
import { ChangeDialog } from "../../ui/dialogs";
import { Notice, withCode } from "../../ui/feedback";
import { Table } from "../../ui/Table";

export function Effects({ name, effects }: { name: string; effects: string[] }) {
  return (
    <>
      <Notice tone="info">
        The dry run for <b>{name}</b> passed. Nothing was changed yet.
      </Notice>
      <ul>
        {effects.map((effect) => (
          <li key={effect}>{withCode(effect)}</li>
        ))}
      </ul>
    </>
  );
}

type Props = { title: string; plan: Plan; onDone: () => void; onClose: () => void };

export function Preview({ plan: { before, after, run }, ...dialog }: Props) {
  const changes = differences(before, after);
  const rows = changes.map(({ field, from = NONE, to = NONE }) => [<code>{field}</code>, from, <b>{to}</b>]);
  return (
    <ChangeDialog {...dialog} needs="operate" run={run} name={before && isDisruptive(before, after) ? after.name : undefined}>
      <Effects name={fullName(after)} effects={before ? changeEffects(before, after) : creationEffects(after)} />
      {before ? (
        <Table columns={["Field", "Now", "After"]} rows={rows} empty="The database already has these settings." />
      ) : (
        <pre>{changes.map(({ field, to }) => `${field}: ${to}`).join("\n")}</pre>
      )}
    </ChangeDialog>
  );
}
