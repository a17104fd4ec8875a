{{/*
Expands drills.servers, and clears drills.schedule unless this release runs the job. It must run before $(REGION) is replaced, because
the job needs the URL of every region: it controls a drill of its own region through the others.

Sets drillInterval in every release, so that the nodes expect drills even if the job never runs.
*/}}
{{- define "roadstead.prepareDrills" -}}
{{- $drills := .Values.drills }}
{{- if not (regexMatch `^(@\S.*|(\S+\s+){4}\S+)$` (trim $drills.schedule)) }}{{ fail "drills.schedule is not a cron schedule. Set it to five fields, such as \"0 10 * * 2\"" }}{{ end }}
{{- $_ := set .Values "drillInterval" (include "roadstead.drillInterval" .) }}
{{- if not .Values.drillInterval }}{{ fail "drills.interval is not set, and does not follow from drills.schedule. Set it to the longest time between two runs, such as 7d" }}{{ end }}
{{- /* A node does not start with a longer interval. */}}
{{- $minutes := 0 }}
{{- range regexFindAll `[0-9]+[mhdw]` .Values.drillInterval -1 }}
{{- $minutes = add $minutes (mul (regexFind `[0-9]+` . | atoi) (get (dict "m" 1 "h" 60 "d" 1440 "w" 10080) (regexFind `[mhdw]` .))) }}
{{- end }}
{{- if or (lt $minutes 1) (gt $minutes (mul 400 1440)) }}{{ fail (printf "the time between two drills is %s, but must be from 1m to 400d. Correct drills.interval or drills.schedule" .Values.drillInterval) }}{{ end }}
{{- $regions := list }}
{{- $voters := list }}
{{- range .Values.cluster.regions }}
{{- if ne (.role | default "voter") "witness" }}{{ $regions = append $regions .name }}{{ end }}
{{- if eq (.role | default "voter") "voter" }}{{ $voters = append $voters .name }}{{ end }}
{{- end }}
{{- /* Jobs in several releases would start together, and refuse each other. */}}
{{- if ne (or .Values.jobs.region (first $voters) .Values.cluster.region) .Values.cluster.region }}{{ $_ := set $drills "schedule" "" }}
{{- else }}
{{- $fixed := list }}
{{- $regional := list }}
{{- range $url := or $drills.servers .Values.registry.externalUrls (include "roadstead.ingressUrls" . | fromJsonArray) }}
{{- if contains "$(REGION)" $url }}{{ range $regions }}{{ $regional = append $regional (replace "$(REGION)" . $url) }}{{ end }}
{{- else }}{{ $fixed = append $fixed $url }}
{{- end }}
{{- end }}
{{- if or $regional $drills.servers }}{{ $_ := set $drills "servers" (concat $fixed $regional) }}{{ end }}
{{- end }}
{{- end }}

{{/* The time between two runs. Without drills.interval, it is the period of the coarsest field that drills.schedule restricts. */}}
{{- define "roadstead.drillInterval" -}}
{{- $schedule := trim .Values.drills.schedule }}
{{- if .Values.drills.interval }}{{ .Values.drills.interval }}
{{- else if hasPrefix "@" $schedule }}{{ get (dict "@hourly" "1h" "@daily" "1d" "@midnight" "1d" "@weekly" "7d" "@monthly" "31d" "@yearly" "366d" "@annually" "366d") $schedule }}
{{- else }}
{{- $fields := regexSplit `\s+` (replace "?" "*" $schedule) -1 }}
{{- $day := index $fields 2 }}
{{- $month := index $fields 3 }}
{{- if regexMatch `^\*/[1-9]$` $month }}{{ mul 31 (trimPrefix "*/" $month | atoi) }}d
{{- else if ne $month "*" }}366d
{{- else if regexMatch `^\*/[1-9][0-9]?$` $day }}{{ trimPrefix "*/" $day }}d
{{- else if ne $day "*" }}31d
{{- else if ne (index $fields 4) "*" }}7d
{{- else if ne (index $fields 1) "*" }}1d
{{- else }}1h
{{- end }}
{{- end }}
{{- end }}

{{- define "roadstead.checkDrills" -}}
{{- $drills := .Values.drills }}
{{- if not (or $drills.enabled (has $drills.scenario (list "leader-move" "region-drain"))) }}{{ fail (printf "drills.schedule is set, but the scenario %s requires drills.enabled. Set drills.enabled=true in every region" $drills.scenario) }}{{ end }}
{{- if not .Values.jobs.tokenSecret }}{{ fail "jobs.tokenSecret is not set, and the drill job needs a token. Supply one in cluster.adminTokenSecret. Or create one with `roadstead robot create jobs --grant '*:admin'`, store it with `kubectl create secret generic roadstead-jobs --from-literal=token=THE-TOKEN`, then pass --set jobs.tokenSecret=roadstead-jobs" }}{{ end }}
{{- if lt (len ($drills.servers | default list)) 2 }}{{ fail "the drill job needs the URLs of at least two regions. List the shared name and then the URL of every region in drills.servers. With cluster.regions, a URL with $(REGION) there or in registry.externalUrls stands for all regions" }}{{ end }}
{{- end }}
