import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { get } from "../../api/client";
import { DATABASES, getAllPages } from "../../api/databases";
import { useReading, useReadings } from "../../api/queries";
import { useSession } from "../../api/session";
import type { Role } from "../../api/types";
import { count } from "../../model/format";

/** Each role costs several access reviews. In further namespaces, the dry run tells whether the user may create. */
const ROLES_ASKED = 8;

/** Kubernetes cannot list the namespaces in which a user has rights, so the user may name more. */
function useAddedNamespaces() {
  const key = `regent-namespaces ${useSession()?.name}`;
  const [added, setAdded] = useState(() => sessionStorage.getItem(key)?.split(" ") ?? []);
  const addNamespace = useMutation({
    mutationFn: (namespace: string) => get(`/namespaces/${encodeURIComponent(namespace)}`),
    onSuccess: (_, namespace) => {
      sessionStorage.setItem(key, [namespace, ...added].join(" "));
      setAdded([namespace, ...added]);
    },
  });
  return { added, addNamespace };
}

/** Every database that the user may see, and the namespaces in which the user may create one. */
export function useFleet() {
  const { added, addNamespace } = useAddedNamespaces();
  const known = useReading<{ all: boolean; namespaces: string[] }>("/namespaces", 60_000);
  const { all = false, namespaces = [] } = known.data ?? {};
  const names = [...new Set([...added, ...namespaces, ...(all ? ["default"] : [])])];
  const paths = all ? [`${DATABASES}?`] : names.map((name) => `${DATABASES}?namespace=${name}`);
  const lists = useReadings(paths, 3000, getAllPages);
  const roles = useReadings<{ role: Role }>(
    names.slice(0, ROLES_ASKED).map((name) => `/namespaces/${name}`),
    60_000,
  );
  const loaded = lists.length ? lists.some(({ data }) => data) : known.data;
  return {
    databases: loaded ? lists.flatMap(({ data }) => data ?? []) : undefined,
    at: lists.flatMap(({ at }) => at ?? []).sort((a, b) => a - b)[0],
    error: [known, ...lists].find(({ error }) => error)?.error,
    scope: all ? "all namespaces" : names.length === 1 ? names[0] : count(names.length, "namespace"),
    writable: names.filter((_, index) => roles[index]?.data?.role !== "view"),
    addNamespace,
  };
}
