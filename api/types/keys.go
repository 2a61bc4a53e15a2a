package types

// Keys is the answer to GET /ovnd/keys.
type Keys struct {
	// Awaited has the host names, by node ID, of the members that reach no manager, and for which the replacement
	// of the swarm's keys waits. Only managers know of any.
	Awaited map[string]string `json:",omitempty"`
}
