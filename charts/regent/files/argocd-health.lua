-- Argo CD health check for Database and Backup. See docs/kubernetes/gitops.md.
local status = obj.status or {}
local health = { Ready = "Healthy", Reconciling = "Progressing", Stalled = "Degraded" }

-- A Backup has no observedGeneration.
if status.observedGeneration == nil or status.observedGeneration == obj.metadata.generation then
  for _, condition in ipairs(status.conditions or {}) do
    if condition.status == "True" and health[condition.type] then
      return { status = health[condition.type], message = condition.message }
    end
  end
end
return { status = "Progressing", message = "waiting for the Database controller" }
