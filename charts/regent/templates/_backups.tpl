{{/* CEL: the effective repository of `object` or `oldObject`. It must agree with `Defaults::complete` in the controller. */}}
{{- define "regent.repository" -}}
{{- $backup := printf "%s.spec.?backup" . -}}
[{{ $backup }}.?store.orValue('') == '' && !{{ $backup }}.?claim.hasValue() ? variables.installation :
{'store': string({{ $backup }}.?store.orValue('')), 'secret': '', 'keySecret': ''}].map(base, {
'store': base.store == '' ? ({{ $backup }}.?claim.hasValue() ? 'file:///backups' : 'none') : base.store,
'claim': string({{ $backup }}.?claim.orValue('')),
'secret': string({{ $backup }}.?secret.orValue(base.secret)),
'keySecret': string({{ $backup }}.?keySecret.orValue(base.keySecret))})[0]
{{- end }}
