import { QueryClient, queryOptions, useQueries, useQuery } from "@tanstack/react-query";
import { get, hasStatus, memberPath } from "./client";
import { mode, resolve } from "./mode";
import { getSession } from "./session";

/** The last reply and its time, and the error if a later request failed. */
export type Reading<T> = { data?: T; at?: number; error?: Error };
export type MemberReading<T> = Reading<T> & { name: string };

// Loopback works while the browser is "offline". By default, a change would be queued and sent much later.
const options = { retry: false, networkMode: "always", gcTime: 0 } as const;
export const queryClient = new QueryClient({
  defaultOptions: { queries: { ...options, refetchOnWindowFocus: false }, mutations: options },
});
export const refresh = () => void queryClient.invalidateQueries();

function reading<T>(path: string, refetchInterval?: number, load = get<T>) {
  const resolved = resolve(path);
  // On hosts, all users see the same cluster.
  const queryKey = [resolved, mode.kubernetes && getSession()?.name];
  return queryOptions({
    queryKey,
    refetchInterval,
    // A thrown error would flicker: the library clears it at each poll until there is data.
    queryFn: ({ signal }): Promise<Reading<T>> =>
      load(resolved, signal).then(
        (data) => ({ data, at: Date.now() }),
        (error: Error) => (hasStatus(error, 403) ? { error } : { ...queryClient.getQueryData<Reading<T>>(queryKey), error }),
      ),
  });
}

export function useReading<T>(path: string, intervalMs?: number): Reading<T> {
  return useQuery(reading<T>(path, intervalMs)).data ?? {};
}

export function useReadings<T>(paths: string[], intervalMs: number, load = get<T>): Reading<T>[] {
  return useQueries({ queries: paths.map((path) => reading(path, intervalMs, load)) }).map(({ data }) => data ?? {});
}

/** Polls each member separately, so that a hung one delays no other. */
export function useMemberReadings<T>(names: string[], path: string, intervalMs: number): MemberReading<T>[] {
  const paths = names.map((name) => memberPath(name, path));
  const readings = useReadings<T>(paths, intervalMs);
  return names.map((name, index) => ({ name, ...readings[index] }));
}
