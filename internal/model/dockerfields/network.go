package dockerfields

// Volume covers the request that creates a volume.
var Volume = Table{
	"volume.CreateRequest": {
		works: "Name Labels", checked: "Driver DriverOpts",
		refuses: map[string]answer{"ClusterVolumeSpec": {text: "ovnd has no cluster volumes: remove their options"}},
	},
}

// LocalNetwork covers the request that creates a network of driver bridge.
var LocalNetwork = Table{
	"network.CreateRequest": {
		works:   "Name Driver EnableIPv6 IPAM Internal Labels",
		ignored: "Attachable", // every container may use such a network
		checked: "Scope EnableIPv4 Options",
		refuses: map[string]answer{
			"Ingress":    {text: "an ingress network belongs to the swarm: use --driver overlay"},
			"ConfigOnly": {text: noConfigNetworks},
			"ConfigFrom": {text: noConfigNetworks},
		},
	},
	"network.IPAM":       {works: "Config", ignored: "Options", checked: "Driver"},
	"network.IPAMConfig": {works: "Subnet IPRange Gateway AuxAddress"},
}

// SwarmNetwork covers the request that creates a network of driver overlay.
var SwarmNetwork = Table{
	"network.CreateRequest": {
		works:   "Name IPAM Internal Attachable Ingress Labels",
		checked: "Driver Scope EnableIPv4 EnableIPv6 ConfigOnly ConfigFrom Options",
	},
	"network.IPAM":       {works: "Config", ignored: "Options", checked: "Driver"},
	"network.IPAMConfig": {works: "Subnet IPRange Gateway", checked: "AuxAddress"},
}

const noConfigNetworks = "configuration-only networks are not supported: leave out --config-only and --config-from"
