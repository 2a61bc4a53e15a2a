package dockerfields

import "maps"

// Service covers the specification of a service.
var Service = Table{
	"swarm.ServiceSpec": {works: "Annotations TaskTemplate Mode UpdateConfig RollbackConfig EndpointSpec"},
	"swarm.Annotations": {works: "Name Labels"},
	"swarm.TaskSpec": {
		works:   "ContainerSpec Resources RestartPolicy Placement Networks LogDriver ForceUpdate",
		checked: "PluginSpec NetworkAttachmentSpec Runtime",
	},
	"swarm.ContainerSpec": {
		works:   "Image Labels Command Args Hostname Env Dir User Groups Privileges Init StopSignal TTY OpenStdin ReadOnly Mounts StopGracePeriod Healthcheck Hosts DNSConfig Secrets Configs CapabilityAdd CapabilityDrop Ulimits",
		checked: "Isolation Sysctls OomScoreAdj",
	},
	"v1.HealthcheckConfig": {works: "Test Interval Timeout StartPeriod StartInterval Retries"},
	"units.Ulimit":         {works: "Name Hard Soft"},
	"swarm.Privileges":     {works: "NoNewPrivileges Seccomp AppArmor SELinuxContext", checked: "CredentialSpec"},
	"swarm.SELinuxContext": {works: "Disable", checked: "User Role Type Level"},
	"swarm.SeccompOpts":    {works: "Mode", checked: "Profile"},
	"swarm.AppArmorOpts":   {works: "Mode"}, // containers have no profile of AppArmor

	"swarm.DNSConfig":                 {works: "Nameservers Search Options"},
	"swarm.SecretReference":           {works: "File SecretID SecretName"},
	"swarm.SecretReferenceFileTarget": {works: "Name UID GID Mode"},
	"swarm.ConfigReference":           {works: "File ConfigID ConfigName", checked: "Runtime"},
	"swarm.ConfigReferenceFileTarget": {works: "Name UID GID Mode"},

	"mount.Mount":         Container["mount.Mount"],
	"mount.BindOptions":   {works: "ReadOnlyForceRecursive", checked: "Propagation", refuses: serviceBinds()},
	"mount.VolumeOptions": Container["mount.VolumeOptions"],
	"mount.Driver":        Container["mount.Driver"],
	"mount.TmpfsOptions":  Container["mount.TmpfsOptions"],

	"swarm.ResourceRequirements":    {works: "Limits Reservations SwapBytes", checked: "MemorySwappiness"},
	"swarm.Limit":                   {checked: "NanoCPUs MemoryBytes Pids"},
	"swarm.Resources":               {works: "NanoCPUs MemoryBytes GenericResources"},
	"swarm.GenericResource":         {works: "NamedResourceSpec DiscreteResourceSpec"},
	"swarm.NamedGenericResource":    {works: "Kind Value"},
	"swarm.DiscreteGenericResource": {works: "Kind Value"},
	"swarm.RestartPolicy":           {works: "Condition Delay MaxAttempts Window"},
	"swarm.Placement":               {works: "Constraints Preferences MaxReplicas Platforms"},
	"swarm.PlacementPreference":     {works: "Spread"},
	"swarm.SpreadOver":              {works: "SpreadDescriptor"},
	"swarm.Platform":                {works: "Architecture OS"},
	"swarm.NetworkAttachmentConfig": {works: "Target Aliases", checked: "DriverOpts"},
	"swarm.Driver":                  {checked: "Name Options"},

	"swarm.ServiceMode":       {works: "Replicated Global ReplicatedJob GlobalJob"},
	"swarm.ReplicatedService": {works: "Replicas"},
	"swarm.ReplicatedJob":     {works: "MaxConcurrent TotalCompletions"},
	"swarm.UpdateConfig":      {works: "Parallelism Delay FailureAction Monitor MaxFailureRatio Order"},
	"swarm.EndpointSpec":      {works: "Mode Ports"},
	"swarm.PortConfig":        {works: "Name TargetPort PublishedPort", checked: "Protocol PublishMode"},
}

func serviceBinds() map[string]answer {
	all := maps.Clone(recursion)
	all["CreateMountpoint"] = answer{text: "--mount …,bind-create-src is not supported for services: create the directory on each node"}
	return all
}
