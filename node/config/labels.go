package config

import "github.com/ovnd/ovnd/internal/model"

// Engine labels. LabelTUN says whether a node's tasks run in sandboxes, LabelContainers
// whether the node runs container images, and LabelEphemeral marks nodes that do not
// return.
const (
	LabelTUN        = model.EngineLabelTUN
	LabelContainers = "ovnd.containers"
	LabelEphemeral  = "ovnd.ephemeral"
)

// LabelService is the start of the engine label of nodes that run a service's application. The
// service's name follows.
const LabelService = "ovnd.service."
