package model

const (
	// EngineLabelHostIP is "true" on nodes that know the label ovnd.host-ip.
	EngineLabelHostIP = "ovnd.host-ip"
	// ConstraintHostIP keeps tasks away from other nodes, which would open the port at all addresses.
	ConstraintHostIP = "engine.labels." + EngineLabelHostIP + "==true"

	// EngineLabelPortRanges is "true" on nodes that accept a service with more than 1,024 ports in ingress mode, and
	// open as many ports as budget.MaxPortSockets allows.
	EngineLabelPortRanges = "ovnd.port-ranges"
	// EngineLabelTUN says whether a node's tasks run in sandboxes.
	EngineLabelTUN = "ovnd.tun"
	// EngineLabelPublishAddrs is the number of addresses at which a node opens each published port. It is missing if
	// the node opens them at all addresses.
	EngineLabelPublishAddrs = "ovnd.publish-addrs"
)
