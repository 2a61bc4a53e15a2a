package types

// An IPv6Request turns IPv6 on or off for the tasks of a running node, until the node starts again.
type IPv6Request struct {
	// Enabled is required.
	Enabled *bool `json:"Enabled"`
}

// An IPv6Response is the result of an [IPv6Request].
type IPv6Response struct {
	// MachineHasIPv6 is false if the machine has no IPv6 address or route. Tasks then get none either.
	MachineHasIPv6 bool `json:"MachineHasIPv6"`
	// Changed is the number of running tasks that have gained or lost IPv6, or have got other routes.
	Changed int `json:"Changed"`
	// Warnings name the running tasks that could not be changed.
	Warnings []string `json:"Warnings,omitempty"`
}
