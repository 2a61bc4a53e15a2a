package config

// Engine labels. LabelTUN says whether a node's tasks run in sandboxes, LabelContainers
// whether the node runs container images, and LabelEphemeral marks nodes that do not
// return.
const (
	LabelTUN        = "ovnd.tun"
	LabelContainers = "ovnd.containers"
	LabelEphemeral  = "ovnd.ephemeral"
)

// LabelService, followed by the name of a service, is the engine label of nodes that
// run the service's application.
const LabelService = "ovnd.service."
