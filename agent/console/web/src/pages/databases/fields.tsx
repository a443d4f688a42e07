import type { Spec } from "../../api/types";
import { Checkbox, Field, Select } from "../../ui/controls";

export const NAME = {
  label: "Name",
  required: true,
  maxLength: 40,
  pattern: "[a-z]([a-z0-9\\-]*[a-z0-9])?",
  title: "Lower-case letters, digits and hyphens",
};
export const NAMESPACE = { ...NAME, label: "Namespace", maxLength: 63, pattern: "[a-z0-9\\-]+" };

type Props = { spec: Spec; onChange: (edit: Partial<Spec>) => void };

export function SizeFields({ spec, onChange }: Props) {
  const quantity = { required: true, pattern: "[0-9]+[MGT]i", title: "A size such as 512Mi or 20Gi" };
  return (
    <div className="columns">
      <Select
        label="Members"
        options={[..."1234567"]}
        value={String(spec.members)}
        onChange={(members) => onChange({ members: Number(members) })}
      />
      <Field
        label="CPU"
        required
        pattern="[0-9.]+m?"
        title="Cores, such as 2 or 500m"
        value={spec.cpu}
        onChange={(cpu) => onChange({ cpu })}
      />
      <Field label="Memory" {...quantity} value={spec.memory} onChange={(memory) => onChange({ memory })} />
      <Field label="Storage" {...quantity} value={spec.storage} onChange={(storage) => onChange({ storage })} />
    </div>
  );
}

export function OptionFields({ spec, onChange }: Props) {
  return (
    <>
      <Checkbox label="Deletion protection" checked={spec.protected} onChange={(on) => onChange({ protected: on })} />
      <Checkbox
        label="Performance statistics"
        checked={Boolean(spec.performance)}
        onChange={(performance) => onChange({ performance })}
      />
    </>
  );
}
