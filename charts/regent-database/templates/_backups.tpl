{{- /* Annotations of backups, and of the one that a cluster begins with. */}}
{{- define "database.backups" -}}
{{- $all := dict }}
{{- with .Values.backup }}
{{- if .store }}
{{- $all = dict "backup-store" .store "backup-secret" .secret "backup-key-secret" .keySecret "backup-at" .at "backup-drill-at" .drillAt "backup-scrub-at" .scrubAt "backup-dump-at" .dumpAt "backup-keep" .keep "backup-dispose-after" .disposeAfter "backup-memory" .memory "backup-interval" (toString .intervalSeconds) }}
{{- $all = merge $all (dict "backup-full-every-days" (int .fullEveryDays) "backup-method" .method "backup-threads" (int .threads) "backup-max-rate-mb" (int .maxRateMB) "backup-scrub-rate-mb" (int .scrubRateMB) "backup-replay-cache-mb" (int .replayCacheMB) "backup-cpu" .cpu) }}
{{- end }}
{{- end }}
{{- with .Values.from }}
{{- if .url }}
{{- $all = merge $all (dict "from" .url "from-secret" .secret "from-key-secret" .keySecret) }}
{{- end }}
{{- end }}
{{- $lines := list }}
{{- range $name, $value := $all }}
{{- if $value }}{{ $lines = append $lines (printf "regent.dev/%s: %s" $name (quote $value)) }}{{ end }}
{{- end }}
{{- join "\n" $lines }}
{{- end }}
