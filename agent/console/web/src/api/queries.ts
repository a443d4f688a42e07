import { QueryClient, queryOptions, useQueries, useQuery } from "@tanstack/react-query";
import { get, memberPath } from "./client";

/** The last reply and its time, and the error if a later request failed. */
export type Reading<T> = { data?: T; at?: number; error?: Error };
export type MemberReading<T> = Reading<T> & { name: string };

// Loopback works while the browser is "offline". By default, a change would be queued and sent much later.
const options = { retry: false, networkMode: "always", gcTime: 0 } as const;
export const queryClient = new QueryClient({
  defaultOptions: { queries: { ...options, refetchOnWindowFocus: false }, mutations: options },
});
export const refresh = () => void queryClient.invalidateQueries();

function reading<T>(path: string, refetchInterval?: number) {
  return queryOptions({
    queryKey: [path],
    refetchInterval,
    // A thrown error would flicker: the library clears it at each poll until there is data.
    queryFn: ({ signal }): Promise<Reading<T>> =>
      get<T>(path, signal).then(
        (data) => ({ data, at: Date.now() }),
        (error: Error) => ({ ...queryClient.getQueryData<Reading<T>>([path]), error }),
      ),
  });
}

export function useReading<T>(path: string, intervalMs?: number): Reading<T> {
  return useQuery(reading<T>(path, intervalMs)).data ?? {};
}

/** Polls each member separately, so that a hung one delays no other. */
export function useMemberReadings<T>(names: string[], path: string, intervalMs: number): MemberReading<T>[] {
  const results = useQueries({ queries: names.map((name) => reading<T>(memberPath(name, path), intervalMs)) });
  return names.map((name, index) => ({ name, ...results[index]?.data }));
}
