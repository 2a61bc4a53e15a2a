package dockerfields

// Container covers the request that creates a container. It refuses an option only if ignoring
// it would lose data or protection.
var Container = Table{
	"container.CreateRequest": {works: "Config HostConfig NetworkingConfig"},
	"container.Config": {
		works:   "Hostname Domainname User ExposedPorts Tty OpenStdin StdinOnce Env Cmd Healthcheck Image Volumes WorkingDir Entrypoint NetworkDisabled OnBuild Labels StopSignal StopTimeout Shell",
		ignored: "AttachStdin AttachStdout AttachStderr ArgsEscaped",
	},
	"v1.HealthcheckConfig": {works: "Test Interval Timeout StartPeriod StartInterval Retries"},
	"container.HostConfig": {
		works:   "Binds NetworkMode PortBindings RestartPolicy AutoRemove ConsoleSize Annotations CapAdd CapDrop DNS DNSOptions DNSSearch ExtraHosts GroupAdd Privileged PublishAllPorts ReadonlyRootfs Tmpfs ShmSize Resources Mounts Init LogConfig MaskedPaths ReadonlyPaths",
		ignored: "ContainerIDFile Isolation",
		checked: "VolumeDriver VolumesFrom CgroupnsMode IpcMode Links OomScoreAdj PidMode SecurityOpt UTSMode UsernsMode Sysctls Runtime",
		warns: map[string]answer{
			"Cgroup":     {text: "Containers have cgroups below the node's: HostConfig.Cgroup has no effect."},
			"StorageOpt": {text: "A container may use all space of the state directory: --storage-opt has no effect."},
		},
		refuses: map[string]answer{"Umask": {text: "HostConfig.Umask is not supported: call umask in the container"}},
	},
	"container.LogConfig":     {checked: "Type Config"},
	"network.PortBinding":     {works: "HostIP HostPort"},
	"container.RestartPolicy": {works: "Name MaximumRetryCount"},
	"container.Resources":     resources,
	"units.Ulimit":            {works: "Name Hard Soft"},

	"mount.Mount": {
		works:   "Source Target ReadOnly BindOptions VolumeOptions TmpfsOptions",
		checked: "Type",
		ignored: "Consistency",
		refuses: map[string]answer{
			"ImageOptions":   {text: "--mount type=image is not supported: use a volume, into which a container of that image copies the files"},
			"ClusterOptions": {text: "--mount type=cluster is not supported: use a volume"},
		},
	},
	"mount.BindOptions": {
		works:   "CreateMountpoint ReadOnlyForceRecursive",
		checked: "Propagation",
		warns:   map[string]answer{"ReadOnlyNonRecursive": {text: "A read-only mount covers the mounts below it too: bind-recursive=writable has no effect."}},
		refuses: map[string]answer{"NonRecursive": recursion["NonRecursive"]},
	},
	"mount.VolumeOptions": {works: "NoCopy Labels Subpath DriverConfig"},
	"mount.Driver":        {checked: "Name Options"},
	"mount.TmpfsOptions":  {works: "SizeBytes Mode", checked: "Options"},

	"network.NetworkingConfig": {works: "EndpointsConfig"},
	"network.EndpointSettings": {
		works:   "IPAMConfig Links Aliases GwPriority MacAddress",
		ignored: "NetworkID EndpointID Gateway IPAddress IPPrefixLen IPv6Gateway GlobalIPv6Address GlobalIPv6PrefixLen DNSNames",
		checked: "DriverOpts",
	},
	"network.EndpointIPAMConfig": {
		works: "IPv4Address IPv6Address",
		warns: map[string]answer{"LinkLocalIPs": {text: "Containers get no link-local addresses: --link-local-ip has no effect."}},
	},
}

// recursion are options of bind mounts that would need the rights of root.
var recursion = map[string]answer{
	"NonRecursive":         {text: "--mount bind-recursive=disabled is not supported: only root may hide the mounts in a directory; leave it out"},
	"ReadOnlyNonRecursive": {text: "--mount bind-recursive=writable is not supported: readonly covers the mounts in a directory too; leave it out"},
}

// resources are the limits of a container, which `docker update` changes too.
var resources = fields{
	works:   "Ulimits",
	checked: "CpusetCpus Devices",
	ignored: "CPUCount CPUPercent IOMaximumIOps IOMaximumBandwidth",
	warns: map[string]answer{
		"Memory":            {"This node cannot limit memory: its cgroup is not delegated. Limitation discarded.", "memory"},
		"MemorySwap":        {"This node cannot limit memory: its cgroup is not delegated. Limitation discarded.", "memory"},
		"MemoryReservation": {"This node cannot reserve memory: its cgroup is not delegated. --memory-reservation has no effect.", "memory"},
		"NanoCPUs":          {"This node cannot limit CPU time: its cgroup is not delegated. Limitation discarded.", "cpu"},
		"CPUQuota":          {"This node cannot limit CPU time: its cgroup is not delegated. Limitation discarded.", "cpu"},
		"CPUPeriod":         {"This node cannot limit CPU time: its cgroup is not delegated. Limitation discarded.", "cpu"},
		"CPUShares":         {"This node cannot share out CPU time: its cgroup is not delegated. --cpu-shares has no effect.", "cpu"},
		"PidsLimit":         {"This node cannot limit processes: its cgroup is not delegated. Limitation discarded.", "pids"},

		"CgroupParent":         {text: "Containers have cgroups below the node's: --cgroup-parent has no effect."},
		"CpusetMems":           {text: "Containers use the memory of all NUMA nodes: --cpuset-mems has no effect."},
		"MemorySwappiness":     {text: "The kernel sets swappiness for the whole machine: --memory-swappiness has no effect."},
		"OomKillDisable":       {text: "The kernel ends processes when memory is short: --oom-kill-disable has no effect."},
		"BlkioWeight":          {text: noBlockIO},
		"BlkioWeightDevice":    {text: noBlockIO},
		"BlkioDeviceReadBps":   {text: noBlockIO},
		"BlkioDeviceWriteBps":  {text: noBlockIO},
		"BlkioDeviceReadIOps":  {text: noBlockIO},
		"BlkioDeviceWriteIOps": {text: noBlockIO},
		"DeviceRequests":       {text: noDevices},
		"DeviceCgroupRules":    {text: noDevices},
		"CPURealtimePeriod":    {text: noRealtime},
		"CPURealtimeRuntime":   {text: noRealtime},
	},
}

const (
	noBlockIO  = "This node cannot limit block I/O: --blkio-weight and --device-… limits have no effect."
	noRealtime = "Only root may grant real-time scheduling: --cpu-rt-period and --cpu-rt-runtime have no effect."
	noDevices  = "Without root ovnd cannot give devices to containers: --gpus and --device-cgroup-rule have no effect."
)
