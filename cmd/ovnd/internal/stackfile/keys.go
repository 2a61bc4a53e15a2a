package stackfile

import "strings"

// verdicts say what becomes of the keys of a mapping. Names are separated by spaces.
type verdicts struct {
	applied string // they reach a spec, or the conversion says why not
	// checked have no effect. They are refused if their value confines a service (confine.go), and else draw a warning.
	checked string
	// harmless have no effect, and draw a warning. Without them a service is no more open than its file reads.
	harmless string
	unused   string // like harmless, without a warning
}

const (
	referenceKeys = "gid mode source target uid"
	updateKeys    = "delay failure_action max_failure_ratio monitor order parallelism"
)

// keyVerdicts covers the Compose specification, by the path of each mapping. "*" stands for each entry of a mapping or
// list. TestEveryKey fails if a newer specification has a key without a verdict.
var keyVerdicts = map[string]verdicts{
	"":          {applied: "configs include name networks secrets services version volumes", harmless: "jobs models"},
	"include.*": {applied: "env_file path project_directory"},

	"services.*": {
		applied: "build cap_add cap_drop command configs container_name cpu_period cpu_quota cpus credential_spec depends_on deploy dns dns_opt " +
			"dns_search entrypoint env_file environment extends extra_hosts group_add healthcheck hostname image init isolation label_file labels " +
			"links logging mem_limit mem_reservation memswap_limit name network_mode networks oom_score_adj pids_limit ports profiles pull_policy " +
			"read_only restart scale secrets security_opt shm_size stdin_open stop_grace_period stop_signal sysctls tmpfs tty ulimits user volumes " +
			"working_dir",
		checked: "blkio_config cgroup cgroup_parent cpuset ipc pid post_start runtime storage_opt umask userns_mode volumes_from",
		harmless: "annotations attach cpu_count cpu_percent cpu_rt_period cpu_rt_runtime cpu_shares develop device_cgroup_rules devices domainname " +
			"expose external_links gpus mac_address mem_swappiness models oom_kill_disable platform pre_start pre_stop privileged provider " +
			"pull_refresh_after use_api_socket uts",
	},
	"services.*.build": {
		applied: "additional_contexts args context dockerfile dockerfile_inline entitlements extra_hosts labels network no_cache no_cache_filter " +
			"platforms pull secrets shm_size tags target ulimits",
		unused: "cache_from cache_to isolation privileged provenance sbom ssh",
	},
	"services.*.build.secrets.*": {applied: "source target", unused: "gid mode uid"}, // as in Compose, RUN --mount decides
	"services.*.build.ulimits.*": {applied: "hard soft"},
	"services.*.configs.*":       {applied: referenceKeys},
	"services.*.credential_spec": {applied: "config file registry"},
	"services.*.depends_on.*":    {applied: "condition required", harmless: "restart"},
	"services.*.env_file.*":      {applied: "format path required"},
	"services.*.extends":         {applied: "file service"},
	"services.*.healthcheck":     {applied: "disable interval retries start_interval start_period test timeout"},
	"services.*.logging":         {applied: "driver options"},
	"services.*.networks.*": {
		applied:  "aliases driver_opts ipv4_address",
		harmless: "gw_priority interface_name ipv6_address link_local_ips mac_address priority use_service_name_alias",
	},
	"services.*.ports.*":          {applied: "host_ip mode name protocol published target", harmless: "app_protocol"},
	"services.*.secrets.*":        {applied: referenceKeys},
	"services.*.ulimits.*":        {applied: "hard soft"},
	"services.*.volumes.*":        {applied: "bind consistency read_only source target tmpfs type volume", checked: "image"},
	"services.*.volumes.*.bind":   {applied: "create_host_path propagation", checked: "recursive", harmless: "selinux"},
	"services.*.volumes.*.tmpfs":  {applied: "mode size"},
	"services.*.volumes.*.volume": {applied: "nocopy subpath", harmless: "labels"},

	"services.*.deploy":                         {applied: "endpoint_mode labels mode placement replicas resources restart_policy rollback_config update_config"},
	"services.*.deploy.placement":               {applied: "constraints max_replicas_per_node preferences"},
	"services.*.deploy.placement.preferences.*": {applied: "spread"},
	"services.*.deploy.resources":               {applied: "limits reservations"},
	"services.*.deploy.resources.limits":        {applied: "cpus memory pids"},
	"services.*.deploy.resources.reservations":  {applied: "cpus generic_resources memory", harmless: "devices"},
	"services.*.deploy.restart_policy":          {applied: "condition delay max_attempts window"},
	"services.*.deploy.rollback_config":         {applied: updateKeys},
	"services.*.deploy.update_config":           {applied: updateKeys},

	"services.*.deploy.resources.reservations.generic_resources.*":                        {applied: "discrete_resource_spec"},
	"services.*.deploy.resources.reservations.generic_resources.*.discrete_resource_spec": {applied: "kind value"},

	"networks.*":               {applied: "attachable driver driver_opts external internal ipam labels name", checked: "enable_ipv4", harmless: "enable_ipv6"},
	"networks.*.external":      {applied: "name"},
	"networks.*.ipam":          {applied: "config driver", harmless: "options"},
	"networks.*.ipam.config.*": {applied: "gateway ip_range subnet", harmless: "aux_addresses"},
	"volumes.*":                {applied: "driver driver_opts external labels name"},
	"volumes.*.external":       {applied: "name"},
	"secrets.*":                {applied: "content driver driver_opts environment external file labels name template_driver"},
	"secrets.*.external":       {applied: "name"},
	"configs.*":                {applied: "content environment external file labels name template_driver"},
	"configs.*.external":       {applied: "name"},
}

// hasWord reports whether a list of names has one.
func hasWord(names, name string) bool { return strings.Contains(" "+names+" ", " "+name+" ") }
