import { createContext, use, useSyncExternalStore } from "react";
import type { Login, Role } from "./types";

export type Session = Login & { renewAt: number; expired?: boolean };

/** On Kubernetes, the role depends on the namespace. */
export const RoleContext = createContext<Role | undefined>(undefined);
export const useRole = () => use(RoleContext) ?? "view";

const KEY = "regent-session";
const listeners = new Set<() => void>();
let current = JSON.parse(sessionStorage.getItem(KEY) ?? "null") as Session | null;

function subscribe(listener: () => void) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

export const getSession = () => current;
export const useSession = () => useSyncExternalStore(subscribe, getSession);

export function setSession(session: Session | null) {
  current = session;
  sessionStorage.setItem(KEY, JSON.stringify(session?.expired ? null : session));
  listeners.forEach((listener) => listener());
}
