package node

// Engine labels. labelTUN says whether a node's tasks run in sandboxes, labelContainers
// whether the node runs container images, and labelEphemeral marks nodes that do not
// return.
const (
	labelTUN        = "ovnd.tun"
	labelContainers = "ovnd.containers"
	labelEphemeral  = "ovnd.ephemeral"
)

// labelService, followed by the name of a service, is the engine label of nodes that
// run the service's application.
const labelService = "ovnd.service."
