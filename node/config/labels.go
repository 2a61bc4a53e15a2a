package config

// Engine labels. LabelTUN says whether a node's tasks run in sandboxes, LabelContainers
// whether the node runs container images, and LabelEphemeral marks nodes that do not
// return.
const (
	LabelTUN        = "ovnd.tun"
	LabelContainers = "ovnd.containers"
	LabelEphemeral  = "ovnd.ephemeral"
)

// LabelService is the start of the engine label of nodes that run a service's application. The
// service's name follows.
const LabelService = "ovnd.service."
