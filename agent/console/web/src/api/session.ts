import { useSyncExternalStore } from "react";
import type { Login } from "./types";

type Session = (Login & { expired?: boolean }) | null;

const KEY = "regent-session";
const listeners = new Set<() => void>();
let current = JSON.parse(sessionStorage.getItem(KEY) ?? "null") as Session;

function subscribe(listener: () => void) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

export const getSession = () => current;
export const useSession = () => useSyncExternalStore(subscribe, getSession);

export function setSession(session: Session) {
  current = session;
  sessionStorage.setItem(KEY, JSON.stringify(session?.expired ? null : session));
  listeners.forEach((listener) => listener());
}
