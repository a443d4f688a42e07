import { useId, type ComponentProps, type ReactNode } from "react";
import { useRole } from "../api/session";
import type { Role } from "../api/types";

const ROLES: Role[] = ["view", "operate", "admin"];

/** A button that says why it is disabled. The agent checks the role again. */
export function Action({
  needs,
  blocker,
  disabled,
  ...button
}: ComponentProps<"button"> & { needs: Role; blocker?: string | false }) {
  const id = useId();
  const role = useRole();
  const reason = ROLES.indexOf(role) < ROLES.indexOf(needs) ? `Needs the ${needs} role` : blocker;
  return (
    <span className="action">
      <button type="button" {...button} disabled={disabled || Boolean(reason)} aria-describedby={reason ? id : undefined} />
      {reason && <small id={id}>{reason}</small>}
    </span>
  );
}

type Control = { label: string; value: string; onChange: (value: string) => void };

export function Field({ label, onChange, ...input }: Control & Omit<ComponentProps<"input">, "onChange">) {
  return (
    <label>
      {label}
      <input
        autoComplete="off"
        autoCapitalize="off"
        spellCheck={false}
        {...input}
        onChange={(event) => onChange(event.target.value)}
      />
    </label>
  );
}

export function Select({
  label,
  value,
  onChange,
  options,
  names,
}: Control & { options: string[]; names?: Record<string, string> }) {
  return (
    <label>
      {label}
      <select value={value} onChange={(event) => onChange(event.target.value)}>
        {options.map((option) => (
          <option key={option} value={option}>
            {names?.[option] ?? option}
          </option>
        ))}
      </select>
    </label>
  );
}

export function Checkbox({ label, checked, onChange }: { label: string; checked: boolean; onChange: (on: boolean) => void }) {
  return (
    <label className="checkbox">
      <input type="checkbox" checked={checked} onChange={(event) => onChange(event.target.checked)} />
      {label}
    </label>
  );
}

export function Form({
  onSubmit,
  className = "stack",
  children,
}: {
  onSubmit: () => void;
  className?: string;
  children: ReactNode;
}) {
  return (
    <form
      className={className}
      onSubmit={(event) => {
        event.preventDefault();
        onSubmit();
      }}
    >
      {children}
    </form>
  );
}
